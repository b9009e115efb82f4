//! Validation of lookup tables, which are queried by key in an external system. They can only be joined by key, and
//! only with append-only rows.

use super::ChangelogPlanner;
use crate::plan::Kind;
use crate::planner::error::PlanError;
use crate::planner::join::lookup_table;

impl ChangelogPlanner<'_> {
    /// Checks node `index` of the plan before changelog planning. Its inputs must already be translated to the new
    /// plan. `roots` are the nodes of queries without a sink.
    pub(super) fn check_lookups(&self, index: usize, roots: &[usize]) -> Result<(), PlanError> {
        let (nodes, node) = (&self.plan.nodes, &self.plan.nodes[index]);
        let reject_read = |table: &str, read: usize| {
            plan_err!(
                self.script_position(read),
                "lookup table `{table}` can only be read by a JOIN or LEFT JOIN of a stream, with an equality for \
                 each primary key column"
            )
        };
        if let Some(table) = lookup_table(nodes, index).filter(|_| roots.contains(&index)) {
            return reject_read(&table.name, index);
        }
        for (port, &input) in node.inputs.iter().enumerate() {
            let Some(table) = lookup_table(nodes, input) else {
                continue;
            };
            match &node.kind {
                Kind::Rejected => {}
                Kind::Project(exprs) if exprs.iter().all(|expr| expr.as_column().is_some()) => {}
                Kind::TableJoin { .. } if port == 1 => self.check_append_only(index, &table.name)?,
                Kind::Sink(_) => return reject_read(&table.name, input),
                _ => return reject_read(&table.name, index),
            }
        }
        Ok(())
    }

    fn check_append_only(&self, join: usize, table: &str) -> Result<(), PlanError> {
        // If the join has only bounded sources and feeds no changelog sink, its input is just the final rows, without
        // retractions.
        let emits_updates = self.unbounded_source(join).is_some() || self.feeds_changelog_sink[join];
        if emits_updates && self.has_retractions(self.plan.nodes[join].inputs[0]) {
            return plan_err!(
                self.script_position(join),
                "cannot join updating rows with the lookup table `{table}`, because a retraction could get another \
                 result than its row; join the source rows before grouping or ranking them, or group by a window"
            );
        }
        Ok(())
    }
}

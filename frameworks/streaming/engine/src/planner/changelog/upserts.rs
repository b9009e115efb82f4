//! Nodes that turn upserts into changelogs. An upsert replaces the earlier row of its key without retracting it.
//! Upserts come from tables, and from windows that allow late rows.
//!
//! `old_index` is the index of a node in the plan before changelog planning.

use std::sync::Arc;

use super::ChangelogPlanner;
use crate::batch::DataType;
use crate::changes;
use crate::expr::{Comparison, Expr, Value};
use crate::plan::{Kind, Node, Step, any_join};
use crate::planner::builder::base_node;
use crate::planner::error::PlanError;

impl ChangelogPlanner<'_> {
    /// Returns true if the node's upserts are *normalized*: a [`Kind::Latest`] node reduces them to the latest row of
    /// each key. That node may read them directly, or through filters and projections.
    pub(super) fn is_normalized(&self, old_index: usize) -> bool {
        let reads = |node: &Node| {
            matches!(node.kind, Kind::Latest { .. }) && base_node(&self.plan.nodes, node.inputs[0]) == old_index
        };
        self.plan.nodes.iter().any(reads)
    }

    /// Adds a window with allowed lateness, which retracts its old row before it emits a corrected one. Returns a
    /// downstream node that filters out the retractions, for append-only sinks.
    pub(super) fn add_retracting_window(&mut self, old_index: usize, window: Node) -> usize {
        let (name, row_schema, event_time) = (window.name.clone(), Arc::clone(&window.schema), window.event_time);
        let schema = changes::with(&row_schema);
        let window = self.add(Node {
            schema: Arc::clone(&schema),
            ..window
        });
        self.changelogs.insert(old_index, window);
        let width = row_schema.fields().len();
        let operation = Expr::column(&schema, width).cast_to(&DataType::Int32);
        let is_insert = Expr::compare(Comparison::Greater, operation, Expr::literal(Value::Int(0)));
        let inserts = self.add(Node {
            name: format!("{name}.inserts"),
            inputs: vec![window],
            schema,
            event_time,
            kind: Kind::Filter(is_insert.expect("the changelog operation is comparable with 0")),
        });
        self.add(Node {
            name: format!("{name}.rows"),
            inputs: vec![inserts],
            kind: Kind::Project((0..width).map(|column| Expr::column(&row_schema, column)).collect()),
            schema: row_schema,
            event_time,
        })
    }

    /// Adds a node that keeps the latest row of each key. It emits a changelog if `emits_updates` is true, and
    /// otherwise emits at the end of the input.
    pub(super) fn add_latest_rows(&mut self, node: Node, keys: Vec<usize>, emits_updates: bool) -> usize {
        let input = self.changelog(node.inputs[0]);
        match self.plan.nodes[base_node(&self.plan.nodes, node.inputs[0])].kind {
            // The input is a window that already retracts its old rows, so the latest rows need not be stored again.
            Kind::Aggregate { .. } => input,
            _ if emits_updates => self.add_changelog_node(&node, vec![input], "", Step::Latest { keys }, None),
            _ => self.add(Node {
                inputs: vec![input],
                ..node
            }),
        }
    }

    /// Returns a node of the new plan that emits the rows of node `old_index`, plus any deletes or retractions of the
    /// upstream table or window. Adds no node if there are none.
    pub(super) fn changelog(&mut self, old_index: usize) -> usize {
        if let Some(cached) = self.changelogs.get(&old_index) {
            return *cached;
        }
        let index = self.new_indices[old_index];
        if self.nodes[index].emits_changelog() {
            return index;
        }
        let mut node = self.plan.nodes[old_index].clone();
        node.name.push_str(".changes");
        let added = match &node.kind {
            Kind::Source(spec) if spec.may_delete(&node.schema) => {
                self.add_changelog_node(&node, vec![index], "", Step::Deletions, None)
            }
            Kind::Filter(_) | Kind::Project(_) => {
                let input = self.changelog(node.inputs[0]);
                match self.nodes[input].emits_changelog() {
                    true => self.add_passthrough(node, vec![input]),
                    false => index,
                }
            }
            _ => index,
        };
        self.changelogs.insert(old_index, added);
        added
    }

    /// Plans a lookup join whose left input is a changelog. Both sides are stored, because a retraction must be joined
    /// with the same table row as the row that it retracts.
    pub(super) fn updating_lookup(&mut self, index: usize) -> Result<usize, PlanError> {
        let node = self.plan.nodes[index].clone();
        let any_join!(left_keys, right_keys, outer, condition) = node.kind.clone() else {
            unreachable!("the caller matched a table join")
        };
        self.check_deterministic(index, condition.as_slice())?;
        let table = Node {
            name: format!("{}.latest", node.name),
            inputs: vec![node.inputs[1]],
            schema: Arc::clone(&self.plan.nodes[node.inputs[1]].schema),
            ..node.clone()
        };
        let inputs = vec![
            self.new_indices[node.inputs[0]],
            self.add_latest_rows(table, right_keys.clone(), true),
        ];
        let step = Step::Join {
            left_keys,
            right_keys,
            outer,
            condition,
        };
        Ok(self.add_changelog_node(&node, inputs, "-changes", step, None))
    }
}

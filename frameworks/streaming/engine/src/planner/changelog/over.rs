//! Window functions (OVER) over unbounded input. Their results are a changelog if the input is one, or if their order
//! lets a new row precede rows that were emitted. Planner versions 1 and 2 wait for the end of the input in that case.

use super::ChangelogPlanner;
use crate::changes;
use crate::expr::{Comparison, Expr, Function, compat};
use crate::plan::{Kind, Node, OverCall, OverFunction, OverSettings, OverTrigger, RankLimit, keeps_partitions};
use crate::planner::builder::conjuncts;
use crate::planner::error::PlanError;

impl ChangelogPlanner<'_> {
    /// Plans the OVER node `index` of the old plan, whose input is unbounded.
    pub(super) fn over(&mut self, index: usize, mut node: Node, ttl_ms: Option<i64>) -> Result<usize, PlanError> {
        let changes = self.has_retractions(node.inputs[0]);
        node.inputs = self.inputs(&node);
        let Kind::Over {
            partition, due, calls, ..
        } = &mut node.kind
        else {
            unreachable!("the caller matched an OVER node")
        };
        let mut settings = OverSettings::default();
        if changes && *due == OverTrigger::Arrival {
            return plan_err!(
                self.script_position(index),
                "OVER with ORDER BY PROCTIME() cannot be applied to updating rows, which have no arrival order; \
                 order by a column"
            );
        } else if changes || (*due == OverTrigger::End && compat::UPDATING_OVER.applies()) {
            *due = OverTrigger::End;
            settings.limit = self.rank_limit(index, calls);
            settings.ttl_ms = ttl_ms.filter(|_| !changes);
            node.name.push_str("-changes");
            (node.schema, node.event_time) = (changes::with(&node.schema), None);
        } else if !partition.is_empty() && keeps_partitions(*due, calls) && compat::PARTITION_TTL.applies() {
            settings.ttl_ms = ttl_ms;
        }
        node.schema = settings.attach(&node.schema);
        Ok(self.add(node))
    }

    /// Returns the limit that the consumers of an OVER node put on a rank, if no call reads the rows beyond it.
    fn rank_limit(&self, index: usize, calls: &[OverCall]) -> Option<RankLimit> {
        if calls.iter().any(|call| call.function.lookahead().is_some()) {
            return None;
        }
        // An aggregate may read all peers of the last row.
        let reads_peers = calls.iter().any(|call| call.function.aggregate().is_some());
        let first_column = self.plan.nodes[index].schema.fields().len() - calls.len();
        calls.iter().zip(first_column..).find_map(|(call, column)| {
            let function = match call.function {
                OverFunction::Number if reads_peers => OverFunction::Rank,
                function @ (OverFunction::Number | OverFunction::Rank | OverFunction::DenseRank) => function,
                _ => return None,
            };
            let rank = self.upper_bound(index, column)?.max(1);
            Some(RankLimit { function, rank })
        })
    }

    /// Returns the greatest value in an integer column of an old node that passes the filters of all its consumers.
    fn upper_bound(&self, old: usize, column: usize) -> Option<i64> {
        if self.roots.contains(&old) {
            return None;
        }
        let nodes = self.plan.nodes.iter().enumerate();
        let consumers = nodes.filter(|(_, node)| node.inputs.contains(&old));
        let bounds = consumers.map(|(index, node)| match &node.kind {
            Kind::Filter(condition) => {
                let conditions = conjuncts(condition.clone());
                let bounds = conditions.iter().filter_map(|condition| bound(condition, column));
                bounds.min().or_else(|| self.upper_bound(index, column))
            }
            Kind::Project(exprs) => {
                self.upper_bound(index, exprs.iter().position(|expr| expr.as_column() == Some(column))?)
            }
            _ => None,
        });
        bounds.collect::<Option<Vec<i64>>>()?.into_iter().max()
    }
}

/// Returns the greatest value of an integer column for which a comparison is true.
fn bound(condition: &Expr, column: usize) -> Option<i64> {
    let (Function::Compare(comparison), [left, right]) = condition.as_call()? else {
        return None;
    };
    let (comparison, value) = match [left, right].map(|side| side.as_column() == Some(column)) {
        [true, false] => (*comparison, right.as_integer()?),
        [false, true] => (comparison.swapped(), left.as_integer()?),
        _ => return None,
    };
    match comparison {
        Comparison::LessEqual | Comparison::Equal => Some(value),
        Comparison::Less => value.checked_sub(1),
        _ => None,
    }
}

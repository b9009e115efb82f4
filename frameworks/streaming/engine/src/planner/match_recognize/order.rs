//! The ORDER BY of MATCH_RECOGNIZE. It decides when rows can be searched: in event time, in processing time, or at the
//! end of a bounded input.

use sqlparser::ast::Spanned;

use super::MatchClause;
use crate::batch::DataType;
use crate::expr::{Expr, Function};
use crate::plan::{Descending, Progress, Properties};
use crate::planner::binder::Binder;
use crate::planner::builder::Planner;
use crate::planner::error::PlanError;
use crate::planner::relation::{Relation, is_last_millisecond};

pub(super) struct RowOrder {
    pub(super) progress: Progress,
    /// The first sort key, if it is an ascending time column.
    pub(super) time: Option<Expr>,
    /// The sort keys after the event time or the processing time. Without either, all sort keys.
    pub(super) keys: Vec<(Expr, Descending)>,
}

impl Planner {
    pub(super) fn bind_row_order(&self, clause: &MatchClause<'_>, input: &Relation) -> Result<RowOrder, PlanError> {
        let mut keys = Vec::new();
        for by in clause.order_by {
            Binder::new(&input.columns).bind_sort_key(by, &mut keys)?;
        }
        let event_time = self.nodes[input.node].event_time;
        let is_event_time = |expr: &Expr| {
            let is_window_end = self.window_ends.contains(&input.node);
            event_time
                .is_some_and(|time| expr.as_column() == Some(time) || is_window_end && is_last_millisecond(expr, time))
        };
        let first = keys.first().filter(|(_, descending)| !descending.0);
        let first = first.map(|(expr, _)| expr.clone());
        let (progress, time, skipped) = match first {
            Some(time) if is_event_time(&time) => (Progress::Watermark, Some(time), 1),
            Some(time) if matches!(time.as_call(), Some((Function::Now, _))) => (Progress::ProcessingTime, None, 1),
            first if self.is_bounded_node(input.node) => {
                let time = first.filter(|expr| matches!(expr.data_type(), DataType::Timestamp(..)));
                (Progress::EndOfInput, time, 0)
            }
            _ => {
                let span = clause
                    .order_by
                    .first()
                    .map_or(clause.pattern_span(), |by| by.expr.span());
                let Some(column) = event_time else {
                    return plan_err!(
                        span,
                        "the input of MATCH_RECOGNIZE is unbounded and has no event time; declare one on the source \
                         with WATERMARK FOR ts AS ts - INTERVAL '4' SECOND, or use ORDER BY PROCTIME()"
                    );
                };
                let schema = self.schema(input.node);
                let named = input.columns.iter().find(|column| is_event_time(&column.expr));
                let name = named.map_or(schema.field(column).name(), |column| &column.name);
                return plan_err!(
                    span,
                    "on unbounded input, the ORDER BY of MATCH_RECOGNIZE must start with the event time column, \
                     `{name}`, ascending, or with PROCTIME()"
                );
            }
        };
        keys.drain(..skipped);
        Ok(RowOrder { progress, time, keys })
    }

    fn is_bounded_node(&self, node: usize) -> bool {
        Properties::derive_all(&self.nodes[..=node])[node]
            .unbounded_source
            .is_none()
    }
}

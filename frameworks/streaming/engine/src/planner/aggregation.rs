//! Builds the aggregate nodes for GROUP BY and DISTINCT.

use std::sync::Arc;

use sqlparser::ast::Ident;
use sqlparser::tokenizer::Span;

use super::aggregate_function::AggregateCall;
use super::builder::Planner;
use super::error::PlanError;
use super::relation::{
    Bounds, Column, FIRST_AGGREGATE_COLUMN, FIRST_OVER_COLUMN, ROW_NUMBER_COLUMN, Relation, WINDOW_START, WindowShape,
    Windows, last_millisecond, uses, window_end, window_fields, window_start,
};
use super::select::is_sort_column;
use super::volatile::equals_ignoring_identity;
use crate::batch::{DataType, Field, Schema};
use crate::expr::{Expr, Function, Value, compat};
use crate::plan::{Aggregate, Kind, Window};

/// An aggregate node, and the mapping from input expressions to its columns.
#[derive(Debug)]
pub(super) struct GroupedOutput {
    pub(super) node: usize,
    pub(super) windows: Windows,
    /// Each grouping key as a pair: its expression over the node's input, and its expression over the node's output.
    keys: Vec<(Expr, Expr)>,
    pub(super) aggregates: Vec<Expr>,
}

impl GroupedOutput {
    /// Adds the bounds of the window, which follow the keys in `schema`. `input` has the windows of the input rows.
    fn add_window_bounds(&mut self, windowed: WindowGrouping, input: &Windows, schema: &Schema) {
        let (start, end) = (self.keys.len(), self.keys.len() + 1);
        // If the input already consists of session windows, their start column is one of the grouping keys.
        let start_key = match input {
            Windows::Columns(Bounds {
                start: Some(column), ..
            }) => self.keys.iter().position(|(key, _)| key.as_column() == Some(*column)),
            _ => None,
        };
        let end_column = Expr::column(schema, end);
        let (start_expr, is_own_column) = window_start_expr(&windowed, Expr::column(schema, start), end_column.clone());
        self.keys.extend(windowed.input_start.map(|input| (input, start_expr)));
        self.keys.push((windowed.input_end, end_column));
        if let Some(shape) = windowed.shape {
            let start = is_own_column.then_some(start).or(start_key);
            self.windows = Windows::Columns(Bounds { start, end, shape });
        }
    }

    /// Rewrites columns over the input to columns over the groups.
    pub(super) fn rewrite_columns(&self, columns: &mut [Column]) -> Result<(), String> {
        for column in columns {
            column.expr = self.rewrite_expr(&column.expr)?;
        }
        Ok(())
    }

    /// Records a key that this grouping set omits. The key is NULL in the set's rows.
    pub(super) fn omit_key(&mut self, key: Expr) {
        if self.keys.iter().all(|(existing, _)| *existing != key) {
            let null = Expr::null(key.data_type().clone());
            self.keys.push((key, null));
        }
    }

    /// Rewrites an expression over the input to one over the groups. Fails for a column that is neither grouped nor
    /// aggregated.
    pub(super) fn rewrite_expr(&self, expr: &Expr) -> Result<Expr, String> {
        let (mut ungrouped, mut has_absent_key) = (None, false);
        let expr = expr.transform(&mut |subexpr| {
            let mut keys = self.keys.iter();
            if let Some((_, key)) = keys.find(|(input, _)| equals_ignoring_identity(input, subexpr)) {
                has_absent_key |= key.as_literal() == Some(&Value::Null);
                return Some(key.clone());
            }
            let column = subexpr.as_column()?;
            // Keep the placeholder columns of ROW_NUMBER, OVER calls and subqueries, which are resolved after grouping.
            if column == ROW_NUMBER_COLUMN || column >= FIRST_OVER_COLUMN {
                return Some(subexpr.clone());
            }
            let aggregate = column
                .checked_sub(FIRST_AGGREGATE_COLUMN)
                .and_then(|index| self.aggregates.get(index));
            if aggregate.is_none() {
                ungrouped.get_or_insert_with(|| subexpr.to_string());
            }
            aggregate.cloned()
        });
        match ungrouped {
            // An expression over a NOT NULL column may be NULL in a grouping set that omits the column.
            None if has_absent_key && !expr.nullable() && expr.as_literal().is_none() => {
                let always = Expr::literal(Value::Boolean(true));
                Expr::case(vec![(always, expr)], None).map_err(|error| error.message)
            }
            None => Ok(expr),
            Some(column) => Err(format!(
                "column `{column}` must appear in GROUP BY or be used in an aggregate function, such as \
                 MAX({column})"
            )),
        }
    }
}

/// The window of an aggregation.
struct WindowGrouping {
    window: Window,
    lateness_ms: i64,
    /// The sink for late rows.
    late: Option<Ident>,
    shape: Option<WindowShape>,
    /// The window's start and end, as expressions over the input.
    input_start: Option<Expr>,
    input_end: Expr,
}

/// An aggregate call and the name of its column.
pub(super) type NamedAggregate = (String, AggregateCall);

impl Planner {
    /// Adds the aggregate node for GROUP BY. If `group_by` contains the window bounds, rows are also grouped by window.
    /// If `group_by` is `None`, there is one group, even for empty input.
    pub(super) fn group(
        &mut self,
        relation: &Relation,
        group_by: Option<Vec<Expr>>,
        calls: &[NamedAggregate],
        scope: &str,
    ) -> Result<GroupedOutput, PlanError> {
        if inputs(calls).any(|expr| uses(expr, |column| column >= WINDOW_START)) {
            return plan_err!(
                Span::empty(),
                "window_start and window_end cannot be used inside an aggregate function; select them directly"
            );
        }
        let mut keys: Vec<Expr> = Vec::new();
        let default_window = match group_by.is_some() || calls.is_empty() {
            true => Window::Global,
            false => Window::All,
        };
        for expr in group_by.unwrap_or_default() {
            if expr.as_literal().is_none() && !keys.contains(&expr) {
                keys.push(expr);
            }
        }
        let mut node = relation.node;
        let windowed = self.extract_window(relation, &mut keys, &mut node, scope)?;
        if keys.is_empty() && calls.is_empty() && windowed.is_none() {
            // Add a constant key. A snapshot cannot store a group that has no columns, so that group would be emitted
            // again after a restart.
            keys.push(Expr::literal(Value::Boolean(true)));
        }
        if keys.iter().any(|key| uses(key, |column| column >= WINDOW_START)) {
            return plan_err!(
                Span::empty(),
                "cannot group by an expression over window_start or window_end; group by these columns directly"
            );
        }
        // Only event-time windows read the event time themselves. In planner version 1, all others use arrival order.
        let window_time = windowed.as_ref().and_then(|windowed| windowed.window.time());
        let time = self.nodes[node].event_time;
        let time = time.filter(|time| window_time != Some(*time) && compat::EVENT_TIME_AGGREGATES.applies());
        let mut calls = calls.to_vec();
        if let Some(time) = time.map(|time| Expr::column(&self.schema(node), time)) {
            for (_, call) in &mut calls {
                *call = call.ordered_by_time(&time);
            }
        }
        let exprs: Vec<Expr> = keys.iter().chain(inputs(&calls)).cloned().collect();
        let (node, indices) = self.materialize(node, &exprs, scope)?;
        let (key_indices, mut argument_indices) =
            (indices[..keys.len()].to_vec(), indices[keys.len()..].iter().copied());
        let aggregates = calls.iter().map(|(_, call)| Aggregate {
            function: call.function,
            argument: call.argument.as_ref().and_then(|_| argument_indices.next()),
            distinct: call.distinct,
            filter: call.filter.as_ref().and_then(|_| argument_indices.next()),
            data_type: call.data_type.clone(),
        });
        let aggregates: Vec<Aggregate> = aggregates.collect();
        let late = windowed.as_ref().and_then(|windowed| windowed.late.as_ref());
        let window = windowed.as_ref().map_or(default_window, |windowed| windowed.window);
        let mut fields = self.key_fields(relation, node, &keys, &key_indices);
        if windowed.is_some() {
            fields.extend(window_fields());
        }
        let first_aggregate = fields.len();
        for (name, call) in &calls {
            fields.push(Field::new(name, call.data_type.clone(), call.nullable()));
        }
        let schema = Arc::new(Schema::new(fields));
        let name = match window {
            Window::Global if calls.is_empty() => format!("{scope}.distinct"),
            Window::Global | Window::All => format!("{scope}.group"),
            Window::Session { .. } => format!("{scope}.session"),
            _ => format!("{scope}.window"),
        };
        let kind = Kind::Aggregate {
            window,
            keys: key_indices,
            aggregates,
            lateness_ms: windowed.as_ref().map_or(0, |windowed| windowed.lateness_ms),
            late: late.is_some(),
        };
        // The event time of the output is window_end, which follows the keys and window_start.
        let event_time = window.time().map(|_| keys.len() + 1);
        let output = self.push(&name, vec![node], Arc::clone(&schema), event_time, kind)?;
        if let Some(sink) = late {
            self.write_late_rows(relation, node, output, sink, scope)?;
        }

        let column = |index: usize| Expr::column(&schema, index);
        let mut grouped = GroupedOutput {
            node: output,
            windows: Windows::None,
            keys: keys.into_iter().zip((0..).map(column)).collect(),
            aggregates: (first_aggregate..schema.fields().len()).map(column).collect(),
        };
        if let Some(windowed) = windowed {
            grouped.add_window_bounds(windowed, &relation.windows, &schema);
        }
        Ok(grouped)
    }

    /// Finds the window to group by, and removes its bounds from `keys`.
    fn extract_window(
        &mut self,
        relation: &Relation,
        keys: &mut Vec<Expr>,
        node: &mut usize,
        scope: &str,
    ) -> Result<Option<WindowGrouping>, PlanError> {
        let uses_only = |expr: &Expr, bounds: &[usize]| {
            uses(expr, |column| bounds.contains(&column)) && !uses(expr, |column| !bounds.contains(&column))
        };
        match &relation.windows {
            Windows::None => Ok(None),
            Windows::Pending(pending) => {
                let bounds = [WINDOW_START, WINDOW_START + 1];
                let before = keys.len();
                keys.retain(|key| !uses_only(key, &bounds));
                if keys.len() == before {
                    return Ok(None);
                }
                // Sessions are formed for each group.
                let is_key = |expr: &Expr| expr.as_literal().is_some() || keys.contains(expr);
                if let Some(partition) = &pending.partition
                    && !(partition.iter().all(is_key) && keys.iter().all(|key| partition.contains(key)))
                {
                    return plan_err!(
                        Span::empty(),
                        "GROUP BY must have exactly the window bounds and the PARTITION BY keys of SESSION"
                    );
                }
                Ok(Some(WindowGrouping {
                    window: pending.window,
                    lateness_ms: pending.lateness_ms,
                    late: pending.late.clone(),
                    shape: WindowShape::of(&pending.window),
                    input_start: Some(window_start()),
                    input_end: window_end(),
                }))
            }
            Windows::Columns(bounds) => {
                let schema = self.schema(*node);
                let end = Expr::column(&schema, bounds.end);
                let start = bounds.start.map(|start| Expr::column(&schema, start));
                let is_fixed_size = matches!(bounds.shape, WindowShape::Fixed { .. });
                // The end identifies a window. So does the start, if all windows have the same size.
                let mut columns = vec![bounds.end];
                columns.extend(bounds.start.filter(|_| is_fixed_size));
                let before = keys.len();
                keys.retain(|key| !uses_only(key, &columns));
                if keys.len() == before {
                    return Ok(None);
                }
                // Regroup by the last millisecond, which lies in this window and not in the next.
                let (projection, indices) = self.materialize(*node, &[last_millisecond(end.clone())], scope)?;
                *node = projection;
                let (size_ms, offset_ms) = match bounds.shape {
                    WindowShape::Fixed { slide_ms, end_ms, .. } => (slide_ms, end_ms),
                    WindowShape::Irregular => (1, 0),
                };
                Ok(Some(WindowGrouping {
                    window: Window::Tumble {
                        time: indices[0],
                        size_ms,
                        offset_ms,
                    },
                    lateness_ms: 0,
                    late: None,
                    shape: Some(bounds.shape),
                    input_start: start.filter(|_| is_fixed_size),
                    input_end: end,
                }))
            }
        }
    }

    /// The output fields for the keys, which are the columns `indices` of the node `input`. A key that is a column of
    /// the relation takes its name.
    fn key_fields(&self, relation: &Relation, input: usize, keys: &[Expr], indices: &[usize]) -> Vec<Field> {
        let field = |(key, &index): (&Expr, &usize)| {
            let field = self.nodes[input].schema.field(index);
            let column = relation.columns.iter().find(|column| column.expr == *key);
            let name = column.map_or(field.name(), |column| &column.name);
            Field::new(name, key.data_type().clone(), field.is_nullable())
        };
        keys.iter().zip(indices).map(field).collect()
    }

    /// Writes the late rows of a window to a sink.
    fn write_late_rows(
        &mut self,
        relation: &Relation,
        input: usize,
        node: usize,
        sink: &Ident,
        scope: &str,
    ) -> Result<(), PlanError> {
        let (schema, event_time) = (self.schema(input), self.nodes[input].event_time);
        let name = format!("{scope}.late");
        let late = self.push(&name, vec![node], schema, event_time, Kind::Late)?;
        let existing = relation
            .columns
            .iter()
            .filter(|column| !uses(&column.expr, |column| column >= WINDOW_START));
        let relation = Relation::new(late, existing.cloned().collect(), Windows::None);
        self.write_side_output(relation, sink, &name)
    }

    pub(super) fn distinct(&mut self, relation: &mut Relation, scope: &str) -> Result<(), PlanError> {
        relation
            .columns
            .retain(|column| !column.hidden || is_sort_column(column));
        let is_bound = |column: &Column| uses(&column.expr, |column| column >= WINDOW_START);
        if !relation.columns.iter().any(is_bound) {
            self.assign_windows(relation, scope)?;
        }
        let grouped = self.group(relation, Some(relation.exprs()), &[], scope)?;
        grouped.rewrite_columns(&mut relation.columns)?;
        relation.node = grouped.node;
        relation.windows = grouped.windows;
        relation.primary_key.clear();
        Ok(())
    }
}

fn inputs(calls: &[NamedAggregate]) -> impl Iterator<Item = &Expr> {
    calls
        .iter()
        .flat_map(|(_, call)| call.argument.iter().chain(&call.filter))
}

/// Returns the window start, and whether it is the node's own start column. Overlapping windows are regrouped by their
/// end alone, so their start is computed.
fn window_start_expr(windowed: &WindowGrouping, start: Expr, end: Expr) -> (Expr, bool) {
    let size = match (windowed.shape, windowed.window) {
        (Some(WindowShape::Fixed { size_ms, .. }), Window::Tumble { size_ms: step, .. }) if size_ms != step => size_ms,
        (Some(WindowShape::Irregular), Window::Tumble { .. }) => return (start, false),
        _ => return (start, true),
    };
    let computed = Expr::arithmetic(Function::Subtract, end, Expr::literal(Value::Interval(size)));
    (computed.unwrap_or_else(|_| Expr::null(DataType::Null)), false)
}

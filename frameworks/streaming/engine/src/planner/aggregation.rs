//! Builds the aggregate nodes for GROUP BY and DISTINCT.

use std::sync::Arc;

use sqlparser::ast::Ident;
use sqlparser::tokenizer::Span;

use super::aggregate_function::AggregateCall;
use super::builder::Planner;
use super::error::PlanError;
use super::relation::{
    AGGREGATES, Bounds, NUMBER, OVERS, Relation, Shape, WINDOW_START, Windows, last_millisecond, uses, window_end,
    window_start,
};
use super::select::is_sort_column;
use super::volatile::is_written_alike;
use crate::batch::{DataType, EVENT_TIME, Field, Schema};
use crate::expr::{Expr, Function, Value, compat};
use crate::plan::{Aggregate, Kind, Window};

/// An aggregate node, and the mapping from input expressions to its columns.
#[derive(Debug)]
pub(super) struct Grouped {
    pub(super) node: usize,
    pub(super) windows: Windows,
    /// Each grouping key, as an expression over the input and over the output.
    keys: Vec<(Expr, Expr)>,
    pub(super) aggregates: Vec<Expr>,
}

impl Grouped {
    /// Records a key that this grouping set omits, so that it is NULL.
    pub(super) fn omit_key(&mut self, key: Expr) {
        if self.keys.iter().all(|(known, _)| *known != key) {
            let nothing = Expr::null(key.data_type().clone());
            self.keys.push((key, nothing));
        }
    }

    /// Rewrites an expression over the input to one over the groups. Fails for a column that is neither grouped nor
    /// aggregated.
    pub(super) fn rewritten(&self, expr: &Expr) -> Result<Expr, String> {
        let (mut unknown, mut has_absent_key) = (None, false);
        let expr = expr.replaced(&mut |part| {
            if let Some((_, key)) = self.keys.iter().find(|(before, _)| is_written_alike(before, part)) {
                has_absent_key |= key.as_literal() == Some(&Value::Null);
                return Some(key.clone());
            }
            let column = part.as_column()?;
            // OVER results and subqueries are resolved later.
            if column == NUMBER || column >= OVERS {
                return Some(part.clone());
            }
            let aggregate = column
                .checked_sub(AGGREGATES)
                .and_then(|place| self.aggregates.get(place));
            if aggregate.is_none() {
                unknown.get_or_insert_with(|| part.to_string());
            }
            aggregate.cloned()
        });
        match unknown {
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
struct Windowed {
    window: Window,
    lateness_ms: i64,
    late: Option<Ident>,
    shape: Option<Shape>,
    /// The window's start and end, as expressions over the input.
    before: Option<(Option<Expr>, Expr)>,
}

/// An aggregate call and the name of its column.
pub(super) type NamedAggregate = (String, AggregateCall);

impl Planner {
    /// Groups a relation, by window too if `by` contains the window bounds. Without `by` there is one group, even for
    /// empty input.
    pub(super) fn group(
        &mut self,
        relation: &Relation,
        by: Option<Vec<Expr>>,
        wanted: &[NamedAggregate],
        scope: &str,
    ) -> Result<Grouped, PlanError> {
        if inputs(wanted).any(|expr| uses(expr, |column| column >= WINDOW_START)) {
            let message =
                "window_start and window_end cannot be used inside an aggregate function; select them directly";
            return Err(PlanError::new(Span::empty(), message));
        }
        let mut keys: Vec<Expr> = Vec::new();
        let without = match by.is_some() || wanted.is_empty() {
            true => Window::Global,
            false => Window::All,
        };
        for expr in by.unwrap_or_default() {
            if expr.as_literal().is_none() && !keys.contains(&expr) {
                keys.push(expr);
            }
        }
        let mut node = relation.node;
        let windowed = self.windowed(relation, &mut keys, &mut node, scope)?;
        if keys.is_empty() && wanted.is_empty() && windowed.is_none() {
            // A snapshot cannot hold a group without any column, which would be emitted again after a restart.
            keys.push(Expr::literal(Value::Boolean(true)));
        }
        if keys.iter().any(|key| uses(key, |column| column >= WINDOW_START)) {
            let message =
                "cannot group by an expression over window_start or window_end; group by these columns directly";
            return Err(PlanError::new(Span::empty(), message));
        }
        // Only event-time windows read the event time themselves. In planner version 1, all others use arrival order.
        let window_time = windowed.as_ref().and_then(|windowed| windowed.window.time());
        let time = self.nodes[node].event_time;
        let time = time.filter(|time| window_time != Some(*time) && !compat::is_version_1());
        let mut wanted = wanted.to_vec();
        if let Some(time) = time.map(|time| Expr::column(&self.schema(node), time)) {
            wanted
                .iter_mut()
                .for_each(|(_, wanted)| *wanted = wanted.by_time(&time));
        }
        let exprs: Vec<Expr> = keys.iter().chain(inputs(&wanted)).cloned().collect();
        let (node, places) = self.as_columns(node, &exprs, scope)?;
        let (key_places, mut rest) = (places[..keys.len()].to_vec(), places[keys.len()..].iter().copied());
        let aggregates = wanted.iter().map(|(_, wanted)| Aggregate {
            function: wanted.function,
            argument: wanted.argument.as_ref().and_then(|_| rest.next()),
            distinct: wanted.distinct,
            filter: wanted.filter.as_ref().and_then(|_| rest.next()),
            data_type: wanted.data_type.clone(),
        });
        let aggregates: Vec<Aggregate> = aggregates.collect();
        let windowed = windowed.ok_or(without);
        self.aggregated(relation, node, &keys, key_places, aggregates, &wanted, windowed, scope)
    }

    /// Finds the window to group by, and removes its bounds from `keys`.
    fn windowed(
        &mut self,
        relation: &Relation,
        keys: &mut Vec<Expr>,
        node: &mut usize,
        scope: &str,
    ) -> Result<Option<Windowed>, PlanError> {
        let only = |expr: &Expr, bounds: &[usize]| {
            uses(expr, |column| bounds.contains(&column)) && !uses(expr, |column| !bounds.contains(&column))
        };
        match &relation.windows {
            Windows::None => Ok(None),
            Windows::Pending(pending) => {
                let bounds = [WINDOW_START, WINDOW_START + 1];
                let before = keys.len();
                keys.retain(|key| !only(key, &bounds));
                if keys.len() == before {
                    return Ok(None);
                }
                Ok(Some(Windowed {
                    window: pending.window,
                    lateness_ms: pending.lateness_ms,
                    late: pending.late.clone(),
                    shape: Shape::of(&pending.window),
                    before: Some((Some(window_start()), window_end())),
                }))
            }
            Windows::Columns(bounds) => {
                let schema = self.schema(*node);
                let end = Expr::column(&schema, bounds.end);
                let start = bounds.start.map(|start| Expr::column(&schema, start));
                let fixed = matches!(bounds.shape, Shape::Fixed { .. });
                // The end identifies a window. So does the start, if all windows have the same size.
                let mut columns = vec![bounds.end];
                columns.extend(bounds.start.filter(|_| fixed));
                let before = keys.len();
                keys.retain(|key| !only(key, &columns));
                if keys.len() == before {
                    return Ok(None);
                }
                // Regroup by the last millisecond, which lies in this window and not in the next.
                let (after, places) = self.as_columns(*node, &[last_millisecond(end.clone())], scope)?;
                *node = after;
                let (size_ms, offset_ms) = match bounds.shape {
                    Shape::Fixed { slide_ms, end_ms, .. } => (slide_ms, end_ms),
                    Shape::Session => (1, 0),
                };
                Ok(Some(Windowed {
                    window: Window::Tumble {
                        time: places[0],
                        size_ms,
                        offset_ms,
                    },
                    lateness_ms: 0,
                    late: None,
                    shape: Some(bounds.shape),
                    before: Some((start.filter(|_| fixed), end)),
                }))
            }
        }
    }

    #[allow(clippy::too_many_arguments, reason = "they all describe one node")]
    fn aggregated(
        &mut self,
        relation: &Relation,
        input: usize,
        keys: &[Expr],
        key_places: Vec<usize>,
        aggregates: Vec<Aggregate>,
        wanted: &[NamedAggregate],
        windowed: Result<Windowed, Window>,
        scope: &str,
    ) -> Result<Grouped, PlanError> {
        let from = self.schema(input);
        let key_fields = keys.iter().zip(&key_places).map(|(key, &place)| {
            let name = relation
                .columns
                .iter()
                .find(|column| column.expr == *key)
                .map(|column| column.name.clone());
            let name = name.unwrap_or_else(|| from.field(place).name().clone());
            Field::new(name, key.data_type().clone(), from.field(place).is_nullable())
        });
        let mut fields: Vec<Field> = key_fields.collect();
        let bounds = fields.len();
        if windowed.is_ok() {
            fields.extend(["window_start", "window_end"].map(|name| Field::new(name, EVENT_TIME, false)));
        }
        let first = fields.len();
        fields.extend(
            wanted
                .iter()
                .map(|(name, wanted)| Field::new(name, wanted.data_type.clone(), wanted.nullable())),
        );
        let schema = Arc::new(Schema::new(fields));
        let (window, lateness_ms, late) = match &windowed {
            Ok(windowed) => (windowed.window, windowed.lateness_ms, windowed.late.clone()),
            Err(without) => (*without, 0, None),
        };
        let word = match window {
            Window::Global if wanted.is_empty() => "distinct",
            Window::Global | Window::All => "group",
            Window::Session { .. } => "session",
            _ => "window",
        };
        let clock = matches!(window, Window::Processing { .. });
        let event_time = (windowed.is_ok() && !clock).then_some(bounds + 1);
        let kind = Kind::Aggregate {
            window,
            keys: key_places,
            aggregates,
            lateness_ms,
            late: late.is_some(),
        };
        let node = self.push(
            &format!("{scope}.{word}"),
            vec![input],
            Arc::clone(&schema),
            event_time,
            kind,
        )?;
        if let Some(sink) = late {
            self.late_rows(relation, input, node, &sink, scope)?;
        }
        let column = |place: usize| Expr::column(&schema, place);
        let mut replaced: Vec<(Expr, Expr)> = keys
            .iter()
            .enumerate()
            .map(|(place, key)| (key.clone(), column(place)))
            .collect();
        let mut windows = Windows::None;
        if let Ok(windowed) = windowed {
            let (start, now) = bounds_of(&windowed, column(bounds), column(bounds + 1));
            if let Some((start_before, end_before)) = windowed.before {
                replaced.extend(start_before.map(|before| (before, start)));
                replaced.push((end_before, column(bounds + 1)));
            }
            if let Some(shape) = windowed.shape {
                // Where sessions are grouped again, their starts are among the keys.
                let before = match &relation.windows {
                    Windows::Columns(before) => before.start,
                    _ => None,
                };
                let key = keys
                    .iter()
                    .position(|key| before.is_some() && key.as_column() == before);
                windows = Windows::Columns(Bounds {
                    start: now.then_some(bounds).or(key),
                    end: bounds + 1,
                    shape,
                });
            }
        }
        Ok(Grouped {
            node,
            windows,
            keys: replaced,
            aggregates: (first..schema.fields().len()).map(column).collect(),
        })
    }

    /// Writes the late rows of a window to a sink.
    fn late_rows(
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
        let known = relation
            .columns
            .iter()
            .filter(|column| !uses(&column.expr, |column| column >= WINDOW_START));
        let relation = Relation::new(late, known.cloned().collect(), Windows::None);
        self.write_side_output(relation, sink, &name)
    }

    pub(super) fn distinct(&mut self, relation: &mut Relation, scope: &str) -> Result<(), PlanError> {
        relation
            .columns
            .retain(|column| !column.hidden || is_sort_column(column));
        let by: Vec<Expr> = relation.columns.iter().map(|column| column.expr.clone()).collect();
        let by_window = by.iter().any(|expr| uses(expr, |column| column >= WINDOW_START));
        if !by_window {
            self.assign_windows(relation, scope)?;
        }
        let by = relation.columns.iter().map(|column| column.expr.clone()).collect();
        let grouped = self.group(relation, Some(by), &[], scope)?;
        for column in &mut relation.columns {
            let expr = grouped.rewritten(&column.expr);
            column.expr = expr.map_err(|message| PlanError::new(Span::empty(), message))?;
        }
        relation.node = grouped.node;
        relation.windows = grouped.windows;
        relation.table.clear();
        Ok(())
    }
}

fn inputs(wanted: &[NamedAggregate]) -> impl Iterator<Item = &Expr> {
    wanted
        .iter()
        .flat_map(|(_, wanted)| wanted.argument.iter().chain(&wanted.filter))
}

/// Returns the window start, and whether it is the node's own start column. Overlapping windows are regrouped by their
/// end alone, so their start is computed.
fn bounds_of(windowed: &Windowed, start: Expr, end: Expr) -> (Expr, bool) {
    let size = match (windowed.shape, windowed.window) {
        (Some(Shape::Fixed { size_ms, .. }), Window::Tumble { size_ms: step, .. }) if size_ms != step => size_ms,
        (Some(Shape::Session), Window::Tumble { .. }) => return (start, false),
        _ => return (start, true),
    };
    let computed = Expr::arithmetic(Function::Subtract, end, Expr::literal(Value::Interval(size)));
    (computed.unwrap_or_else(|_| Expr::null(DataType::Null)), false)
}

//! Window functions (OVER): binding of the calls, and the nodes that compute them.
//!
//! The first ROW_NUMBER of a SELECT is not planned immediately, but kept as a `Ranking`. If a filter such as `n <= 10`
//! follows, the two become a top-N node, which is cheaper.

mod frame;

use sqlparser::ast::{Function as Call, NamedWindowDefinition, NullTreatment, Spanned, WindowSpec, WindowType};
use sqlparser::tokenizer::Span;

use self::frame::{frame, is_processing_time, resolve_window_spec};
use super::aggregate_call::{CallArguments, rewrite_call};
use super::aggregate_function::{self, AggregateCall};
use super::binder::Binder;
use super::builder::Planner;
use super::error::{AtPosition, PlanError};
use super::relation::{self, FIRST_OVER_COLUMN, ROW_NUMBER_COLUMN, Ranking, Relation, WindowShape, Windows};
use crate::batch::{DataType, Field};
use crate::expr::{Expr, Value, common_type, compat};
use crate::plan::{Bound, Descending, Frame, Function, Kind, OverCall, OverFunction, OverTrigger};

/// The functions that require OVER.
pub(super) const NAMES: [&str; 9] = [
    "ROW_NUMBER",
    "RANK",
    "DENSE_RANK",
    "PERCENT_RANK",
    "CUME_DIST",
    "NTILE",
    "LAG",
    "LEAD",
    "NTH_VALUE",
];

#[derive(Debug)]
pub(super) struct OverCalls {
    /// The named windows of the SELECT's WINDOW clause.
    pub(super) named: Vec<NamedWindowDefinition>,
    pub(super) calls: Vec<BoundOver>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct BoundOver {
    pub(super) partition: Vec<Expr>,
    pub(super) order: Vec<(Expr, Descending)>,
    function: OverFunction,
    /// The argument and, for LAG and LEAD, the default.
    pub(super) arguments: Vec<Expr>,
    data_type: DataType,
    span: Span,
}

impl BoundOver {
    /// Converts a [`Ranking`] that no filter turned into a top-N to an ordinary OVER call.
    fn row_number(ranking: Ranking) -> BoundOver {
        BoundOver {
            partition: ranking.partition,
            order: ranking.order,
            function: OverFunction::Number,
            arguments: Vec::new(),
            data_type: DataType::Int64,
            span: ranking.span,
        }
    }

    pub(super) fn exprs(&mut self) -> impl Iterator<Item = &mut Expr> {
        let order = self.order.iter_mut().map(|(by, _)| by);
        self.partition.iter_mut().chain(order).chain(&mut self.arguments)
    }
}

pub(super) fn requires_over(name: &str) -> bool {
    NAMES.contains(&name)
}

/// The function of an OVER call, its arguments and its result type.
type OverFunctionCall = (OverFunction, Vec<Expr>, DataType);

impl Binder<'_> {
    /// `function(...) OVER (PARTITION BY ... ORDER BY ...)`
    pub(super) fn over(&mut self, name: &str, call: &Call, over: &WindowType) -> Result<Expr, PlanError> {
        let span = call.name.span();
        let Some(over_calls) = self.over_calls.take() else {
            return plan_err!(
                span,
                "{name} with OVER is only allowed in SELECT and QUALIFY, and cannot be nested; use its result \
                 in an outer query"
            );
        };
        let ranking = self.ranking.take();
        let first = ranking.as_deref().and_then(Option::as_ref);
        let result = resolve_window_spec(over, &over_calls.named, span)
            .and_then(|spec| self.bind_over_call(name, call, &spec, first, over_calls));
        self.ranking = ranking;
        self.over_calls = Some(over_calls);
        result
    }

    /// Binds a call whose window is already resolved to `spec`. `first` is the SELECT's first ROW_NUMBER, if it has
    /// one.
    fn bind_over_call(
        &mut self,
        name: &str,
        call: &Call,
        spec: &WindowSpec,
        first: Option<&Ranking>,
        over_calls: &mut OverCalls,
    ) -> Result<Expr, PlanError> {
        let span = call.name.span();
        let Ranking {
            partition, mut order, ..
        } = self.bind_ranking(spec, span)?;
        let is_aggregate_call =
            name == "NTH_VALUE" || aggregate_function::is_aggregate(name) && !name.starts_with("GROUPING");
        if !is_aggregate_call && !requires_over(name) {
            return plan_err!(
                span,
                "OVER is only supported for aggregate functions and {}, not for {name}",
                NAMES.join(", ")
            );
        }
        if !is_aggregate_call && order.is_empty() {
            return plan_err!(span, "{name} requires ORDER BY: OVER (PARTITION BY ... ORDER BY ...)");
        }
        // A repeated ROW_NUMBER, as in QUALIFY, reuses the first call, so a limit such as `<= 10` applies to both.
        let is_same = |first: &Ranking| first.partition == partition && first.order == order;
        if name == "ROW_NUMBER" && first.is_some_and(is_same) && compat::SHARED_ROW_NUMBER.applies() {
            return Ok(relation::row_number());
        }
        let mut args = self.bind_arguments(name, call)?;
        let frame = is_aggregate_call.then(|| frame(spec, &mut order, span)).transpose()?;
        let mut column = |(function, arguments, data_type): OverFunctionCall| {
            let index = FIRST_OVER_COLUMN + over_calls.calls.len();
            let column = Expr::column_of(index, &name.to_lowercase(), data_type.clone(), true);
            over_calls.calls.push(BoundOver {
                partition: partition.clone(),
                order: order.clone(),
                function,
                arguments,
                data_type,
                span,
            });
            column
        };
        let Some(frame) = frame else {
            return positional(name, args, &mut column).at(span);
        };
        // In planner version 1, only a `Frame::Between` can keep distinct values in their state.
        let has_distinct = compat::DISTINCT_OVER.applies() || matches!(frame, Frame::Between { .. });
        args.distinct &= has_distinct;
        args.nulls.get_or_insert(NullTreatment::RespectNulls);
        let result = rewrite_call(name, args, &mut |bound: AggregateCall| {
            let function = match bound.distinct && has_distinct {
                true => OverFunction::Distinct(bound.function, frame),
                false => OverFunction::Aggregate(bound.function, frame),
            };
            let argument = filtered(bound.argument, bound.filter);
            column((function, argument.into_iter().collect(), bound.data_type))
        });
        result.at(span)
    }

    /// Binds the first ROW_NUMBER of a SELECT. It is deferred, because a filter such as `n <= 10` turns it into a top-N
    /// node.
    pub(super) fn defer_row_number(&mut self, over: &WindowType, span: Span) -> Result<Expr, PlanError> {
        let named = self
            .over_calls
            .as_ref()
            .map_or(&[][..], |over_calls| &over_calls.named[..]);
        let spec = resolve_window_spec(over, named, span)?;
        let slot = self.ranking.take();
        let ranking = self.bind_ranking(&spec, span)?;
        if ranking.order.is_empty() {
            return plan_err!(
                span,
                "ROW_NUMBER requires ORDER BY: OVER (PARTITION BY ... ORDER BY ...)"
            );
        }
        self.ranking = slot;
        if let Some(slot) = &mut self.ranking {
            **slot = Some(ranking);
        }
        Ok(relation::row_number())
    }

    fn bind_ranking(&mut self, spec: &WindowSpec, span: Span) -> Result<Ranking, PlanError> {
        let (partition, mut order) = (self.bind_all(&spec.partition_by)?, Vec::new());
        for by in &spec.order_by {
            self.bind_sort_key(by, &mut order)?;
        }
        Ok(Ranking { partition, order, span })
    }
}

/// Binds a function of a row's position in its partition. As in PostgreSQL, these ignore the frame.
fn positional(
    name: &str,
    args: CallArguments,
    column: &mut dyn FnMut(OverFunctionCall) -> Expr,
) -> Result<Expr, String> {
    let (function, data_type) = match name {
        "ROW_NUMBER" => (OverFunction::Number, DataType::Int64),
        "RANK" => (OverFunction::Rank, DataType::Int64),
        "DENSE_RANK" => (OverFunction::DenseRank, DataType::Int64),
        "PERCENT_RANK" => (OverFunction::PercentRank, DataType::Float64),
        "CUME_DIST" => (OverFunction::CumulativeShare, DataType::Float64),
        "NTILE" => match args.values.iter().map(Expr::as_literal).collect::<Vec<_>>()[..] {
            [Some(Value::Int(tiles @ 1..))] => (OverFunction::Tile(tiles.unsigned_abs()), DataType::Int64),
            _ => return Err("NTILE expects a positive constant number of buckets".to_owned()),
        },
        _ => {
            let (rows, arguments, data_type) = bind_lag_lead(name, args.values)?;
            if args.nulls != Some(NullTreatment::IgnoreNulls) || rows == 0 || !compat::NULL_TREATMENT.applies() {
                return Ok(column((OverFunction::Shift(rows), arguments, data_type)));
            }
            let (function, start, end) = match rows {
                ..=0 => (
                    Function::NthValue(rows.unsigned_abs() as u32),
                    Bound::Rows(1),
                    Bound::Unbounded,
                ),
                1 => (Function::LastValue, Bound::Unbounded, Bound::Rows(-1)),
                _ => {
                    return Err("LAG with IGNORE NULLS only supports an offset of 1; filter the rows first".to_owned());
                }
            };
            let function = OverFunction::Aggregate(function, Frame::Between { start, end, key: 0 });
            let found = column((function, arguments[..1].to_vec(), data_type));
            return match arguments.get(1) {
                Some(default) => Expr::call("COALESCE", vec![found, default.clone()]).map_err(|error| error.message),
                None => Ok(found),
            };
        }
    };
    Ok(column((function, Vec::new(), data_type)))
}

/// Binds `LAG(value [, rows [, default]])` or LEAD. Returns the offset backwards, the value and default, and their
/// type.
fn bind_lag_lead(name: &str, values: Vec<Expr>) -> Result<(i64, Vec<Expr>, DataType), String> {
    let usage =
        || format!("expected {name}(value [, offset [, default]]), with a default of the same type as the value");
    let mut values = values.into_iter();
    let value = values.next().ok_or_else(usage)?;
    let rows = match values.next().as_ref().map(Expr::as_literal) {
        None => 1,
        Some(Some(Value::Int(rows))) if (0..=10_000).contains(rows) => i64::from(*rows),
        Some(_) => return Err(format!("the offset of {name} must be a constant between 0 and 10000")),
    };
    let mut data_type = value.data_type().clone();
    let mut arguments = vec![value];
    if let Some(default) = values.next() {
        data_type = common_type(&data_type, default.data_type()).ok_or_else(usage)?;
        arguments.push(default);
    }
    if values.next().is_some() {
        return Err(usage());
    }
    let arguments = arguments.into_iter().map(|value| value.cast_to(&data_type)).collect();
    let rows = if name == "LEAD" { -rows } else { rows };
    Ok((rows, arguments, data_type))
}

/// Returns an argument that is NULL where the filter is not TRUE.
fn filtered(argument: Option<Expr>, filter: Option<Expr>) -> Option<Expr> {
    let Some(filter) = filter else { return argument };
    let argument = argument.unwrap_or_else(|| Expr::literal(Value::Int(1)));
    Expr::case(vec![(filter, argument)], None).ok()
}

/// Returns how far a function reads past the current row. Planner version 1 computes whole-partition frames in nodes
/// without lookahead.
fn lookahead(call: &BoundOver) -> Option<Bound> {
    let is_whole_partition = matches!(call.function.aggregate(), Some((_, Frame::All)));
    call.function
        .lookahead()
        .filter(|_| !is_whole_partition || compat::WHOLE_PARTITION_FRAMES.applies())
}

/// Decides when a node sorts and emits its rows, from its order and its window end column. `follows_time` is true if
/// the first sort key is the event time minus a constant.
fn over_trigger(
    calls: &[&BoundOver],
    order: &[(usize, Descending)],
    window: Option<usize>,
    event_time: Option<usize>,
    follows_time: bool,
) -> Result<OverTrigger, PlanError> {
    let reads_to_end = calls.iter().find(|call| lookahead(call) == Some(Bound::Unbounded));
    let by = &calls[0].order;
    if by.iter().any(|(by, _)| is_processing_time(by)) {
        let (call, message) = match (reads_to_end, &by[..]) {
            (Some(call), _) => (
                call,
                "a function that reads to the end of the partition cannot be ordered by processing time; order \
                 by a column",
            ),
            (None, [(_, Descending(false))]) => return Ok(OverTrigger::Arrival),
            _ if !compat::CLAUSE_CHECKS.applies() => return Ok(OverTrigger::Arrival),
            _ => (
                &calls[0],
                "ORDER BY PROCTIME() cannot be combined with DESC or other sort keys",
            ),
        };
        return Err(PlanError::new(call.span, message));
    }
    Ok(match (window, order.first(), event_time) {
        (Some(end), ..) => OverTrigger::Window(end),
        (None, Some((key, Descending(false))), Some(time))
            if (time == *key || follows_time) && reads_to_end.is_none() =>
        {
            OverTrigger::Time(time)
        }
        _ => OverTrigger::End,
    })
}

impl Planner {
    pub(super) fn plan_over_calls(
        &mut self,
        relation: &mut Relation,
        mut bound: Vec<BoundOver>,
        scope: &str,
    ) -> Result<(), PlanError> {
        self.assign_windows_with_exprs(relation, bound.iter_mut().flat_map(BoundOver::exprs), scope)?;
        let result = self.add_over_nodes(relation, &bound, scope)?;
        relation.replace(|expr| result.get(expr.as_column()?.checked_sub(FIRST_OVER_COLUMN)?).cloned());
        Ok(())
    }

    pub(super) fn materialize_row_number(&mut self, relation: &mut Relation, scope: &str) -> Result<(), PlanError> {
        let Some(ranking) = relation.ranking.take() else {
            return Ok(());
        };
        let span = ranking.span;
        relation.replace(|expr| {
            let is_number = expr.as_column() == Some(ROW_NUMBER_COLUMN);
            is_number.then(|| Expr::column_of(FIRST_OVER_COLUMN, "row_number", DataType::Int64, false))
        });
        self.plan_over_calls(relation, vec![BoundOver::row_number(ranking)], scope)?;
        let has_lookahead = matches!(
            &self.nodes[relation.node].kind,
            Kind::Over {
                due: OverTrigger::End,
                ..
            }
        );
        let emits_updates = self.settings.changelog_enabled && compat::UPDATING_OVER.applies();
        if has_lookahead && !emits_updates && !self.is_bounded(relation.node) {
            return plan_err!(
                span,
                "ROW_NUMBER over an unbounded input requires a limit in the outer query, such as WHERE n <= 10"
            );
        }
        Ok(())
    }

    /// Adds the nodes for OVER calls. Returns the result column of each call.
    fn add_over_nodes(
        &mut self,
        relation: &mut Relation,
        bound: &[BoundOver],
        scope: &str,
    ) -> Result<Vec<Expr>, PlanError> {
        let has_lookahead = |index: usize| lookahead(&bound[index]).is_some();
        let mut unplanned: Vec<usize> = (0..bound.len()).collect();
        // Calls with lookahead get their own nodes, after the others, because their output has no event time.
        unplanned.sort_by_key(|index| has_lookahead(*index));
        let mut columns = vec![0; bound.len()];
        while let Some(&first) = unplanned.first() {
            let node_of = |index: usize| (&bound[index].partition, &bound[index].order, has_lookahead(index));
            // An expression that contains NaN does not equal itself, so the first call is matched by its index.
            let shares_node = |index: &mut usize| *index == first || node_of(*index) == node_of(first);
            let group: Vec<usize> = unplanned.extract_if(.., shares_node).collect();
            let calls: Vec<&BoundOver> = group.iter().map(|index| &bound[*index]).collect();
            let first_column = self.add_over_node(relation, &calls, scope)?;
            for (index, column) in group.into_iter().zip(first_column..) {
                columns[index] = column;
            }
        }
        let schema = self.schema(relation.node);
        Ok(columns.iter().map(|column| Expr::column(&schema, *column)).collect())
    }

    /// Returns true if the rows are the results of windows, and `key` sorts them as the ends of their windows do: it is
    /// `window_time`, or the start of windows of a fixed size.
    fn follows_window_end(&self, relation: &Relation, key: &Expr) -> bool {
        let end = self.nodes[relation.node].event_time;
        let end = end.filter(|_| self.window_ends.contains(&relation.node) && compat::OVER_KEEPS_WINDOWS.applies());
        end.is_some_and(|end| match &relation.windows {
            _ if relation::is_last_millisecond(key, end) => true,
            Windows::Columns(bounds) => {
                bounds.end == end && bounds.shape != WindowShape::Irregular && bounds.is_start(key)
            }
            _ => false,
        })
    }

    /// Adds one node for calls with the same partition and order. Returns the column of the first call, which the
    /// others follow.
    fn add_over_node(
        &mut self,
        relation: &mut Relation,
        group: &[&BoundOver],
        scope: &str,
    ) -> Result<usize, PlanError> {
        let first = group[0];
        let sort_keys = first.order.iter().map(|(by, _)| by);
        let mut exprs = first.partition.clone();
        exprs.extend(sort_keys.filter(|by| !is_processing_time(by)).cloned());
        exprs.extend(group.iter().flat_map(|call| call.arguments.iter().cloned()));
        let (node, indices) = self.materialize(relation.node, &exprs, scope).at(first.span)?;
        let (partition, rest) = indices.split_at(first.partition.len());
        let by_processing_time = first.order.iter().any(|(by, _)| is_processing_time(by));
        let (order, rest) = rest.split_at(if by_processing_time { 0 } else { first.order.len() });
        let directions = first.order.iter().map(|(_, descending)| *descending);
        let order: Vec<_> = order.iter().copied().zip(directions).collect();
        let event_time = self.nodes[node].event_time;
        let window = match &relation.windows {
            Windows::Columns(bounds) if partition.contains(&bounds.end) => Some(bounds.end),
            _ => None,
        };
        let follows_time = first
            .order
            .first()
            .is_some_and(|(by, _)| self.follows_window_end(relation, by));
        let due = over_trigger(group, &order, window, event_time, follows_time)?;
        let (mut calls, mut fields, mut rest) = (Vec::new(), Vec::new(), rest.iter().copied());
        for bound in group {
            let mut function = bound.function;
            if let Some(time) = function.time_column() {
                *time = order[0].0;
            }
            let mut arguments = (0..bound.arguments.len()).filter_map(|_| rest.next());
            calls.push(OverCall {
                function,
                argument: arguments.next(),
                default: arguments.next(),
                data_type: bound.data_type.clone(),
            });
            let name = function.name().to_lowercase();
            let is_count = matches!(function.aggregate(), Some((Function::Count, _)));
            let never_null = is_count || bound.arguments.is_empty();
            fields.push(Field::new(name, bound.data_type.clone(), !never_null));
        }
        let has_lookahead = group.iter().any(|call| lookahead(call).is_some());
        let event_time = match due {
            OverTrigger::Time(_) if !has_lookahead => event_time,
            OverTrigger::Window(end) => Some(end),
            _ => None,
        };
        let kind = Kind::Over {
            partition: partition.to_vec(),
            order,
            due,
            calls,
        };
        let schema = relation::append_fields(&self.schema(node), fields);
        relation.node = self.push(&format!("{scope}.over"), vec![node], schema, event_time, kind)?;
        relation.primary_key.clear();
        // Rows that keep their event time are emitted before the watermark passes the end of their window.
        let keeps_windows = event_time.is_some() && compat::OVER_KEEPS_WINDOWS.applies();
        if !matches!(due, OverTrigger::Window(_)) && !keeps_windows {
            relation.windows = Windows::None;
        }
        Ok(self.width(node))
    }
}

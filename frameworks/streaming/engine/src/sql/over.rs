//! Functions with OVER: what is asked for, and the steps that compute it.

use std::sync::Arc;

use sqlparser::ast::{
    Expr as Ast, Function as Call, NamedWindowDefinition, NamedWindowExpr, Spanned, WindowFrameBound, WindowFrameUnits,
    WindowSpec, WindowType,
};
use sqlparser::tokenizer::Span;

use super::aggregate::{self, Wanted};
use super::correlated::KEY_WINDOW;
use super::error::Refusal;
use super::expr::{Binder, Length, arguments, is_star, length_of};
use super::planner::Planner;
use super::relation::{NUMBER, OVERS, Ranking, Relation, Windows, number};
use crate::batch::{DataType, EVENT_TIME, Field, Schema};
use crate::expr::{Expr, Function, Value, accepted, common_type};
use crate::plan::{Descending, Due, Frame, Kind, OverCall, OverFunction};

/// The functions with OVER of a SELECT.
#[derive(Debug)]
pub(super) struct Overs {
    /// The windows that have names.
    pub(super) named: Vec<NamedWindowDefinition>,
    pub(super) wanted: Vec<WantedOver>,
}

/// A function with OVER that a query asks for.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct WantedOver {
    pub(super) partition: Vec<Expr>,
    pub(super) order: Vec<(Expr, Descending)>,
    function: OverFunction,
    /// What it is computed of, and what stands where there is nothing.
    pub(super) arguments: Vec<Expr>,
    data_type: DataType,
    span: Span,
}

impl WantedOver {
    /// The number of each row.
    pub(super) fn number(ranking: Ranking) -> WantedOver {
        WantedOver {
            partition: ranking.partition,
            order: ranking.order,
            function: OverFunction::Number,
            arguments: Vec::new(),
            data_type: DataType::Int64,
            span: ranking.span,
        }
    }

    /// All that it is computed of.
    pub(super) fn exprs(&mut self) -> impl Iterator<Item = &mut Expr> {
        let order = self.order.iter_mut().map(|(by, _)| by);
        self.partition.iter_mut().chain(order).chain(&mut self.arguments)
    }
}

/// Whether a function goes with OVER alone.
pub(super) fn is_over(name: &str) -> bool {
    ["ROW_NUMBER", "RANK", "DENSE_RANK", "LAG", "LEAD"].contains(&name)
}

/// The columns of a frame, before they are known.
const LATER: usize = 0;

impl Binder<'_> {
    /// `function(...) OVER (PARTITION BY ... ORDER BY ...)`
    pub(super) fn over(&mut self, name: &str, call: &Call, over: &WindowType) -> Result<Expr, Refusal> {
        let span = call.name.span();
        let Some(overs) = self.overs.take() else {
            let message = format!(
                "{name} with OVER stands in SELECT alone, and not within another one; a query around it can look at the result"
            );
            return Err(Refusal::new(span, message));
        };
        let made = self.over_of(name, call, over, &overs.named).map(|wanted| {
            // The same ROW_NUMBER again, as in QUALIFY, shares the bound of the first.
            let is_same = |first: &Ranking| first.partition == wanted.partition && first.order == wanted.order;
            let first = self.ranking.as_deref().and_then(Option::as_ref);
            if wanted.function == OverFunction::Number && first.is_some_and(is_same) && !accepted::is_version_1() {
                return number();
            }
            let place = overs.wanted.iter().position(|other| *other == wanted);
            let place = place.unwrap_or_else(|| {
                overs.wanted.push(wanted);
                overs.wanted.len() - 1
            });
            let data_type = overs.wanted[place].data_type.clone();
            Expr::column_of(OVERS + place, &name.to_lowercase(), data_type, true)
        });
        self.overs = Some(overs);
        made
    }

    fn over_of(
        &mut self,
        name: &str,
        call: &Call,
        over: &WindowType,
        named: &[NamedWindowDefinition],
    ) -> Result<WantedOver, Refusal> {
        let span = call.name.span();
        let spec = spec_of(over, named, span)?;
        let partition = spec
            .partition_by
            .iter()
            .map(|expr| self.bind(expr))
            .collect::<Result<_, _>>()?;
        let mut order = Vec::new();
        for by in &spec.order_by {
            self.ordered(by, &mut order)?;
        }
        let is_by_clock = matches!(order.as_slice(), [(by, _)] if is_clock(by));
        let mut values = Vec::new();
        if !is_star(call) {
            for argument in arguments(call)? {
                values.push(self.bind(argument)?);
            }
        }
        let (function, values, data_type) = match name {
            "ROW_NUMBER" => (OverFunction::Number, Vec::new(), DataType::Int64),
            "RANK" => (OverFunction::Rank, Vec::new(), DataType::Int64),
            "DENSE_RANK" => (OverFunction::DenseRank, Vec::new(), DataType::Int64),
            "LAG" | "LEAD" => shift(name, values).map_err(|message| Refusal::new(span, message))?,
            _ if aggregate::is_aggregate(name) => {
                let filter = call.filter.as_ref().map(|filter| self.condition(filter)).transpose()?;
                let wanted = Wanted::new(name, values, false, None).map_err(|message| Refusal::new(span, message))?;
                let argument = filtered(wanted.argument, filter);
                let frame = frame(&spec, !order.is_empty(), is_by_clock, span)?;
                let function = OverFunction::Aggregate(wanted.function, frame);
                (function, argument.into_iter().collect(), wanted.data_type)
            }
            _ => {
                let message =
                    format!("OVER goes with aggregates, ROW_NUMBER, RANK, DENSE_RANK, LAG and LEAD, not with {name}");
                return Err(Refusal::new(span, message));
            }
        };
        let needs_order = !matches!(function, OverFunction::Aggregate(..));
        if needs_order && order.is_empty() {
            let message = format!("{name} needs an order: OVER (PARTITION BY ... ORDER BY ...)");
            return Err(Refusal::new(span, message));
        }
        Ok(WantedOver {
            partition,
            order,
            function,
            arguments: values,
            data_type,
            span,
        })
    }
}

/// The window that stands in OVER, or has the name that does.
pub(super) fn spec_of(over: &WindowType, named: &[NamedWindowDefinition], span: Span) -> Result<WindowSpec, Refusal> {
    let find = |name: &sqlparser::ast::Ident| {
        let known = named
            .iter()
            .find(|known| known.0.value.eq_ignore_ascii_case(&name.value));
        match known.map(|known| &known.1) {
            Some(NamedWindowExpr::WindowSpec(spec)) => Ok(spec.clone()),
            _ => {
                let message = format!("there is no window {name}: WINDOW {name} AS (PARTITION BY ... ORDER BY ...)");
                Err(Refusal::new(name.span, message).or_at(span))
            }
        }
    };
    let mut spec = match over {
        WindowType::NamedWindow(name) => find(name)?,
        WindowType::WindowSpec(spec) => match &spec.window_name {
            None => spec.clone(),
            Some(name) => {
                let mut whole = find(name)?;
                whole.partition_by.extend(spec.partition_by.iter().cloned());
                whole.order_by.extend(spec.order_by.iter().cloned());
                whole.window_frame = spec.window_frame.clone().or(whole.window_frame);
                whole
            }
        },
    };
    if let Ok(keys) = find(&sqlparser::ast::Ident::new(KEY_WINDOW)) {
        spec.partition_by.extend(keys.partition_by);
    }
    Ok(spec)
}

fn is_clock(expr: &Expr) -> bool {
    matches!(expr.as_call(), Some((Function::Now, _)))
}

type Shift = (OverFunction, Vec<Expr>, DataType);

/// `LAG(value [, rows [, default]])`
fn shift(name: &str, values: Vec<Expr>) -> Result<Shift, String> {
    let usage =
        || format!("{name} takes a value, and perhaps how many rows away it is, and what stands where there is none");
    let mut values = values.into_iter();
    let value = values.next().ok_or_else(usage)?;
    let rows = match values.next().as_ref().map(Expr::as_literal) {
        None => 1,
        Some(Some(Value::Int(rows))) if (0..=10_000).contains(rows) => i64::from(*rows),
        Some(_) => return Err(format!("{name} looks at most 10000 rows away, the same for all rows")),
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
    Ok((OverFunction::Shift(rows), arguments, data_type))
}

/// An argument that is NULL where a condition is not TRUE.
fn filtered(argument: Option<Expr>, filter: Option<Expr>) -> Option<Expr> {
    let Some(filter) = filter else { return argument };
    let argument = argument.unwrap_or_else(|| Expr::literal(Value::Int(1)));
    Expr::case(vec![(filter, argument)], None).ok()
}

fn frame(spec: &WindowSpec, is_ordered: bool, is_by_clock: bool, span: Span) -> Result<Frame, Refusal> {
    let refuse = || {
        let message = "rows are counted up to the present one: ROWS BETWEEN 9 PRECEDING AND CURRENT ROW, or RANGE BETWEEN \
                       INTERVAL '1' HOUR PRECEDING AND CURRENT ROW";
        Refusal::new(span, message)
    };
    let Some(frame) = &spec.window_frame else {
        return Ok(match is_ordered {
            true => Frame::Before { peers: !is_by_clock },
            false => Frame::All,
        });
    };
    let to_all = matches!(frame.end_bound, Some(WindowFrameBound::Following(None)));
    let from_all = matches!(frame.start_bound, WindowFrameBound::Preceding(None));
    if to_all && from_all {
        return Ok(Frame::All);
    }
    if !matches!(frame.end_bound, None | Some(WindowFrameBound::CurrentRow)) {
        return Err(refuse());
    }
    let by_rows = frame.units == WindowFrameUnits::Rows;
    match (&frame.start_bound, frame.units) {
        (WindowFrameBound::Preceding(None), WindowFrameUnits::Rows | WindowFrameUnits::Range) => {
            Ok(Frame::Before { peers: !by_rows })
        }
        (WindowFrameBound::CurrentRow, WindowFrameUnits::Rows) => Ok(Frame::Rows(0)),
        (WindowFrameBound::Preceding(Some(rows)), WindowFrameUnits::Rows) => {
            let rows = Binder::new(&[]).bind(rows)?;
            match rows.as_literal() {
                Some(Value::Int(rows @ 0..=100_000)) => Ok(Frame::Rows(*rows as usize)),
                _ => Err(refuse()),
            }
        }
        (WindowFrameBound::Preceding(Some(length)), WindowFrameUnits::Range) => match &**length {
            Ast::Interval(interval) => match length_of(interval)? {
                Length::Ms(ms) if ms >= 0 => Ok(Frame::Span { ms, time: LATER }),
                _ => Err(refuse()),
            },
            _ => Err(refuse()),
        },
        _ => Err(refuse()),
    }
}

impl Planner {
    /// Computes the functions with OVER that the columns of a relation look at.
    pub(super) fn overs_of(
        &mut self,
        relation: &mut Relation,
        mut wanted: Vec<WantedOver>,
        scope: &str,
    ) -> Result<(), Refusal> {
        if let Windows::Pending(_) = relation.windows {
            let exprs = wanted.iter_mut().flat_map(WantedOver::exprs);
            let mut moved: Vec<Expr> = exprs.map(|expr| expr.clone()).collect();
            super::from::along(relation, &mut moved, |relation| self.put_in_windows(relation, scope))?;
            let exprs = wanted.iter_mut().flat_map(WantedOver::exprs);
            exprs.zip(moved).for_each(|(expr, moved)| *expr = moved);
        }
        let made = self.overs(relation, &wanted, scope)?;
        relation.replace(|expr| made.get(expr.as_column()?.checked_sub(OVERS)?).cloned());
        Ok(())
    }

    /// Numbers the rows of a relation that were to be numbered.
    pub(super) fn numbered(&mut self, relation: &mut Relation, scope: &str) -> Result<(), Refusal> {
        let Some(ranking) = relation.ranking.take() else {
            return Ok(());
        };
        let span = ranking.span;
        relation.replace(|expr| {
            let is_number = expr.as_column() == Some(NUMBER);
            is_number.then(|| Expr::column_of(OVERS, "row_number", DataType::Int64, false))
        });
        self.overs_of(relation, vec![WantedOver::number(ranking)], scope)?;
        let waits = matches!(&self.nodes[relation.node].kind, Kind::Over { due: Due::End, .. });
        if waits && !self.has_end(relation.node) {
            let message =
                "ROW_NUMBER needs a bound: the query around it says how many rows it wants, like WHERE n <= 10";
            return Err(Refusal::new(span, message));
        }
        Ok(())
    }

    /// Whether the input of a node has an end.
    pub(super) fn has_end(&self, node: usize) -> bool {
        match &self.nodes[node].kind {
            Kind::Source(spec) => crate::connect::has_end(&spec.options),
            _ => self.nodes[node].inputs.iter().all(|input| self.has_end(*input)),
        }
    }

    /// Computes functions with OVER. Afterwards they are columns of the relation's node: which, is told for each.
    pub(super) fn overs(
        &mut self,
        relation: &mut Relation,
        wanted: &[WantedOver],
        scope: &str,
    ) -> Result<Vec<Expr>, Refusal> {
        let mut found: Vec<Option<usize>> = vec![None; wanted.len()];
        // What waits for later rows has a step of its own, behind the others: it leaves no event time.
        let waits = |place: &usize| matches!(wanted[*place].function, OverFunction::Shift(..0));
        let open = |found: &[Option<usize>]| {
            let open = || (0..wanted.len()).filter(|place| found[*place].is_none());
            open().find(|place| !waits(place)).or_else(|| open().next())
        };
        while let Some(first) = open(&found) {
            let alike = |place: &usize| {
                let (one, other) = (&wanted[first], &wanted[*place]);
                other.partition == one.partition && other.order == one.order && waits(place) == waits(&first)
            };
            let together: Vec<usize> = (0..wanted.len()).filter(alike).collect();
            let columns = self.over_step(relation, wanted, &together, scope)?;
            for (place, column) in together.into_iter().zip(columns) {
                found[place] = Some(column);
            }
        }
        let schema = self.schema(relation.node);
        Ok(found
            .into_iter()
            .flatten()
            .map(|column| Expr::column(&schema, column))
            .collect())
    }

    /// Adds the step for functions with the same partition and order. Returns their columns.
    fn over_step(
        &mut self,
        relation: &mut Relation,
        wanted: &[WantedOver],
        together: &[usize],
        scope: &str,
    ) -> Result<Vec<usize>, Refusal> {
        let first = &wanted[together[0]];
        let mut exprs = first.partition.clone();
        exprs.extend(first.order.iter().map(|(by, _)| by.clone()).filter(|by| !is_clock(by)));
        exprs.extend(
            together
                .iter()
                .flat_map(|place| wanted[*place].arguments.iter().cloned()),
        );
        let (node, places) = self
            .as_columns(relation.node, &exprs, scope)
            .map_err(|refusal| refusal.or_at(first.span))?;
        let (partition, rest) = places.split_at(first.partition.len());
        let by_clock = first.order.iter().any(|(by, _)| is_clock(by));
        let (order, rest) = rest.split_at(if by_clock { 0 } else { first.order.len() });
        let order: Vec<_> = order
            .iter()
            .copied()
            .zip(first.order.iter().map(|(_, by)| *by))
            .collect();
        let event_time = self.nodes[node].event_time;
        let window = match &relation.windows {
            Windows::Columns(bounds) if partition.contains(&bounds.end) => Some(bounds.end),
            _ => None,
        };
        let due = match (window, order.first()) {
            _ if by_clock => Due::Arrival,
            (Some(end), _) => Due::Window(end),
            (None, Some((column, Descending(false)))) if event_time == Some(*column) => Due::Time(*column),
            _ => Due::End,
        };
        let schema = self.schema(node);
        let mut fields: Vec<Arc<Field>> = schema.fields().iter().cloned().collect();
        let (mut calls, mut rest) = (Vec::new(), rest.iter().copied());
        for place in together {
            let wanted = &wanted[*place];
            let mut function = wanted.function;
            if let OverFunction::Aggregate(_, Frame::Span { time, .. }) = &mut function {
                match order.first() {
                    Some((column, Descending(false))) if *schema.field(*column).data_type() == EVENT_TIME => {
                        *time = *column;
                    }
                    _ => {
                        let message = "RANGE with an INTERVAL goes with ORDER BY a TIMESTAMP";
                        return Err(Refusal::new(wanted.span, message));
                    }
                }
                if due == Due::Arrival {
                    return Err(Refusal::new(
                        wanted.span,
                        "by the wall clock there are ROWS, and no RANGE",
                    ));
                }
            }
            let mut arguments = (0..wanted.arguments.len()).filter_map(|_| rest.next());
            calls.push(OverCall {
                function,
                argument: arguments.next(),
                default: arguments.next(),
                data_type: wanted.data_type.clone(),
            });
            let name = function.name().to_lowercase();
            let is_count = matches!(function, OverFunction::Aggregate(crate::plan::Function::Count, _));
            let never_null = is_count || wanted.arguments.is_empty();
            fields.push(Arc::new(Field::new(name, wanted.data_type.clone(), !never_null)));
        }
        let waits = calls
            .iter()
            .any(|call| matches!(call.function, OverFunction::Shift(..0)));
        let event_time = match due {
            Due::Time(_) if !waits => event_time,
            Due::Window(end) => Some(end),
            _ => None,
        };
        let kind = Kind::Over {
            partition: partition.to_vec(),
            order,
            due,
            calls,
        };
        let begin = schema.fields().len();
        relation.node = self.push(
            &format!("{scope}.over"),
            vec![node],
            Arc::new(Schema::new(fields)),
            event_time,
            kind,
        )?;
        relation.table.clear();
        if !matches!(due, Due::Window(_)) {
            relation.windows = Windows::None;
        }
        Ok((begin..begin + together.len()).collect())
    }
}

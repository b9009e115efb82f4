//! Variable-length windows: CUMULATE, and calendar windows in a time zone.

use sqlparser::ast::{Expr as Ast, FunctionArg, Spanned, Value as SqlValue};
use sqlparser::tokenizer::Span;

use super::builder::Planner;
use super::error::{AtPosition, PlanError};
use super::literal::interval_length;
use super::relation::{Bounds, Relation, WindowShape, Windows, append_fields};
use super::window::{STEPS_MAX, WindowArguments, time_column};
use crate::batch::{EVENT_TIME, Field};
use crate::calendar::Length;
use crate::expr::{Expr, Unit, Zone};
use crate::plan::Kind;

const CUMULATE_USAGE: &str =
    "expected CUMULATE(table, ts, step, size), as in CUMULATE(bid, ts, INTERVAL '1' HOUR, INTERVAL '1' DAY)";
const CALENDAR_USAGE: &str = "a calendar window must be one HOUR, DAY, WEEK, MONTH, QUARTER or YEAR long, as in TUMBLE(table, ts, INTERVAL \
 '1' DAY, zone => 'Europe/Vienna')";

impl Planner {
    /// Adds the nodes that assign rows to variable-length windows. Returns false, and adds nothing, if the call of the
    /// window function `name` defines fixed-length or session windows. `arguments` excludes the table argument.
    pub(super) fn variable_length_windows(
        &mut self,
        name: &str,
        arguments: &[FunctionArg],
        relation: &mut Relation,
        span: Span,
        scope: &str,
    ) -> Result<bool, PlanError> {
        let mut args = WindowArguments::new(name, arguments, span)?;
        if name == "CUMULATE" {
            let time = self.time_argument(&mut args, relation, CUMULATE_USAGE)?;
            let (step_ms, size_ms) = match (args.next("step"), args.next("size")) {
                (Some(step), Some(size)) => (args.interval_ms(step)?, args.interval_ms(size)?),
                _ => return Err(PlanError::new(span, CUMULATE_USAGE)),
            };
            args.finish(CUMULATE_USAGE)?;
            if step_ms == 0 || size_ms % step_ms != 0 || size_ms / step_ms > STEPS_MAX {
                return plan_err!(
                    span,
                    "the size of a CUMULATE window must be a multiple of its step, and at most {STEPS_MAX} steps"
                );
            }
            let (start, ends) = time.cumulate_windows(size_ms, step_ms);
            let (node, indices) = self.materialize(relation.node, &[start, ends], scope)?;
            let schema = append_fields(&self.schema(node), [Field::new("window_end", EVENT_TIME, true)]);
            let end = schema.fields().len() - 1;
            let kind = Kind::Unnest {
                column: indices[1],
                kept: (0..end).collect(),
                outer: false,
                number: false,
            };
            relation.node = self.push_unary(&format!("{scope}.windows"), node, schema, kind)?;
            relation.windows = bounds(indices[0], end);
            return Ok(true);
        }
        let Some(unit) = calendar_unit(&args)? else {
            return Ok(false);
        };
        let zone = match args.by_name("zone") {
            None => "UTC",
            Some(Ast::Value(value)) if let SqlValue::SingleQuotedString(name) = &value.value => name,
            Some(other) => return Err(PlanError::new(other.span(), CALENDAR_USAGE)),
        };
        let zone = Zone::new(zone).at(span)?;
        let time = self.time_argument(&mut args, relation, CALENDAR_USAGE)?;
        args.next("size");
        args.finish(CALENDAR_USAGE)?;
        let window_bounds = time.clone().calendar_window(unit, zone).at(span)?;
        let has_time = time.is_null().logical_not().at(span)?;
        relation.node = self.filter(relation.node, vec![has_time], scope)?;
        let (node, indices) = self.materialize(relation.node, &window_bounds, scope)?;
        relation.node = node;
        relation.windows = bounds(indices[0], indices[1]);
        Ok(true)
    }

    fn time_argument(
        &self,
        args: &mut WindowArguments<'_>,
        relation: &Relation,
        usage: &str,
    ) -> Result<Expr, PlanError> {
        let ast = args.next("time").ok_or_else(|| PlanError::new(args.span, usage))?;
        let node = &self.nodes[relation.node];
        let is_window_end = node.event_time.is_some() && self.window_ends.contains(&relation.node);
        let Some(column) = time_column(ast, &relation.columns, node, is_window_end)? else {
            return plan_err!(
                ast.span(),
                "CUMULATE and calendar windows do not support processing time"
            );
        };
        let time = Expr::column(&node.schema, column).cast_to(&EVENT_TIME);
        Ok(match is_window_end {
            // The input rows are results of an upstream window, and their event time is its exclusive end. Subtract one
            // millisecond, so that they do not fall into the next window.
            true => super::relation::last_millisecond(time),
            false => time,
        })
    }
}

/// Describes window bounds that are in the columns `start` and `end`.
fn bounds(start: usize, end: usize) -> Windows {
    Windows::Columns(Bounds {
        start: Some(start),
        end,
        shape: WindowShape::Irregular,
    })
}

/// Returns the unit of a calendar window: one that has a time zone or a length in months.
fn calendar_unit(args: &WindowArguments<'_>) -> Result<Option<Unit>, PlanError> {
    let has_zone = args.has("zone");
    let size = args.peek_second("size");
    let Some(Ast::Interval(interval)) = size else {
        return match has_zone {
            true => Err(PlanError::new(args.span, CALENDAR_USAGE)),
            false => Ok(None),
        };
    };
    let unit = match interval_length(interval)? {
        _ if args.name != "TUMBLE" && has_zone => None,
        Length::Months(1) => Some(Unit::Month),
        Length::Months(3) => Some(Unit::Quarter),
        Length::Months(12) => Some(Unit::Year),
        Length::Ms(3_600_000) if has_zone => Some(Unit::Hour),
        Length::Ms(86_400_000) if has_zone => Some(Unit::Day),
        Length::Ms(604_800_000) if has_zone => Some(Unit::Week),
        _ => None,
    };
    match unit {
        None if has_zone => Err(PlanError::new(args.span, CALENDAR_USAGE)),
        Some(_) if args.name != "TUMBLE" => Ok(None),
        unit => Ok(unit),
    }
}

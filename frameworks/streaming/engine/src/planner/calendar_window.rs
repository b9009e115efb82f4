//! Variable-length windows: CUMULATE, and calendar windows in a time zone.

use std::sync::Arc;

use sqlparser::ast::{Expr as Ast, FunctionArg, Spanned, Value as SqlValue};
use sqlparser::tokenizer::Span;

use super::builder::Planner;
use super::error::PlanError;
use super::literal::{Length, length_of};
use super::relation::{Bounds, Relation, Shape, Windows};
use super::window::{STEPS_MAX, WindowArguments, time_column};
use crate::batch::{EVENT_TIME, Field, Schema};
use crate::expr::{CallError, Expr, Unit, Value, Zone};
use crate::plan::Kind;

const CUMULATE: &str =
    "expected CUMULATE(table, ts, step, size), as in CUMULATE(bid, ts, INTERVAL '1' HOUR, INTERVAL '1' DAY)";
const CALENDAR: &str = "a calendar window must be one HOUR, DAY, WEEK, MONTH, QUARTER or YEAR long, as in TUMBLE(table, ts, INTERVAL \
 '1' DAY, zone => 'Europe/Vienna')";

impl Planner {
    /// Assigns variable-length windows. Returns false if the call asks for another kind. `arguments` follow the table
    /// argument.
    pub(super) fn variable_length_windows(
        &mut self,
        name: &str,
        arguments: &[FunctionArg],
        relation: &mut Relation,
        span: Span,
        scope: &str,
    ) -> Result<bool, PlanError> {
        let mut given = WindowArguments::new(name, arguments, span)?;
        if name == "CUMULATE" {
            let time = self.time_of(&mut given, relation, CUMULATE)?;
            let (step_ms, size_ms) = match (given.next("step"), given.next("size")) {
                (Some(step), Some(size)) => (given.span_ms(step)?, given.span_ms(size)?),
                _ => return Err(PlanError::new(span, CUMULATE)),
            };
            given.finish(CUMULATE)?;
            if step_ms == 0 || size_ms % step_ms != 0 || size_ms / step_ms > STEPS_MAX {
                let message = format!(
                    "the size of a CUMULATE window must be a multiple of its step, and at most {STEPS_MAX} steps"
                );
                return Err(PlanError::new(span, message));
            }
            let (start, ends) = time.cumulate_windows(size_ms, step_ms);
            let (node, places) = self.as_columns(relation.node, &[start, ends], scope)?;
            let mut fields: Vec<_> = self.schema(node).fields().iter().cloned().collect();
            fields.push(Arc::new(Field::new("window_end", EVENT_TIME, true)));
            let (end, schema, event_time) = (
                fields.len() - 1,
                Arc::new(Schema::new(fields)),
                self.nodes[node].event_time,
            );
            let kind = Kind::Unnest {
                column: places[1],
                kept: (0..end).collect(),
                outer: false,
                number: false,
            };
            relation.node = self.push(&format!("{scope}.windows"), vec![node], schema, event_time, kind)?;
            relation.windows = bounds(places[0], end);
            return Ok(true);
        }
        let Some(unit) = calendar_unit(&given)? else {
            return Ok(false);
        };
        let zone = match given.by_name("zone") {
            None => Ok("UTC".to_owned()),
            Some(Ast::Value(value)) => match &value.value {
                SqlValue::SingleQuotedString(name) => Ok(name.clone()),
                _ => Err(PlanError::new(value.span, CALENDAR)),
            },
            Some(other) => Err(PlanError::new(other.span(), CALENDAR)),
        };
        let zone = Zone::new(&zone?).map_err(|message| PlanError::new(span, message))?;
        let time = self.time_of(&mut given, relation, CALENDAR)?;
        given.next("size");
        given.finish(CALENDAR)?;
        let made = window(&time, unit, &zone).map_err(|error| PlanError::new(span, error.message))?;
        let there = time
            .is_null()
            .opposite()
            .map_err(|error| PlanError::new(span, error.message))?;
        relation.node = self.filter(relation.node, vec![there], scope)?;
        let (node, places) = self.as_columns(relation.node, &made, scope)?;
        relation.node = node;
        relation.windows = bounds(places[0], places[1]);
        Ok(true)
    }

    fn time_of(&self, given: &mut WindowArguments<'_>, relation: &Relation, usage: &str) -> Result<Expr, PlanError> {
        let ast = given.next("time").ok_or_else(|| PlanError::new(given.span, usage))?;
        let node = &self.nodes[relation.node];
        let ends = node.event_time.is_some() && self.window_ends.contains(&relation.node);
        let Some(column) = time_column(ast, &relation.columns, node, ends)? else {
            return Err(PlanError::new(
                ast.span(),
                "CUMULATE and calendar windows do not support processing time",
            ));
        };
        let time = Expr::column(&node.schema, column);
        Ok(match ends {
            // The result of a window belongs to its last millisecond, because the window's end lies in the next window.
            true => super::relation::last_millisecond(time),
            false => time,
        })
    }
}

/// Describes windows whose bounds are in columns, and whose ends are not aligned.
fn bounds(start: usize, end: usize) -> Windows {
    Windows::Columns(Bounds {
        start: Some(start),
        end,
        shape: Shape::Session,
    })
}

/// Returns the unit of a calendar window: one that has a time zone or a length in months.
fn calendar_unit(given: &WindowArguments<'_>) -> Result<Option<Unit>, PlanError> {
    let has_zone = given.has("zone");
    let size = given.second("size");
    let Some(Ast::Interval(interval)) = size else {
        return match has_zone {
            true => Err(PlanError::new(given.span, CALENDAR)),
            false => Ok(None),
        };
    };
    let unit = match length_of(interval)? {
        _ if given.name != "TUMBLE" && has_zone => None,
        Length::Months(1) => Some(Unit::Month),
        Length::Months(3) => Some(Unit::Quarter),
        Length::Months(12) => Some(Unit::Year),
        Length::Ms(3_600_000) if has_zone => Some(Unit::Hour),
        Length::Ms(86_400_000) if has_zone => Some(Unit::Day),
        Length::Ms(604_800_000) if has_zone => Some(Unit::Week),
        _ => None,
    };
    match unit {
        None if has_zone => Err(PlanError::new(given.span, CALENDAR)),
        Some(_) if given.name != "TUMBLE" => Ok(None),
        unit => Ok(unit),
    }
}

/// Returns the start and the end of the window that contains `time`.
fn window(time: &Expr, unit: Unit, zone: &Zone) -> Result<[Expr; 2], CallError> {
    let clock = time.clone().in_zone(zone.clone())?.floored(unit)?;
    let next = clock.clone().plus(Expr::literal(Value::BigInt(1)), unit)?;
    Ok([clock.out_of_zone(zone.clone()), next.out_of_zone(zone.clone())])
}

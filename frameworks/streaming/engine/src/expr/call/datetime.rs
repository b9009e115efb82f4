//! Type checking of date and time functions.

use super::signature::ArgumentType;
use super::{CallError, constant_integer, constant_text, time_of_day};
use crate::batch::{DataType, EVENT_TIME, TIME};
use crate::calendar::TimePattern;
use crate::expr::function::{Function, Part, Unit};
use crate::expr::value::{INTERVAL, Value};
use crate::expr::zone::Zone;
use crate::expr::{Expr, compat};

/// Binds a date or time function. The number of arguments is already checked.
pub(super) fn call(name: &str, mut given: impl Iterator<Item = Expr>) -> Result<Expr, CallError> {
    let mut next = || given.next().unwrap_or_else(|| Expr::literal(Value::Null));
    match name {
        "DATE_PART" => {
            let part = constant_text(&next(), 0, "the date part")?;
            let known = Part::ALL.iter().find(|(known, _)| part.eq_ignore_ascii_case(known));
            let known = known.ok_or_else(|| {
                let names = Part::ALL.map(|(name, _)| name).join(", ");
                CallError::at(0, format!("unknown date part '{part}'; supported parts: {names}"))
            })?;
            next().part(known.1)
        }
        "DATE_TRUNC" => {
            let unit = constant_unit(&next(), name)?;
            let moment = next();
            match given.next() {
                None => moment.floored(unit),
                Some(zone) => moment.local_time(&zone, 2)?.floored(unit)?.utc_time(&zone, 2),
            }
        }
        "CONVERT_TZ" => {
            let moment = next();
            let is_text = moment.data_type == DataType::Utf8;
            let moment = moment.cast(&EVENT_TIME)?;
            let made = moment.utc_time(&next(), 1)?.local_time(&next(), 2)?;
            match is_text {
                true => formatted(made, "yyyy-MM-dd HH:mm:ss"),
                false => Ok(made),
            }
        }
        "CURRENT_DATE" => Ok(Expr::call("NOW", Vec::new())?.cast_to(&DataType::Date32)),
        "CURRENT_TIME" | "LOCALTIME" => Ok(Expr::call("NOW", Vec::new())?.cast_to(&TIME)),
        "DATEDIFF" => {
            let day = |expr: Expr| expr.cast(&DataType::Date32);
            Expr::arithmetic(Function::Subtract, day(next())?, day(next())?)
        }
        "DAYOFWEEK" => {
            // Sunday is 1 here.
            let day = next().part(Part::DayOfWeek)?;
            Expr::arithmetic(Function::Add, day, Expr::literal(Value::BigInt(1)))
        }
        "FROM_UNIXTIME" => {
            let seconds = ArgumentType::Integer.take(next(), 0, name)?;
            let ms = Expr::arithmetic(Function::Multiply, seconds, Expr::literal(Value::BigInt(1_000)))?;
            let pattern = match given.next() {
                Some(pattern) => constant_text(&pattern, 1, "the pattern")?,
                None => "yyyy-MM-dd HH:mm:ss".to_owned(),
            };
            formatted(ms.cast_to(&EVENT_TIME), &pattern)
        }
        "UNIX_TIMESTAMP" => {
            let moment = match (given.next(), given.next()) {
                (None, _) => Expr::call("NOW", Vec::new())?,
                (Some(text), None) => text.cast(&EVENT_TIME)?,
                (Some(text), Some(pattern)) => Expr::call("TO_TIMESTAMP", vec![text, pattern])?,
            };
            moment.part(Part::Epoch)
        }
        "TO_DATE" => {
            let text = next();
            match given.next() {
                None => text.cast(&DataType::Date32),
                Some(pattern) => Ok(Expr::call("TO_TIMESTAMP", vec![text, pattern])?.cast_to(&DataType::Date32)),
            }
        }
        "TIMESTAMPADD" => {
            let unit = constant_unit(&next(), name)?;
            let count = ArgumentType::Integer.take(next(), 1, name)?;
            let moment = ArgumentType::Time.take(next(), 2, name)?;
            moment.plus(count, unit)
        }
        "TIMESTAMPDIFF" => {
            let unit = constant_unit(&next(), name)?;
            let (from, to) = (
                ArgumentType::Time.take(next(), 1, name)?,
                ArgumentType::Time.take(next(), 2, name)?,
            );
            Ok(Expr::typed(
                Function::Between(unit),
                vec![from, to],
                DataType::Int64,
                true,
            ))
        }
        "DATE_FORMAT" => {
            let moment = ArgumentType::Time.take(next(), 0, name)?;
            let pattern = time_pattern(&next())?;
            Ok(Expr::typed(
                Function::Format(pattern),
                vec![moment],
                DataType::Utf8,
                true,
            ))
        }
        "TO_TIMESTAMP" => {
            let text = ArgumentType::Text.take(next(), 0, name)?;
            let Some(pattern) = given.next() else {
                return text.cast(&EVENT_TIME);
            };
            let pattern = time_pattern(&pattern)?;
            pattern.check_reading().map_err(|message| CallError::at(1, message))?;
            Ok(Expr::typed(Function::Parse(pattern), vec![text], EVENT_TIME, true))
        }
        "TO_TIMESTAMP_LTZ" => {
            let number = ArgumentType::Integer.take(next(), 0, name)?;
            let places = given
                .next()
                .map_or(Ok(3), |places| constant_integer(&places, 1, "the precision"))?;
            let factor = match places {
                0 => 1_000,
                3 => 1,
                _ => {
                    return Err(CallError::at(
                        1,
                        "the precision must be 0 for seconds, or 3 for milliseconds",
                    ));
                }
            };
            let ms = Expr::arithmetic(Function::Multiply, number, Expr::literal(Value::BigInt(factor)))?;
            Ok(ms.cast_to(&EVENT_TIME))
        }
        _ => unreachable!("`special` dispatches only these names"),
    }
}

impl Expr {
    pub(crate) fn in_zone(self, zone: Zone) -> Result<Expr, CallError> {
        let moment = ArgumentType::Time.take(self, 0, "AT TIME ZONE")?;
        if zone.is_utc() {
            return Ok(moment);
        }
        Ok(Expr::typed(Function::Clock(zone), vec![moment], EVENT_TIME, true))
    }

    pub(crate) fn out_of_zone(self, zone: Zone) -> Expr {
        if zone.is_utc() {
            return self;
        }
        Expr::typed(Function::Moment(zone), vec![self], EVENT_TIME, true)
    }

    pub(crate) fn floored(self, unit: Unit) -> Result<Expr, CallError> {
        if self.data_type == TIME {
            return time_of_day::truncated(self, unit);
        }
        let moment = ArgumentType::Time.take(self, 1, "DATE_TRUNC")?;
        Ok(Expr::typed(Function::Floored(unit), vec![moment], EVENT_TIME, true))
    }

    /// Converts a TIMESTAMP literal at midnight to a DATE. Only planner version 1 needs this, because its DATE literals
    /// are TIMESTAMPs.
    pub(crate) fn day(self) -> Expr {
        match self.as_literal() {
            Some(Value::Timestamp(ms)) if ms % 86_400_000 == 0 && compat::is_version_1() => {
                self.cast_to(&DataType::Date32)
            }
            _ => self,
        }
    }

    pub(crate) fn part(self, part: Part) -> Result<Expr, CallError> {
        if self.data_type == TIME {
            return time_of_day::part(self, part);
        }
        let moment = ArgumentType::Time.take(self, 0, "EXTRACT")?;
        Ok(Expr::typed(Function::Part(part), vec![moment], DataType::Int64, true))
    }

    pub(crate) fn plus(self, count: Expr, unit: Unit) -> Result<Expr, CallError> {
        let times = |length: i64| Expr::arithmetic(Function::Multiply, count, Expr::literal(Value::BigInt(length)));
        match unit.length() {
            Ok(ms) => {
                let span = Expr::typed(Function::Cast, vec![times(ms)?], INTERVAL, true);
                Expr::arithmetic(Function::Add, self, span)
            }
            Err(months) => {
                let is_date = self.data_type == DataType::Date32;
                let moment = ArgumentType::Time.take(self, 0, "+ INTERVAL")?;
                let months = times(months)?.cast_to(&DataType::Int64);
                let made = Expr::typed(Function::AddMonths, vec![moment, months], EVENT_TIME, true);
                Ok(if is_date { made.cast_to(&DataType::Date32) } else { made })
            }
        }
    }
}

pub(crate) fn unit(name: &str) -> Option<Unit> {
    let name = name.to_ascii_uppercase();
    let name = name.strip_suffix('S').unwrap_or(&name);
    Unit::ALL
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, unit)| *unit)
}

pub(crate) fn unit_names() -> String {
    Unit::ALL.map(|(name, _)| name).join(", ")
}

fn constant_unit(expr: &Expr, name: &str) -> Result<Unit, CallError> {
    let text = constant_text(expr, 0, &format!("the unit of {name}"))?;
    unit(&text).ok_or_else(|| {
        CallError::at(
            0,
            format!("unknown time unit '{text}'; supported units: {}", unit_names()),
        )
    })
}

fn formatted(moment: Expr, pattern: &str) -> Result<Expr, CallError> {
    let pattern = Expr::literal(Value::Text(pattern.to_owned()));
    Expr::call("DATE_FORMAT", vec![moment, pattern])
}

fn time_pattern(expr: &Expr) -> Result<TimePattern, CallError> {
    let pattern = constant_text(expr, 1, "the pattern")?;
    TimePattern::new(&pattern).map_err(|message| CallError::at(1, message))
}

//! Type checking of date and time functions.

use super::signature::ArgumentType;
use super::{CallError, constant_integer, constant_text, time_of_day};
use crate::batch::{DataType, EVENT_TIME, TIME, TIMESTAMP_MICROS};
use crate::calendar::{DAY, Length, TimePattern};
use crate::expr::function::{Function, Part, Unit};
use crate::expr::value::{INTERVAL, Value};
use crate::expr::zone::Zone;
use crate::expr::{Expr, compat};

/// Binds a date or time function. The number of arguments is already checked.
pub(super) fn call(name: &str, mut args: impl Iterator<Item = Expr>) -> Result<Expr, CallError> {
    let mut next = || args.next().unwrap_or_else(|| Expr::literal(Value::Null));
    match name {
        "DATE_PART" => {
            let part = constant_text(&next(), 0, "the date part")?;
            let entry = Part::ALL.iter().find(|(entry, _)| part.eq_ignore_ascii_case(entry));
            let entry = entry.ok_or_else(|| {
                let names = Part::ALL.map(|(name, _)| name).join(", ");
                CallError::at(0, format!("unknown date part '{part}'; supported parts: {names}"))
            })?;
            next().part(entry.1)
        }
        "DATE_TRUNC" => {
            let unit = constant_unit(&next(), name)?;
            let timestamp = next();
            match args.next() {
                None => timestamp.truncate_to(unit),
                Some(zone) => timestamp.truncate_in_zone(unit, &zone),
            }
        }
        "CONVERT_TZ" => {
            let timestamp = next();
            let is_text = timestamp.data_type == DataType::Utf8;
            let timestamp = match timestamp.data_type {
                TIMESTAMP_MICROS => timestamp,
                _ => timestamp.cast(&EVENT_TIME)?,
            };
            let result = timestamp.utc_time(&next(), 1)?.local_time(&next(), 2)?;
            match is_text {
                true => formatted(result, "yyyy-MM-dd HH:mm:ss"),
                false => Ok(result),
            }
        }
        "CURRENT_DATE" => Ok(Expr::call("NOW", Vec::new())?.cast_to(&DataType::Date32)),
        "CURRENT_TIME" | "LOCALTIME" => Ok(Expr::call("NOW", Vec::new())?.cast_to(&TIME)),
        "DATEDIFF" => {
            let day = |expr: Expr| expr.cast(&DataType::Date32);
            Expr::arithmetic(Function::Subtract, day(next())?, day(next())?)
        }
        "DAYOFWEEK" => {
            // DAYOFWEEK counts from Sunday as 1, while `Part::DayOfWeek` counts from Sunday as 0.
            let day = next().part(Part::DayOfWeek)?;
            Expr::arithmetic(Function::Add, day, Expr::literal(Value::BigInt(1)))
        }
        "FROM_UNIXTIME" => {
            let seconds = ArgumentType::Integer.coerce(next(), 0, name)?;
            let ms = Expr::arithmetic(Function::Multiply, seconds, Expr::literal(Value::BigInt(1_000)))?;
            let pattern = match args.next() {
                Some(pattern) => constant_text(&pattern, 1, "the pattern")?,
                None => "yyyy-MM-dd HH:mm:ss".to_owned(),
            };
            formatted(ms.cast_to(&EVENT_TIME), &pattern)
        }
        "UNIX_TIMESTAMP" => {
            let timestamp = match (args.next(), args.next()) {
                (None, _) => Expr::call("NOW", Vec::new())?,
                (Some(text), None) => text.cast(&EVENT_TIME)?,
                (Some(text), Some(pattern)) => Expr::call("TO_TIMESTAMP", vec![text, pattern])?,
            };
            timestamp.part(Part::Epoch)
        }
        "TO_DATE" => {
            let text = next();
            match args.next() {
                None => text.cast(&DataType::Date32),
                Some(pattern) => Ok(Expr::call("TO_TIMESTAMP", vec![text, pattern])?.cast_to(&DataType::Date32)),
            }
        }
        "TIMESTAMPADD" => {
            let unit = constant_unit(&next(), name)?;
            let count = ArgumentType::Integer.coerce(next(), 1, name)?;
            let timestamp = ArgumentType::Time.coerce(next(), 2, name)?;
            timestamp.plus(count, unit)
        }
        "TIMESTAMPDIFF" => {
            let unit = constant_unit(&next(), name)?;
            let from = ArgumentType::Time.coerce(next(), 1, name)?;
            let to = ArgumentType::Time.coerce(next(), 2, name)?;
            Ok(Function::Between(unit).apply(vec![from, to], DataType::Int64))
        }
        "DATE_FORMAT" => {
            let timestamp = ArgumentType::Time.coerce(next(), 0, name)?;
            let pattern = time_pattern(&next())?;
            Ok(Function::Format(pattern).apply(vec![timestamp], DataType::Utf8))
        }
        "TO_TIMESTAMP" => {
            let text = ArgumentType::Text.coerce(next(), 0, name)?;
            let Some(pattern) = args.next() else {
                return text.cast(&EVENT_TIME);
            };
            let pattern = time_pattern(&pattern)?;
            pattern.check_reading().map_err(|message| CallError::at(1, message))?;
            let has_micros = pattern.has_microseconds() && compat::MICROSECONDS.applies();
            let data_type = if has_micros { TIMESTAMP_MICROS } else { EVENT_TIME };
            Ok(Function::Parse(pattern).apply(vec![text], data_type))
        }
        "TO_TIMESTAMP_LTZ" => {
            let number = ArgumentType::Integer.coerce(next(), 0, name)?;
            let places = args
                .next()
                .map_or(Ok(3), |places| constant_integer(&places, 1, "the precision"))?;
            let factor = match places {
                0 => 1_000,
                3 => 1,
                _ => {
                    let message = "the precision of TO_TIMESTAMP_LTZ must be 0 for seconds, or 3 for milliseconds";
                    return Err(CallError::at(1, message));
                }
            };
            let ms = Expr::arithmetic(Function::Multiply, number, Expr::literal(Value::BigInt(factor)))?;
            Ok(ms.cast_to(&EVENT_TIME))
        }
        _ => unreachable!("`bind_special` dispatches only these names"),
    }
}

impl Expr {
    pub(super) fn into_local_time(self, zone: Zone) -> Result<Expr, CallError> {
        let timestamp = ArgumentType::Time.coerce(self, 0, "AT TIME ZONE")?;
        if zone.is_utc() {
            return Ok(timestamp);
        }
        let data_type = timestamp.data_type.clone();
        Ok(Function::Clock(zone).apply(vec![timestamp], data_type))
    }

    pub(super) fn into_utc(self, zone: Zone) -> Expr {
        if zone.is_utc() {
            return self;
        }
        let data_type = self.data_type.clone();
        Function::Moment(zone).apply(vec![self], data_type)
    }

    pub(crate) fn truncate_to(self, unit: Unit) -> Result<Expr, CallError> {
        if self.data_type == TIME {
            return time_of_day::truncated(self, unit);
        }
        let timestamp = ArgumentType::Time.coerce(self, 1, "DATE_TRUNC")?;
        Ok(Function::Floored(unit).apply(vec![timestamp], EVENT_TIME))
    }

    /// Converts a TIMESTAMP literal at midnight to a DATE. Only jobs of planner version 1 (see [`compat`]) need this,
    /// because their DATE literals are TIMESTAMPs.
    pub(crate) fn midnight_to_date(self) -> Expr {
        match self.as_literal() {
            Some(Value::Timestamp(ms)) if ms % 86_400_000 == 0 && !compat::DATE_LITERALS.applies() => {
                self.cast_to(&DataType::Date32)
            }
            _ => self,
        }
    }

    pub(crate) fn part(self, part: Part) -> Result<Expr, CallError> {
        if self.data_type == TIME {
            return time_of_day::part(self, part);
        }
        if self.data_type == INTERVAL {
            return interval_part(self, part);
        }
        let timestamp = ArgumentType::Time.coerce(self, 0, "EXTRACT")?;
        Ok(Function::Part(part).apply(vec![timestamp], DataType::Int64))
    }

    /// Adds `count` units to a timestamp, a date or a time.
    pub(crate) fn plus(self, count: Expr, unit: Unit) -> Result<Expr, CallError> {
        let scaled = |length: i64| Expr::arithmetic(Function::Multiply, count, Expr::literal(Value::BigInt(length)));
        match unit.length() {
            Length::Ms(ms) => {
                let interval = Function::Cast.apply(vec![scaled(ms)?], INTERVAL);
                Expr::arithmetic(Function::Add, self, interval)
            }
            Length::Months(months) => {
                let is_date = self.data_type == DataType::Date32;
                let timestamp = ArgumentType::Time.coerce(self, 0, "+ INTERVAL")?;
                let months = scaled(months)?.cast_to(&DataType::Int64);
                let data_type = timestamp.data_type.clone();
                let result = Function::AddMonths.apply(vec![timestamp, months], data_type.clone());
                Ok(result.cast_to(if is_date { &DataType::Date32 } else { &data_type }))
            }
        }
    }
}

/// `EXTRACT(part FROM interval)`. Every field has the sign of the interval.
fn interval_part(interval: Expr, part: Part) -> Result<Expr, CallError> {
    let (length_ms, modulus) = match part {
        Part::EpochMs => (1, None),
        Part::Epoch => (1_000, None),
        Part::Of(Unit::Day) => (DAY, None),
        Part::Of(Unit::Hour) => (3_600_000, Some(24)),
        Part::Of(Unit::Minute) => (60_000, Some(60)),
        Part::Of(Unit::Second) => (1_000, Some(60)),
        Part::Of(Unit::Millisecond) => (1, Some(1_000)),
        _ => {
            let message = "an INTERVAL only has the parts EPOCH, EPOCH_MS, DAY, HOUR, MINUTE, SECOND and MILLISECOND; \
                           for other units, use TIMESTAMPDIFF(MONTH, earlier, later)";
            return Err(CallError::at(0, message));
        }
    };
    let number = |number: i64| Expr::literal(Value::BigInt(number));
    let count = Expr::arithmetic(Function::Divide, interval.cast_to(&DataType::Int64), number(length_ms))?;
    match modulus {
        Some(modulus) => Expr::arithmetic(Function::Modulo, count, number(modulus)),
        None => Ok(count),
    }
}

pub(crate) fn unit(name: &str) -> Option<Unit> {
    let name = name.to_ascii_uppercase();
    let name = name.strip_suffix('S').unwrap_or(&name);
    Unit::ALL
        .iter()
        .find(|(entry, _)| *entry == name)
        .map(|(_, unit)| *unit)
}

pub(crate) fn unit_names() -> String {
    Unit::ALL.map(|(name, _)| name).join(", ")
}

fn constant_unit(expr: &Expr, name: &str) -> Result<Unit, CallError> {
    let text = constant_text(expr, 0, &format!("the unit of {name}"))?;
    let message = || format!("unknown time unit '{text}'; supported units: {}", unit_names());
    unit(&text).ok_or_else(|| CallError::at(0, message()))
}

fn formatted(timestamp: Expr, pattern: &str) -> Result<Expr, CallError> {
    let pattern = Expr::literal(Value::Text(pattern.to_owned()));
    Expr::call("DATE_FORMAT", vec![timestamp, pattern])
}

fn time_pattern(expr: &Expr) -> Result<TimePattern, CallError> {
    let pattern = constant_text(expr, 1, "the pattern")?;
    TimePattern::new(&pattern).map_err(|message| CallError::at(1, message))
}

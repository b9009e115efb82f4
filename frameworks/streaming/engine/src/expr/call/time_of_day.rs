//! Type checking of the operators and functions of the SQL type TIME. Most functions convert the TIME to a TIMESTAMP on
//! 1970-01-01, and reuse the TIMESTAMP function.

use crate::batch::{DataType, EVENT_TIME, TIME};
use crate::expr::function::{Function, Part, Unit};
use crate::expr::value::{INTERVAL, Value, type_name};
use crate::expr::{CallError, Expr};

/// Binds a function with a TIME argument. Returns `None` if there is none, or if the function has no special rule for
/// TIME.
pub(in crate::expr) fn call(name: &str, arguments: &[Expr]) -> Option<Result<Expr, CallError>> {
    if !arguments.iter().any(|argument| argument.data_type == TIME) {
        return None;
    }
    let unit = |name: &Expr| match name.as_literal() {
        Some(Value::Text(name)) => crate::expr::unit(name),
        _ => None,
    };
    match (name, arguments) {
        ("HOUR" | "MINUTE" | "SECOND" | "DATE_FORMAT", _) => {
            Some(Expr::call(name, arguments.iter().cloned().map(as_timestamp).collect()))
        }
        ("TIMESTAMPDIFF", [_, from, to]) if from.data_type == to.data_type => {
            Some(Expr::call(name, arguments.iter().cloned().map(as_timestamp).collect()))
        }
        ("TIMESTAMPADD", [name, count, time]) if crate::expr::types::is_integer(&count.data_type) => {
            Some(time.clone().plus(count.clone(), unit(name)?))
        }
        _ => None,
    }
}

fn as_timestamp(value: Expr) -> Expr {
    match value.data_type == TIME {
        true => value.cast_to(&EVENT_TIME),
        false => value,
    }
}

const UNSUPPORTED_UNIT: &str = "a TIME only supports the units HOUR, MINUTE, SECOND and MILLISECOND";

fn check_unit(unit: Unit, argument: usize) -> Result<(), CallError> {
    match unit {
        Unit::Millisecond | Unit::Second | Unit::Minute | Unit::Hour => Ok(()),
        _ => Err(CallError::at(argument, UNSUPPORTED_UNIT)),
    }
}

/// `EXTRACT(part FROM time)`.
pub(in crate::expr) fn part(time: Expr, part: Part) -> Result<Expr, CallError> {
    match part {
        Part::Of(unit) => check_unit(unit, 0)?,
        Part::Epoch | Part::EpochMs => {}
        Part::DayOfWeek | Part::IsoDayOfWeek | Part::DayOfYear => return Err(CallError::at(0, UNSUPPORTED_UNIT)),
    }
    as_timestamp(time).part(part)
}

/// `DATE_TRUNC(unit, time)`.
pub(in crate::expr) fn truncated(time: Expr, unit: Unit) -> Result<Expr, CallError> {
    check_unit(unit, 1)?;
    Ok(as_timestamp(time).truncate_to(unit)?.cast_to(&TIME))
}

/// `left + right` or `left - right`, where one of them is a TIME.
pub(in crate::expr) fn arithmetic(function: Function, left: Expr, right: Expr) -> Result<Expr, CallError> {
    use Function::{Add, Subtract};
    let (left, right) = match function == Add && left.data_type != TIME {
        true => (right, left),
        false => (left, right),
    };
    let data_type = match (&function, &left.data_type, &right.data_type) {
        (Add | Subtract, &TIME, &INTERVAL | DataType::Null) => TIME,
        (Subtract, &TIME, &TIME) => INTERVAL,
        (Add, &TIME, DataType::Date32) => EVENT_TIME,
        (_, left, right) => {
            return Err(CallError::new(format!(
                "unsupported operation {} {} {}; TIME supports TIME + INTERVAL, TIME - INTERVAL, TIME - TIME \
                 and DATE + TIME",
                type_name(left),
                function.sql_name(),
                type_name(right)
            )));
        }
    };
    Ok(function.apply(vec![left, right], data_type))
}

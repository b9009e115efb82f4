//! Type checking of arithmetic and rounding.

use super::numeric::{Numeric, with_typed_literals};
use super::{CallError, constant_integer, time_of_day};
use crate::batch::{DataType, EVENT_TIME, TIME};
use crate::expr::function::Function;
use crate::expr::types::{DIGITS_MAX, common_type, decimal, decimal_result, is_integer, is_number};
use crate::expr::value::{INTERVAL, Value, type_name};
use crate::expr::{Expr, compat};
use crate::timestamp::is_timestamp;

/// No DOUBLE has a digit this far from the point.
const DOUBLE_PLACES_MAX: i64 = 400;

impl Expr {
    /// Binds `+`, `-`, `*`, `/` or `%`. Two integer constants are folded, to the smallest type that holds the result.
    ///
    /// # Errors
    /// The types are incompatible, or a constant result overflows or divides by zero.
    pub fn arithmetic(function: Function, mut left: Expr, mut right: Expr) -> Result<Expr, CallError> {
        with_typed_literals(&mut [&mut left, &mut right])?;
        let is_constant = |side: &Expr| side.as_literal().is_some_and(|value| *value != Value::Null);
        if !is_constant(&left) || !is_constant(&right) {
            return Expr::bind_arithmetic(function, left, right);
        }
        let are_ints = left.data_type == DataType::Int32 && right.data_type == DataType::Int32;
        let widened = |side: &Expr| match are_ints {
            true => side.clone().cast_to(&DataType::Int64),
            false => side.clone(),
        };
        let result = Expr::bind_arithmetic(function.clone(), widened(&left), widened(&right))?;
        match result.as_literal() {
            Some(Value::BigInt(value)) if are_ints => Ok(Expr::literal(integer_value(*value))),
            Some(Value::Null) | None if compat::CONSTANT_CHECKS.applies() => {
                let operation = format!("{left} {} {right}", function.sql_name());
                let message = format!("numeric overflow or division by zero in {operation}");
                Err(CallError::new(message))
            }
            _ => Ok(result),
        }
    }

    /// Binds arithmetic with a DATE. The difference of two dates is a number of days. Adding whole days, as a number or
    /// an INTERVAL, gives a DATE. Returns `None` if these rules do not apply to the operands.
    fn date_arithmetic(function: &Function, left: &Expr, right: &Expr) -> Option<Result<Expr, CallError>> {
        let is_date = |side: &Expr| side.data_type == DataType::Date32;
        if !is_date(left) && !is_date(right) {
            return None;
        }
        let (left, right) = (&left.clone().midnight_to_date(), &right.clone().midnight_to_date());
        if is_date(left) && is_date(right) && *function == Function::Subtract {
            let number = |side: &Expr| side.clone().cast_to(&DataType::Int32);
            return Some(Expr::bind_arithmetic(Function::Subtract, number(left), number(right)));
        }
        let (day, offset) = match (is_date(left), is_date(right)) {
            (true, _) => (left, right),
            (_, true) => (right, left),
            _ => return None,
        };
        let is_shift = *function == Function::Add || (*function == Function::Subtract && is_date(left));
        if is_shift && is_integer(&offset.data_type) {
            let days = Expr::bind_arithmetic(function.clone(), day.clone().cast_to(&DataType::Int32), offset.clone());
            return Some(days.map(|days| days.cast_to(&DataType::Int32).cast_to(&DataType::Date32)));
        }
        let whole_days = matches!(offset.as_literal(), Some(Value::Interval(ms)) if ms % 86_400_000 == 0);
        let timestamp = |side: &Expr| match is_date(side) {
            true => side.clone().cast_to(&EVENT_TIME),
            false => side.clone(),
        };
        let result = (day.data_type == DataType::Date32 && offset.data_type != DataType::Null)
            .then(|| Expr::bind_arithmetic(function.clone(), timestamp(left), timestamp(right)))?;
        Some(result.map(|result| match whole_days {
            true => result.cast_to(&DataType::Date32),
            false => result,
        }))
    }

    fn bind_arithmetic(function: Function, mut left: Expr, mut right: Expr) -> Result<Expr, CallError> {
        use Function::{Add, Divide, Multiply, Subtract};
        if left.data_type == TIME || right.data_type == TIME {
            return time_of_day::arithmetic(function, left, right);
        }
        if let Some(result) = Expr::date_arithmetic(&function, &left, &right) {
            return result;
        }
        if left.data_type == DataType::Null {
            left = Expr::null(right.data_type.clone());
        }
        if right.data_type == DataType::Null {
            right = Expr::null(left.data_type.clone());
        }
        let data_type = match (&function, &left.data_type, &right.data_type) {
            (_, left, right) if is_integer(left) && is_integer(right) => common_type(left, right),
            (_, &DataType::Float64, other) | (_, other, &DataType::Float64) if is_number(other) => {
                Some(DataType::Float64)
            }
            (_, lhs, rhs) if is_number(lhs) && is_number(rhs) => decimal_result(&function, &left, &right),
            (Add | Subtract, time, &INTERVAL) | (Add, &INTERVAL, time) if is_timestamp(time) => Some(time.clone()),
            (Subtract, lhs, rhs) if is_timestamp(lhs) && is_timestamp(rhs) => Some(INTERVAL),
            (Add | Subtract, &INTERVAL, &INTERVAL) => Some(INTERVAL),
            (Multiply | Divide, &INTERVAL, factor) | (Multiply, factor, &INTERVAL) if is_integer(factor) => {
                Some(INTERVAL)
            }
            _ => None,
        };
        let Some(data_type) = data_type else {
            let message = format!(
                "operator {} expects two numbers, or a TIMESTAMP or INTERVAL and an INTERVAL, found {} and {}",
                function.sql_name(),
                type_name(&left.data_type),
                type_name(&right.data_type)
            );
            return Err(CallError::new(message));
        };
        if is_number(&data_type) && !matches!(data_type, DataType::Decimal128(..)) {
            left = left.cast_to(&data_type);
            right = right.cast_to(&data_type);
        }
        Ok(function.apply(vec![left, right], data_type))
    }

    /// `-self`.
    ///
    /// # Errors
    /// The operand is neither a number nor an INTERVAL.
    pub fn negated(self) -> Result<Expr, CallError> {
        // The negation of the smallest INT needs a BIGINT.
        if let Some(Value::Int(value)) = self.as_literal() {
            return Ok(Expr::literal(integer_value(-i64::from(*value))));
        }
        if !is_number(&self.data_type) && self.data_type != INTERVAL {
            let message = format!("unary minus expects a number, found {}", type_name(&self.data_type));
            return Err(CallError::at(0, message));
        }
        let data_type = self.data_type.clone();
        Ok(Function::Negate.apply(vec![self], data_type))
    }
}

pub(super) fn rounding(name: &str, number: Expr, places: Option<Expr>) -> Result<Expr, CallError> {
    let places = places.map_or(Ok(0), |places| {
        constant_integer(&places, 1, "the number of decimal places")
    })?;
    let places_max = if compat::DECIMAL_ROUNDING.applies() {
        DOUBLE_PLACES_MAX
    } else {
        38
    };
    let places = places.clamp(-places_max, places_max) as i32;
    let number = match number.data_type {
        DataType::Null => Expr::null(DataType::Float64),
        _ => number,
    };
    if !is_number(&number.data_type) {
        let message = format!("{name} expects a number, found {}", type_name(&number.data_type));
        return Err(CallError::at(0, message));
    }
    // Rounding up may add a digit, the `carry`.
    let rounded = |places: i32, carry: u8| match number.data_type {
        DataType::Decimal128(precision, scale) if i32::from(scale) > places => {
            if compat::DECIMAL_ROUNDING.applies() {
                decimal((i16::from(precision + carry) - i16::from(scale), places.max(0) as i16))
            } else {
                DataType::Decimal128((precision + carry).min(DIGITS_MAX), scale)
            }
        }
        ref other => other.clone(),
    };
    let uses_digits = number.data_type == DataType::Float64 && places != 0 && compat::DECIMAL_ROUNDING.applies();
    let (function, data_type) = match name {
        "ABS" => (Function::Abs, number.data_type.clone()),
        "SIGN" => (Function::Sign, DataType::Int32),
        "ROUND" if uses_digits => return Ok(Numeric::Round(places).apply(vec![number], DataType::Float64)),
        "TRUNCATE" if uses_digits => return Ok(Numeric::Truncate(places).apply(vec![number], DataType::Float64)),
        "ROUND" => (Function::Round(places), rounded(places, 1)),
        "TRUNCATE" => (Function::Truncate(places), rounded(places, 0)),
        "FLOOR" => (Function::Floor, rounded(0, 1)),
        _ => (Function::Ceil, rounded(0, 1)),
    };
    Ok(function.apply(vec![number], data_type))
}

fn integer_value(value: i64) -> Value {
    i32::try_from(value).map_or(Value::BigInt(value), Value::Int)
}

//! Type checking of comparisons, Boolean operators, IN, CASE and the functions that choose one of their arguments.

use std::sync::Arc;

use super::CallError;
use super::numeric::{Numeric, with_typed_literals};
use crate::batch::{DataType, EVENT_TIME, TIME, TIMESTAMP_MICROS};
use crate::encoding::json_nested::is_nested;
use crate::expr::function::{Comparison, Function, Keys, Set};
use crate::expr::types::common_type;
use crate::expr::value::{INTERVAL, Value, type_name};
use crate::expr::{Expr, compat};

impl Expr {
    /// Binds a comparison such as `left = right`.
    pub fn compare(comparison: Comparison, left: Expr, right: Expr) -> Result<Expr, CallError> {
        // An INTERVAL has only milliseconds, so `a - b < c` is exact only as `a < b + c`.
        if let (Some((later, earlier)), &INTERVAL) = (microsecond_difference(&left), &right.data_type) {
            let limit = Expr::arithmetic(Function::Add, earlier.clone(), right)?;
            return Expr::compare(comparison, later.clone(), limit);
        }
        if left.data_type == INTERVAL && microsecond_difference(&right).is_some() {
            return Expr::compare(comparison.swapped(), right, left);
        }
        let (left, right) = comparable(left, right)?;
        Ok(nullable_predicate(Function::Compare(comparison), vec![left, right]))
    }

    /// Binds `left IS DISTINCT FROM right`, or IS NOT DISTINCT FROM if `not` is true. NULL equals NULL.
    pub fn distinct(not: bool, left: Expr, right: Expr) -> Result<Expr, CallError> {
        let (left, right) = comparable(left, right)?;
        Ok(non_null_predicate(Function::Distinct { not }, vec![left, right]))
    }

    /// `left AND right`.
    pub fn and(left: Expr, right: Expr) -> Result<Expr, CallError> {
        Expr::connective(Function::And, left, right)
    }

    /// `left OR right`.
    pub fn or(left: Expr, right: Expr) -> Result<Expr, CallError> {
        Expr::connective(Function::Or, left, right)
    }

    pub(in crate::expr) fn connective(function: Function, left: Expr, right: Expr) -> Result<Expr, CallError> {
        let (left, right) = (left.condition(0, &function)?, right.condition(1, &function)?);
        let absorbing = Value::Boolean(function == Function::Or);
        for (operand, other) in [(&left, &right), (&right, &left)] {
            match operand.as_literal() {
                Some(value) if *value == absorbing => return Ok(operand.clone()),
                Some(Value::Boolean(_)) => return Ok(other.clone()),
                _ => {}
            }
        }
        Ok(nullable_predicate(function, vec![left, right]))
    }

    /// `NOT self`.
    pub fn logical_not(self) -> Result<Expr, CallError> {
        Ok(nullable_predicate(
            Function::Not,
            vec![self.condition(0, &Function::Not)?],
        ))
    }

    fn condition(self, argument: usize, function: &Function) -> Result<Expr, CallError> {
        match self.data_type {
            DataType::Boolean => Ok(self),
            DataType::Null => Ok(Expr::null(DataType::Boolean)),
            other => {
                let message = format!("{} expects a BOOLEAN, found {}", function.sql_name(), type_name(&other));
                Err(CallError::at(argument, message))
            }
        }
    }

    /// `self IS NULL`.
    pub fn is_null(self) -> Expr {
        non_null_predicate(Function::IsNull, vec![self])
    }

    /// `self IS TRUE`, or `self IS FALSE`.
    pub fn is(self, truth: bool) -> Result<Expr, CallError> {
        let condition = self.condition(0, &Function::Is(truth))?;
        Ok(non_null_predicate(Function::Is(truth), vec![condition]))
    }

    /// `self IN (list)`.
    pub fn in_list(mut self, mut list: Vec<Expr>) -> Result<Expr, CallError> {
        with_typed_literals(&mut Vec::from_iter([&mut self].into_iter().chain(&mut list)))?;
        let mut common = self.data_type.clone();
        for (index, item) in list.iter().enumerate() {
            let text = item.data_type == DataType::Utf8 && example_literal(&self.data_type).is_some();
            if text && item.as_literal().is_some() && compat::CONSTANT_CHECKS.applies() {
                comparable(self.clone(), item.clone()).map_err(|error| CallError::at(index + 1, error.message))?;
            }
            common = match common_type(&common, &item.data_type) {
                Some(common) => common,
                None if common == EVENT_TIME && item.has_microsecond_text() => TIMESTAMP_MICROS,
                None if text => common,
                None => return Err(CallError::at(index + 1, incomparable(&self.data_type, &item.data_type))),
            };
        }
        if list
            .iter()
            .all(|item| item.as_literal().is_some() && !item.may_overflow(&common))
        {
            let list = list.into_iter().map(|item| item.cast_to(&common));
            let values: Vec<Value> = list.filter_map(|item| item.as_literal().cloned()).collect();
            if let Some(set) = Set::new(values) {
                return Ok(Function::In(set).apply(vec![self.saturating_cast(&common)], DataType::Boolean));
            }
            return Ok(Expr::null(DataType::Boolean));
        }
        let mut any = Expr::literal(Value::Boolean(false));
        for item in list {
            any = Expr::or(any, Expr::compare(Comparison::Equal, self.clone(), item)?)?;
        }
        Ok(any)
    }

    /// `CASE WHEN condition THEN result ... ELSE otherwise END`.
    pub fn case(mut branches: Vec<(Expr, Expr)>, otherwise: Option<Expr>) -> Result<Expr, CallError> {
        let mut otherwise = otherwise.unwrap_or_else(|| Expr::literal(Value::Null));
        let results = branches.iter_mut().map(|(_, result)| result).chain([&mut otherwise]);
        with_typed_literals(&mut Vec::from_iter(results)).map_err(|error| CallError::new(error.message))?;
        let results = branches.iter().map(|(_, result)| result).chain([&otherwise]);
        let common = common(results, "the results of CASE")?;
        let mut arguments = Vec::with_capacity(branches.len() * 2 + 1);
        let mut nullable = otherwise.nullable || otherwise.may_overflow(&common);
        for (condition, result) in branches {
            nullable |= result.nullable || result.may_overflow(&common);
            arguments.push(condition.condition(arguments.len(), &Function::Case)?);
            arguments.push(result.cast_to(&common));
        }
        arguments.push(otherwise.cast_to(&common));
        Ok(Expr::new_call(Function::Case, arguments, common, nullable))
    }
}

/// Binds COALESCE, IFNULL, GREATEST or LEAST.
pub(super) fn choice(name: &str, mut values: Vec<Expr>) -> Result<Expr, CallError> {
    with_typed_literals(&mut Vec::from_iter(&mut values))?;
    let common = common(values.iter(), &format!("the arguments of {name}"))?;
    let function = match name {
        "GREATEST" => Function::GREATEST,
        "LEAST" => Function::LEAST,
        _ => Function::Coalesce,
    };
    if is_nested(&common) && function != Function::Coalesce {
        let message = format!("{name} expects comparable values, found {}", type_name(&common));
        return Err(CallError::new(message));
    }
    let nullable = values.iter().all(Expr::nullable);
    // A value that does not fit must not become NULL before the choice, or another would take its place.
    let may_overflow = values.iter().any(|value| value.may_overflow(&common));
    let values = values.into_iter().map(|value| value.saturating_cast(&common)).collect();
    let chosen = Expr::new_call(function, values, common.clone(), nullable);
    Ok(match may_overflow {
        true => Numeric::Cast.apply(vec![chosen], common),
        false => chosen,
    })
}

/// Returns the operands of a difference of timestamps, if one of them has microseconds.
fn microsecond_difference(expr: &Expr) -> Option<(&Expr, &Expr)> {
    match expr.as_call()? {
        (Function::Subtract, [left, right]) if expr.data_type == INTERVAL => {
            (left.data_type == TIMESTAMP_MICROS || right.data_type == TIMESTAMP_MICROS).then_some((left, right))
        }
        _ => None,
    }
}

/// Builds a Boolean call that can be NULL only if an operand can.
fn nullable_predicate(function: Function, operands: Vec<Expr>) -> Expr {
    let nullable = operands.iter().any(Expr::nullable);
    Expr::new_call(function, operands, DataType::Boolean, nullable)
}

/// Builds a Boolean call that is never NULL.
fn non_null_predicate(function: Function, operands: Vec<Expr>) -> Expr {
    Expr::new_call(function, operands, DataType::Boolean, false)
}

impl Set {
    /// Returns `None` if all values are NULL.
    fn new(values: Vec<Value>) -> Option<Set> {
        let non_null = || values.iter().filter(|value| **value != Value::Null);
        let keys = match non_null().next()? {
            Value::Text(_) => Keys::Texts(non_null().filter_map(text_of).collect()),
            Value::Bytes(_) => Keys::Bytes(non_null().filter_map(bytes_of).collect()),
            Value::Double(_) => Keys::Floats(sorted(non_null().filter_map(float_bits_of))),
            _ => Keys::Numbers(sorted(non_null().filter_map(number_of))),
        };
        Some(Set {
            keys: Arc::new(keys),
            values,
        })
    }
}

fn sorted<T: Ord>(keys: impl Iterator<Item = T>) -> Vec<T> {
    let mut keys: Vec<T> = keys.collect();
    keys.sort_unstable();
    keys
}

fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) => Some(text.clone()),
        _ => None,
    }
}

fn bytes_of(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Bytes(bytes) => Some(bytes.clone()),
        _ => None,
    }
}

/// Returns the bits of a DOUBLE, normalized so that equal values have equal bits.
pub(in crate::expr) fn float_bits(value: f64) -> u64 {
    if value.is_nan() {
        f64::NAN.to_bits()
    } else {
        (value + 0.0).to_bits()
    }
}

fn float_bits_of(value: &Value) -> Option<u64> {
    match value {
        Value::Double(value) => Some(float_bits(*value)),
        _ => None,
    }
}

fn number_of(value: &Value) -> Option<i128> {
    Some(match value {
        Value::Boolean(value) => i128::from(*value),
        Value::Int(value) => i128::from(*value),
        Value::BigInt(value) | Value::Timestamp(value) | Value::Time(value) | Value::Interval(value) => {
            i128::from(*value)
        }
        Value::Date(value) => i128::from(*value),
        Value::Decimal { digits, .. } => *digits,
        Value::Nested(_) => value.as_timestamp_micros()?.into(),
        Value::Null | Value::Double(_) | Value::Text(_) | Value::Bytes(_) => return None,
    })
}

fn incomparable(left: &DataType, right: &DataType) -> String {
    let (left, right) = (type_name(left), type_name(right));
    format!("cannot compare {left} with {right}; use CAST to convert one of them")
}

/// An example of a value, for the types that a string literal is coerced to in a comparison.
fn example_literal(data_type: &DataType) -> Option<&'static str> {
    match *data_type {
        EVENT_TIME | TIMESTAMP_MICROS => Some("'2026-01-31 12:00:00'"),
        DataType::Date32 => Some("'2026-01-31'"),
        TIME => Some("'12:00:00'"),
        DataType::Binary => Some("X'00ff'"),
        _ => None,
    }
}

/// Coerces two expressions to a common type, in which they compare exactly. A string literal takes the other's type.
pub(super) fn comparable(mut left: Expr, mut right: Expr) -> Result<(Expr, Expr), CallError> {
    with_typed_literals(&mut [&mut left, &mut right])?;
    for (text, typed, index) in [(&left, &right, 0), (&right, &left, 1)] {
        if typed.data_type == EVENT_TIME && text.has_microsecond_text() {
            let micros = |side: &Expr| side.clone().cast_to(&TIMESTAMP_MICROS);
            return Ok((micros(&left), micros(&right)));
        }
        let literal = matches!(text.as_literal(), Some(Value::Text(_)));
        if literal && let Some(example) = example_literal(&typed.data_type) {
            let parsed = text
                .clone()
                .cast(&typed.data_type)
                .map_err(|error| CallError::at(index, error.message))?;
            if parsed.as_literal() == Some(&Value::Null) {
                let message = format!(
                    "{text} is not a valid {}; expected a form such as {example}",
                    type_name(&typed.data_type)
                );
                return Err(CallError::at(index, message));
            }
            return Ok(if index == 0 {
                (parsed, right.clone())
            } else {
                (left.clone(), parsed)
            });
        }
    }
    match common_type(&left.data_type, &right.data_type) {
        Some(common) if is_nested(&common) => {
            let message = format!(
                "cannot compare values of type {}; compare their elements or fields, as in a[1] or r.name",
                type_name(&common)
            );
            Err(CallError::new(message))
        }
        Some(common) => Ok((left.saturating_cast(&common), right.saturating_cast(&common))),
        None => Err(CallError::new(incomparable(&left.data_type, &right.data_type))),
    }
}

/// Returns the common type of expressions. `description` names them in the error.
fn common<'a>(exprs: impl Iterator<Item = &'a Expr> + Clone, description: &str) -> Result<DataType, CallError> {
    let mut common = DataType::Null;
    let has_dates = exprs.clone().any(|expr| expr.data_type == DataType::Date32);
    for expr in exprs {
        let day = expr.clone().midnight_to_date();
        let data_type = if has_dates { &day.data_type } else { &expr.data_type };
        common = common_type(&common, data_type).ok_or_else(|| {
            let (operand, other) = (type_name(&common), type_name(data_type));
            CallError::new(format!(
                "{description} must have a common type, found {operand} and {other}"
            ))
        })?;
    }
    Ok(common)
}

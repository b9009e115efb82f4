//! Literals: strings, numbers and intervals.

use sqlparser::ast::{Expr as Ast, Interval, Spanned, Value as SqlValue};
use sqlparser::tokenizer::Span;

use super::error::PlanError;
use crate::calendar::Length;
use crate::expr::{Expr, Value, unit, unit_names};

pub(super) fn literal(value: &SqlValue, span: Span) -> Result<Expr, PlanError> {
    Ok(Expr::literal(match value {
        SqlValue::Null => Value::Null,
        SqlValue::Boolean(truth) => Value::Boolean(*truth),
        SqlValue::SingleQuotedString(text) => Value::Text(text.clone()),
        SqlValue::HexStringLiteral(digits) => {
            let message = "invalid BYTES literal; use two hexadecimal digits per byte, as in X'00ff'";
            let bytes = crate::encoding::text::from_hex(digits.as_bytes());
            Value::Bytes(bytes.ok_or_else(|| PlanError::new(span, message))?)
        }
        SqlValue::Number(digits, _) => {
            let number = number(digits);
            number.ok_or_else(|| PlanError::new(span, format!("number {digits} has more than 38 digits")))?
        }
        _ => {
            return plan_err!(
                span,
                "unsupported literal; expected a number, a string in single quotes, TRUE, FALSE or NULL"
            );
        }
    }))
}

/// Parses a number. It is a DOUBLE if it has an exponent, and otherwise an integer or a DECIMAL of the written scale.
fn number(text: &str) -> Option<Value> {
    match text.contains(['e', 'E']) {
        true => text.parse().ok().map(Value::Double),
        false => Value::exact_number(text),
    }
}

/// Parses `INTERVAL '10' SECOND`, `INTERVAL 10 SECOND` or `INTERVAL '10 seconds'`.
pub(super) fn interval_length(interval: &Interval) -> Result<Length, PlanError> {
    let span = interval.value.span();
    let invalid = || {
        let message = format!(
            "invalid interval; expected a form such as INTERVAL '10' SECOND, with one of the units {}",
            unit_names()
        );
        PlanError::new(span, message)
    };
    let Ast::Value(value) = &*interval.value else {
        return Err(invalid());
    };
    let text = match &value.value {
        SqlValue::SingleQuotedString(text) | SqlValue::Number(text, _) => text.trim(),
        _ => return Err(invalid()),
    };
    // Ranges such as `MINUTE TO SECOND` are not supported. A precision, as in `DAY (3)`, is ignored.
    if interval.last_field.is_some() {
        return Err(invalid());
    }
    let (number, unit_name) = match &interval.leading_field {
        Some(field) => (text, field.to_string()),
        None => {
            let (number, name) = text.split_once(' ').ok_or_else(invalid)?;
            (number, name.trim().to_owned())
        }
    };
    let unit = unit(&unit_name).ok_or_else(|| unknown_unit(&unit_name, span))?;
    let (sign, number) = match number.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, number),
    };
    let (integer_part, fraction_part) = number.split_once('.').unwrap_or((number, ""));
    let digits = !integer_part.is_empty()
        && integer_part.len() <= 15
        && integer_part
            .bytes()
            .chain(fraction_part.bytes())
            .all(|byte| byte.is_ascii_digit());
    if !digits || fraction_part.len() > 9 {
        return Err(invalid());
    }
    let count: i64 = integer_part.parse().map_err(|_| invalid())?;
    // The digits are checked, so only an empty fraction fails to parse.
    let fraction: i64 = fraction_part.parse().unwrap_or(0);
    match unit.length() {
        Length::Ms(length) => {
            let fraction_ms = i128::from(fraction) * i128::from(length) / 10_i128.pow(fraction_part.len() as u32);
            let is_exact = i128::from(fraction) * i128::from(length) % 10_i128.pow(fraction_part.len() as u32) == 0;
            let digits = fraction_part.trim_end_matches('0').len() as u64;
            if !is_exact || interval.fractional_seconds_precision.is_some_and(|kept| kept < digits) {
                let message = "an interval must be a whole number of milliseconds, and fit its precision";
                super::error::reject_if_strict(span, message)?;
            }
            let ms = count
                .checked_mul(length)
                .and_then(|ms| ms.checked_add(fraction_ms as i64));
            Ok(Length::Ms(sign * ms.ok_or_else(invalid)?))
        }
        Length::Months(months) if fraction == 0 => {
            Ok(Length::Months(sign * count.checked_mul(months).ok_or_else(invalid)?))
        }
        Length::Months(_) => Err(invalid()),
    }
}

pub(super) fn unknown_unit(name: &str, span: Span) -> PlanError {
    PlanError::new(
        span,
        format!("unknown time unit {name}; supported units: {}", unit_names()),
    )
}

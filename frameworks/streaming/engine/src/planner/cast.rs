//! The effects of CAST beyond the change of type: it truncates strings to their length and timestamps to their
//! precision, and returns NULL outside the range of TINYINT and SMALLINT.

use sqlparser::ast::{CharacterLength, DataType as SqlType};

use crate::expr::{CallError, Comparison, Expr, Function, Unit, Value};

/// Applies the length, precision or range of `target_type` to a value that is already cast to the matching Arrow type.
pub(super) fn apply_type_modifiers(value: Expr, target_type: &SqlType, is_try: bool) -> Result<Expr, CallError> {
    // These forms count an overflow.
    let is_counted = !is_try && crate::expr::compat::COUNTED_OVERFLOWS.applies();
    match target_type {
        SqlType::TinyInt(_) if is_counted => Ok(value.into_small_integer(8)),
        SqlType::SmallInt(_) if is_counted => Ok(value.into_small_integer(16)),
        SqlType::Varchar(length) | SqlType::Char(length) | SqlType::CharacterVarying(length) => match length {
            Some(CharacterLength::IntegerLength { length, .. }) => truncate_text(value, *length),
            Some(CharacterLength::Max) | None => Ok(value),
        },
        SqlType::String(Some(length)) => truncate_text(value, *length),
        SqlType::Timestamp(Some(precision), _) | SqlType::Datetime(Some(precision)) => {
            truncate_timestamp(value, *precision)
        }
        SqlType::Time(Some(precision @ 0..=3), _) => {
            truncate_timestamp(value.truncate_to(Unit::Millisecond)?, *precision)
        }
        SqlType::TinyInt(_) => null_if_out_of_range(value, i8::MIN.into(), i8::MAX.into()),
        SqlType::SmallInt(_) => null_if_out_of_range(value, i16::MIN.into(), i16::MAX.into()),
        _ => Ok(value),
    }
}

fn truncate_text(value: Expr, length: u64) -> Result<Expr, CallError> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    Expr::call("LEFT", vec![value, Expr::literal(Value::BigInt(length))])
}

fn truncate_timestamp(value: Expr, precision: u64) -> Result<Expr, CallError> {
    let step_ms = match precision {
        0 => return value.truncate_to(Unit::Second),
        1 => 100,
        2 => 10,
        _ => return Ok(value),
    };
    let fraction = value.clone().part(crate::expr::Part::Of(Unit::Millisecond))?;
    let excess = Expr::arithmetic(Function::Modulo, fraction, Expr::literal(Value::BigInt(step_ms)))?;
    value.plus(excess.negated()?, Unit::Millisecond)
}

fn null_if_out_of_range(value: Expr, min: i32, max: i32) -> Result<Expr, CallError> {
    let compare = |comparison, bound| Expr::compare(comparison, value.clone(), Expr::literal(Value::Int(bound)));
    let fits = Expr::and(
        compare(Comparison::GreaterEqual, min)?,
        compare(Comparison::LessEqual, max)?,
    )?;
    Expr::case(vec![(fits, value)], None)
}

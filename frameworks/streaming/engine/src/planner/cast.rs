//! The effects of CAST beyond the change of type: it truncates strings to their length and timestamps to their
//! precision, and returns NULL outside the range of TINYINT and SMALLINT.

use sqlparser::ast::{CharacterLength, DataType as SqlType};

use crate::expr::{CallError, Comparison, Expr, Function, Unit, Value};

/// Applies the length, precision or range of `wanted` to a value that already has the corresponding engine type.
pub(super) fn apply_type_modifiers(value: Expr, wanted: &SqlType) -> Result<Expr, CallError> {
    match wanted {
        SqlType::Varchar(length) | SqlType::Char(length) | SqlType::CharacterVarying(length) => match length {
            Some(CharacterLength::IntegerLength { length, .. }) => text(value, *length),
            Some(CharacterLength::Max) | None => Ok(value),
        },
        SqlType::String(Some(length)) => text(value, *length),
        SqlType::Timestamp(Some(places), _) | SqlType::Datetime(Some(places)) => moment(value, *places),
        SqlType::Time(Some(places @ 0..=3), _) => moment(value.floored(Unit::Millisecond)?, *places),
        SqlType::TinyInt(_) => within(value, i8::MIN.into(), i8::MAX.into()),
        SqlType::SmallInt(_) => within(value, i16::MIN.into(), i16::MAX.into()),
        _ => Ok(value),
    }
}

fn text(value: Expr, length: u64) -> Result<Expr, CallError> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    Expr::call("LEFT", vec![value, Expr::literal(Value::BigInt(length))])
}

fn moment(value: Expr, places: u64) -> Result<Expr, CallError> {
    let ms = match places {
        0 => return value.floored(Unit::Second),
        1 => 100,
        2 => 10,
        _ => return Ok(value),
    };
    let fraction = value.clone().part(crate::expr::Part::Of(Unit::Millisecond))?;
    let more = Expr::arithmetic(Function::Modulo, fraction, Expr::literal(Value::BigInt(ms)))?;
    value.plus(more.negated()?, Unit::Millisecond)
}

fn within(value: Expr, least: i32, most: i32) -> Result<Expr, CallError> {
    let compare = |comparison, bound| Expr::compare(comparison, value.clone(), Expr::literal(Value::Int(bound)));
    let fits = Expr::and(
        compare(Comparison::GreaterEqual, least)?,
        compare(Comparison::LessEqual, most)?,
    )?;
    Expr::case(vec![(fits, value)], None)
}

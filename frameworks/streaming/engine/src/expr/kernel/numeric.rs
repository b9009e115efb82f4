//! Kernels for [`Numeric`] functions.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type, Int32Type};
use arrow_array::{Array, ArrayRef, Decimal128Array, Float64Array};

use super::Operand;
use super::cast::cast;
use crate::batch::DataType;
use crate::expr::Numeric;

pub(super) fn call(function: Numeric, operands: &[Operand], rows: usize, data_type: &DataType) -> ArrayRef {
    let first = operands[0].to_array(rows);
    match (function, first.data_type(), data_type) {
        (Numeric::Log, ..) => {
            let (bases, numbers) = (operands[0].values::<Float64Type>(), operands[1].values::<Float64Type>());
            let results = (0..rows).map(|row| logarithm(bases.get(row)?, numbers.get(row)?));
            Arc::new(results.collect::<Float64Array>())
        }
        (Numeric::Round(places) | Numeric::Truncate(places), ..) => {
            let round = |value| at_places(value, places, matches!(function, Numeric::Round(_)));
            Arc::new(first.as_primitive::<Float64Type>().unary_opt::<_, Float64Type>(round))
        }
        (Numeric::SmallInteger(bits), ..) => {
            let check = |value: i32| matches!(value >> (bits - 1), 0 | -1).then_some(value);
            Arc::new(first.as_primitive::<Int32Type>().unary_opt::<_, Int32Type>(check))
        }
        (Numeric::SaturatingCast, _, &DataType::Decimal128(precision, scale)) => {
            let exact = match first.data_type() {
                DataType::Decimal128(..) => Arc::clone(&first),
                _ => cast(&first, &DataType::Decimal128(precision, 0)),
            };
            let exact = exact.as_primitive::<Decimal128Type>();
            let (factor, limit) = (
                10_i128.pow((scale - exact.scale()) as u32),
                10_i128.pow(precision.into()),
            );
            let saturated: Decimal128Array = exact.unary(|value| value.saturating_mul(factor).clamp(-limit, limit));
            Arc::new(saturated.with_data_type(data_type.clone()))
        }
        (_, from, &DataType::Decimal128(precision, scale)) if from == data_type || *from == DataType::Float64 => {
            let limit = 10_u128.pow(precision.into());
            let check = |value: i128| (value.unsigned_abs() < limit).then_some(value);
            let checked: Decimal128Array = match first.as_primitive_opt::<Float64Type>() {
                Some(doubles) => doubles.unary_opt(|value| check(units(value, scale.into(), true)?)),
                None => first.as_primitive::<Decimal128Type>().unary_opt(check),
            };
            Arc::new(checked.with_data_type(data_type.clone()))
        }
        _ => cast(&first, data_type),
    }
}

/// The logarithm, which is a whole number for a power of the base.
fn logarithm(base: f64, number: f64) -> Option<f64> {
    if base <= 0.0 || base == 1.0 || number <= 0.0 {
        return None;
    }
    let result = number.log2() / base.log2();
    Some(
        if base.powf(result.round()) == number {
            result.round()
        } else {
            result
        } + 0.0,
    )
}

/// Rounds half away from zero or truncates. Returns `None` on overflow.
fn at_places(value: f64, places: i32, rounds: bool) -> Option<f64> {
    // Without units, the value has no digits at those places.
    let Some(units) = units(value, places, rounds) else {
        return Some(value);
    };
    let result = match EXACT_POWERS.contains(&places) && units.unsigned_abs() < 1 << f64::MANTISSA_DIGITS {
        true => units as f64 / 10_f64.powi(places),
        false => format!("{units}e{}", -places).parse().ok()?,
    };
    result.is_finite().then_some(result)
}

/// The powers of ten that are DOUBLEs.
const EXACT_POWERS: std::ops::RangeInclusive<i32> = 0..=22;

/// The digits of `value` in units of 10^-`places`, rounded half away from zero or truncated. Returns `None` if the value
/// is not finite or too large.
fn units(value: f64, places: i32, rounds: bool) -> Option<i128> {
    let (magnitude, factor) = (value.abs(), 10_f64.powi(places));
    let units = if EXACT_POWERS.contains(&places) && magnitude * factor < 1e14 {
        // The product may be on the wrong side of the nearest boundary. That has at most 15 digits, so comparing the
        // value with its DOUBLE is the same as comparing the digits.
        let half = if rounds { 0.5 } else { 0.0 };
        let above = (magnitude * factor + half).round();
        above as i128 - i128::from(magnitude < (above - half) / factor)
    } else {
        let text = format!("{magnitude:e}");
        let (mantissa, exponent) = text.split_once('e')?;
        let digits = mantissa.replace('.', "");
        let shift = exponent.parse::<i32>().ok()? + 1 - digits.len() as i32 + places;
        let digits: i128 = digits.parse().ok()?;
        match 10_i128.checked_pow(shift.unsigned_abs()) {
            power if shift >= 0 && digits != 0 => digits.checked_mul(power?)?,
            Some(power) => (digits + if rounds { power / 2 } else { 0 }) / power,
            None => 0,
        }
    };
    Some(if value < 0.0 { -units } else { units })
}

//! Type coercion, and the result types of DECIMAL arithmetic.

use super::function::Function;
use super::{Expr, compat};
use crate::batch::{DataType, EVENT_TIME, TIMESTAMP_MICROS};

/// The maximum precision of a DECIMAL.
pub(super) const DIGITS_MAX: u8 = 38;
/// The least scale of a quotient. Planner versions 1 and 2 reduce the scale of any result down to it.
const REDUCED_SCALE_MIN: i16 = 6;
/// A product with this many places is exact, even if that leaves only 18 digits before the point.
const EXACT_PRODUCT_SCALE_MAX: i16 = 20;
/// The least scale of a product that is rounded.
const ROUNDED_PRODUCT_SCALE_MIN: i16 = 18;

/// The number of digits before and after the decimal point.
type Digits = (i16, i16);

/// Returns the type that two types coerce to for a comparison or a union, such as the wider of two numeric types.
/// Returns `None` if there is no such type. The type of two DECIMALs has the places of both, and so may lack room for
/// the largest values of one.
pub fn common_type(left: &DataType, right: &DataType) -> Option<DataType> {
    if left == right || *right == DataType::Null {
        return Some(left.clone());
    }
    if *left == DataType::Null {
        return Some(right.clone());
    }
    // A DATE coerces to the TIMESTAMP of its midnight, and a TIMESTAMP to a TIMESTAMP(6).
    let by_precision = [DataType::Date32, EVENT_TIME, TIMESTAMP_MICROS];
    if by_precision.contains(left) && by_precision.contains(right) {
        return by_precision
            .into_iter()
            .rfind(|finest| finest == left || finest == right);
    }
    if !is_number(left) || !is_number(right) {
        return None;
    }
    if *left == DataType::Float64 || *right == DataType::Float64 {
        return Some(DataType::Float64);
    }
    if is_integer(left) && is_integer(right) {
        return Some(DataType::Int64);
    }
    let (left, right) = (digits(left)?, digits(right)?);
    let (integer_digits, scale) = (left.0.max(right.0), left.1.max(right.1));
    if integer_digits + scale > i16::from(DIGITS_MAX) && !compat::EXACT_DECIMALS.applies() {
        Some(DataType::Float64)
    } else {
        Some(decimal((integer_digits, scale)))
    }
}

/// Returns true if `to` is a DECIMAL with fewer digits before the point than the integer or DECIMAL type `from`.
pub(super) fn may_overflow(from: &DataType, to: &DataType) -> bool {
    matches!((digits(from), digits(to)), (Some(from), Some(to)) if from.0 > to.0) && !is_integer(to)
}

/// Returns true if `from` coerces to `to`, and that has room for all of its values.
pub(crate) fn is_widening(from: &DataType, to: &DataType) -> bool {
    common_type(from, to).as_ref() == Some(to) && !may_overflow(from, to)
}

pub(crate) fn is_number(data_type: &DataType) -> bool {
    matches!(
        data_type,
        DataType::Int32 | DataType::Int64 | DataType::Float64 | DataType::Decimal128(..)
    )
}

pub(super) fn is_integer(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Int32 | DataType::Int64)
}

fn digits(data_type: &DataType) -> Option<Digits> {
    match data_type {
        DataType::Int32 => Some((10, 0)),
        DataType::Int64 => Some((19, 0)),
        DataType::Decimal128(precision, scale) => Some((i16::from(*precision) - i16::from(*scale), i16::from(*scale))),
        _ => None,
    }
}

/// Like [`digits`], but for an integer literal it counts the digits of the value instead of the maximum of its type.
fn digits_of(expr: &Expr) -> Option<Digits> {
    let Some(integer) = expr.as_integer() else {
        return digits(expr.data_type());
    };
    let integer_digits = integer.unsigned_abs().checked_ilog10().map_or(1, |log| log as i16 + 1);
    Some((integer_digits, 0))
}

/// The DECIMAL with this scale, and with as many of the digits before the point as fit.
pub(super) fn decimal((integer_digits, scale): Digits) -> DataType {
    let precision = (integer_digits + scale).clamp(1, DIGITS_MAX.into());
    DataType::Decimal128(precision as u8, scale as i8)
}

/// Returns the result type of arithmetic on DECIMALs and integers. It has at least the scale of both operands.
pub(super) fn decimal_result(function: &Function, left: &Expr, right: &Expr) -> Option<DataType> {
    let (left, right) = (digits_of(left)?, digits_of(right)?);
    let operand_scale = left.1.max(right.1);
    let (integer_digits, scale) = match function {
        Function::Multiply => (left.0 + right.0, left.1 + right.1),
        Function::Divide => (
            left.0 + right.1,
            (left.1 + right.0 + right.1 + 1).max(REDUCED_SCALE_MIN),
        ),
        Function::Modulo => (left.0.min(right.0).max(1), operand_scale),
        _ => (left.0.max(right.0) + 1, operand_scale),
    };
    let room = i16::from(DIGITS_MAX) - integer_digits;
    let scale_max = match function {
        _ if !compat::EXACT_DECIMALS.applies() => REDUCED_SCALE_MIN,
        Function::Multiply if scale <= EXACT_PRODUCT_SCALE_MAX => scale,
        Function::Multiply => operand_scale.max(ROUNDED_PRODUCT_SCALE_MIN),
        _ => operand_scale.max(REDUCED_SCALE_MIN),
    };
    Some(decimal((integer_digits, scale.min(scale_max.max(room)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numeric_types_coerce_to_the_wider_one() {
        use DataType::{Boolean, Decimal128, Float64, Int32, Int64, Null, Utf8};
        for (left, right, common) in [
            (Int32, Int64, Some(Int64)),
            (Int64, Decimal128(5, 2), Some(Decimal128(21, 2))),
            (Decimal128(38, 0), Decimal128(5, 2), Some(Decimal128(38, 2))),
            (Decimal128(5, 2), Float64, Some(Float64)),
            (Null, Utf8, Some(Utf8)),
            (Utf8, Int32, None),
            (Boolean, Int32, None),
        ] {
            assert_eq!(common_type(&left, &right), common, "{left} and {right}");
            assert_eq!(common_type(&right, &left), common, "{right} and {left}");
        }
    }
}

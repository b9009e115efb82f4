//! Number conversions that Avro and Protobuf share. A decimal is handled as its *unscaled value*: 1.25 at scale 2 is 125.

use super::InvalidValue;
use crate::calendar::DAY;
use crate::encoding::cells::Cell;

pub(in crate::format) const MICROS_PER_DAY: i64 = DAY * 1_000;

/// Decodes the unscaled value of a decimal: a big-endian two's complement integer.
pub(in crate::format) fn unscaled(bytes: &[u8]) -> Result<i128, InvalidValue> {
    let sign = if bytes.first().is_some_and(|first| *first >= 0x80) {
        -1
    } else {
        0
    };
    let append = |number: i128, byte: &u8| Some(number.checked_mul(256)? | i128::from(*byte));
    bytes.iter().try_fold(sign, append).ok_or(InvalidValue::WideDecimal)
}

/// Encodes the unscaled value of a decimal. Also returns the number of leading bytes that the shortest encoding omits.
pub(in crate::format) fn twos_complement(units: i128) -> ([u8; 16], usize) {
    let sign_bits = units.leading_zeros().max(units.leading_ones());
    (units.to_be_bytes(), (sign_bits as usize - 1) / 8)
}

/// The unscaled value of a number at a scale, if no digit is lost.
pub(in crate::format) fn rescale(cell: Cell<'_>, scale: i8) -> Option<i128> {
    let (units, from) = match cell {
        Cell::Integer(number) => (number.into(), 0),
        Cell::Decimal(units, from) => (units, from),
        _ => return None,
    };
    let factor = 10_i128.checked_pow(scale.abs_diff(from).into())?;
    match scale >= from {
        true => units.checked_mul(factor),
        false => (units % factor == 0).then(|| units / factor),
    }
}

/// A DOUBLE, or an integer that a DOUBLE holds exactly.
pub(in crate::format) fn exact_double(cell: Cell<'_>) -> Option<f64> {
    match cell {
        Cell::Double(number) => Some(number),
        Cell::Integer(number) if number.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS => Some(number as f64),
        _ => None,
    }
}

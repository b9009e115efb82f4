//! The two timestamp types, TIMESTAMP in milliseconds and TIMESTAMP(6) in microseconds, and conversions between them.
//!
//! A *count* is a value in the unit of its type. A conversion to a coarser unit rounds down, also before 1970.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Int64Type, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType, TimestampSecondType,
};
use arrow_array::{Array, ArrayRef, Int64Array, TimestampMillisecondArray};

use crate::batch::{DataType, EVENT_TIME, Field, TIMESTAMP_MICROS, TimeUnit};

pub(crate) const NANOS_PER_MS: i128 = 1_000_000;
pub(crate) const NANOS_PER_MICRO: i128 = 1_000;

const EXACT_KEY: &str = "proffer.exact_key";
const LEGACY: &str = "proffer.legacy_timestamps";

pub(crate) fn is_timestamp(data_type: &DataType) -> bool {
    matches!(*data_type, EVENT_TIME | TIMESTAMP_MICROS)
}

/// The nanoseconds in the unit of any Arrow timestamp type. Other types count as milliseconds.
pub(crate) fn unit_nanos(data_type: &DataType) -> i128 {
    match data_type {
        DataType::Timestamp(TimeUnit::Second, _) => 1_000 * NANOS_PER_MS,
        DataType::Timestamp(TimeUnit::Microsecond, _) => NANOS_PER_MICRO,
        DataType::Timestamp(TimeUnit::Nanosecond, _) => 1,
        _ => NANOS_PER_MS,
    }
}

/// The counts in a millisecond, for the two SQL types.
pub(crate) fn counts_per_ms(data_type: &DataType) -> i64 {
    if *data_type == TIMESTAMP_MICROS { 1_000 } else { 1 }
}

/// Converts nanoseconds to a count of a timestamp type. Returns `None` if it is out of range.
pub(crate) fn count_of(nanos: i128, data_type: &DataType) -> Option<i64> {
    nanos.div_euclid(unit_nanos(data_type)).try_into().ok()
}

/// The counts of a column of any Arrow timestamp type, without a copy.
pub(crate) fn counts(array: &dyn Array) -> Int64Array {
    match array.data_type() {
        DataType::Timestamp(TimeUnit::Second, _) => array.as_primitive::<TimestampSecondType>().reinterpret_cast(),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            array.as_primitive::<TimestampMicrosecondType>().reinterpret_cast()
        }
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            array.as_primitive::<TimestampNanosecondType>().reinterpret_cast()
        }
        _ => array.as_primitive::<TimestampMillisecondType>().reinterpret_cast(),
    }
}

/// Builds a column of one of the two SQL types, without a copy.
pub(crate) fn from_counts(counts: &Int64Array, data_type: &DataType) -> ArrayRef {
    match *data_type {
        TIMESTAMP_MICROS => Arc::new(counts.reinterpret_cast::<TimestampMicrosecondType>()),
        _ => Arc::new(counts.reinterpret_cast::<TimestampMillisecondType>()),
    }
}

/// The event times of a column of either SQL type: watermarks, windows and timers use milliseconds.
pub(crate) fn event_times(array: &dyn Array) -> TimestampMillisecondArray {
    match array.as_primitive_opt::<TimestampMicrosecondType>() {
        Some(micros) => micros.unary(|micros| micros.div_euclid(1_000)),
        None => array.as_primitive().clone(),
    }
}

/// Converts counts of one of the two SQL types to microseconds. They saturate, so that their order is kept.
pub(crate) fn micros(array: &dyn Array) -> Int64Array {
    let factor = 1_000 / counts_per_ms(array.data_type());
    counts(array).unary(|count| count.saturating_mul(factor))
}

/// Converts a column of any Arrow timestamp type to one of the two SQL types. A value out of range becomes NULL.
pub(crate) fn convert(array: &dyn Array, data_type: &DataType) -> ArrayRef {
    let (from, to) = (unit_nanos(array.data_type()) as i64, unit_nanos(data_type) as i64);
    let converted = match from > to {
        true => counts(array).unary_opt::<_, Int64Type>(|count| count.checked_mul(from / to)),
        false => counts(array).unary(|count| count.div_euclid(to / from)),
    };
    from_counts(&converted, data_type)
}

pub(crate) fn with_mark(field: &Field, mark: &str) -> Field {
    let mut field = field.clone();
    field.metadata_mut().insert(mark.to_owned(), String::new());
    field
}

/// Marks a primary key column of a source. Its reader must reject a value that it would round, or distinct keys would
/// merge.
pub(crate) fn as_exact_key(field: &Field) -> Field {
    with_mark(field, EXACT_KEY)
}

pub(crate) fn is_exact_key(field: &Field) -> bool {
    field.metadata().contains_key(EXACT_KEY)
}

/// Marks a source column of planner version 1 or 2. Its text of a typed timestamp has only milliseconds, and its
/// nested numbers are milliseconds whatever the option `timestamps` says.
pub(crate) fn as_legacy(field: &Field) -> Field {
    with_mark(field, LEGACY)
}

pub(crate) fn is_legacy(field: &Field) -> bool {
    field.metadata().contains_key(LEGACY)
}

/// The reason for rejecting a value that a TIMESTAMP or DECIMAL key would round.
pub(crate) fn rounded_key_reason(field: &Field) -> String {
    let (unit, remedy) = match *field.data_type() {
        TIMESTAMP_MICROS => ("microseconds", "VARCHAR"),
        DataType::Decimal128(..) => ("the declared scale", "a DECIMAL with a larger scale"),
        _ => ("milliseconds", "TIMESTAMP(6)"),
    };
    let name = field.name();
    format!("{name}: the value is finer than {unit}, so distinct keys could merge; declare the column as {remedy}")
}

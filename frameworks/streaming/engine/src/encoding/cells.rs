//! Row-wise access to the values of a batch, for the encoders. A *cell* is the value of one column in one row.

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, Float64Type, Int32Type, Int64Type, Time64MicrosecondType, TimestampMillisecondType,
};
use arrow_array::{
    Array, BinaryArray, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int32Array, Int64Array, StringArray,
    Time64MicrosecondArray, TimestampMicrosecondArray, TimestampMillisecondArray,
};
use arrow_buffer::NullBuffer;

use crate::batch::{DataType, RecordBatch, TIMESTAMP_MICROS};
use crate::calendar::{DAY, TimePattern};
use crate::timestamp::{NANOS_PER_MICRO, NANOS_PER_MS};

/// A typed view of one column.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cells<'a> {
    nulls: Option<&'a NullBuffer>,
    values: Values<'a>,
}

#[derive(Debug, Clone, Copy)]
enum Values<'a> {
    Booleans(&'a BooleanArray),
    Ints(&'a Int32Array),
    BigInts(&'a Int64Array),
    Doubles(&'a Float64Array),
    Decimals(&'a Decimal128Array, i8),
    Texts(&'a StringArray),
    Timestamps(&'a TimestampMillisecondArray),
    MicroTimestamps(&'a TimestampMicrosecondArray),
    Dates(&'a Date32Array),
    Times(&'a Time64MicrosecondArray),
    Bytes(&'a BinaryArray),
    Nested(&'a dyn Array),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Cell<'a> {
    Null,
    Boolean(bool),
    Integer(i64),
    Double(f64),
    /// An unscaled value and its scale.
    Decimal(i128, i8),
    Text(&'a str),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    TimestampMicros(i64),
    /// Only decoders produce this: no column has nanoseconds.
    TimestampNanos(i128),
    Date(i32),
    /// Microseconds since midnight.
    Time(i64),
    Bytes(&'a [u8]),
    /// An ARRAY or ROW column, and the row index.
    Nested(&'a dyn Array, usize),
}

impl Cell<'_> {
    /// The nanoseconds since the Unix epoch of a timestamp of any precision.
    pub(crate) fn timestamp_nanos(self) -> Option<i128> {
        match self {
            Cell::Timestamp(millis) => Some(i128::from(millis) * NANOS_PER_MS),
            Cell::TimestampMicros(micros) => Some(i128::from(micros) * NANOS_PER_MICRO),
            Cell::TimestampNanos(nanos) => Some(nanos),
            _ => None,
        }
    }

    /// Formats a TIMESTAMP, DATE or TIME with a pattern.
    pub(crate) fn format_with(self, pattern: &TimePattern) -> Option<String> {
        let (millis, micros) = match self {
            Cell::Timestamp(millis) => (millis, 0),
            Cell::Date(day) => (i64::from(day) * DAY, 0),
            Cell::Time(micros) | Cell::TimestampMicros(micros) => (micros.div_euclid(1_000), micros.rem_euclid(1_000)),
            _ => return None,
        };
        let mut text = String::new();
        pattern.write_micros(millis, micros, &mut text);
        Some(text)
    }
}

/// Returns a view of each column. The schema must be one that [`super::rows::BatchBuilder`] accepts.
pub(crate) fn cells(batch: &RecordBatch) -> Vec<Cells<'_>> {
    batch.columns().iter().map(|array| Cells::new(array.as_ref())).collect()
}

impl<'a> Cells<'a> {
    pub(crate) fn new(array: &'a dyn Array) -> Cells<'a> {
        let values = match array.data_type() {
            DataType::Boolean => Values::Booleans(array.as_boolean()),
            DataType::Int32 => Values::Ints(array.as_primitive::<Int32Type>()),
            DataType::Int64 => Values::BigInts(array.as_primitive::<Int64Type>()),
            DataType::Float64 => Values::Doubles(array.as_primitive::<Float64Type>()),
            DataType::Decimal128(_, scale) => Values::Decimals(array.as_primitive::<Decimal128Type>(), *scale),
            DataType::Utf8 => Values::Texts(array.as_string()),
            &TIMESTAMP_MICROS => Values::MicroTimestamps(array.as_primitive()),
            DataType::Timestamp(..) => Values::Timestamps(array.as_primitive::<TimestampMillisecondType>()),
            DataType::Date32 => Values::Dates(array.as_primitive::<Date32Type>()),
            DataType::Time64(_) => Values::Times(array.as_primitive::<Time64MicrosecondType>()),
            DataType::Binary => Values::Bytes(array.as_binary()),
            DataType::List(_) | DataType::Struct(_) => Values::Nested(array),
            other => panic!("cannot encode a column of the unsupported type {other}"),
        };
        Cells {
            nulls: array.nulls(),
            values,
        }
    }

    #[inline]
    pub(crate) fn at(&self, row: usize) -> Cell<'a> {
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return Cell::Null;
        }
        match self.values {
            Values::Booleans(array) => Cell::Boolean(array.value(row)),
            Values::Ints(array) => Cell::Integer(array.value(row).into()),
            Values::BigInts(array) => Cell::Integer(array.value(row)),
            Values::Doubles(array) => Cell::Double(array.value(row)),
            Values::Decimals(array, scale) => Cell::Decimal(array.value(row), scale),
            Values::Texts(array) => Cell::Text(array.value(row)),
            Values::Timestamps(array) => Cell::Timestamp(array.value(row)),
            Values::MicroTimestamps(array) => Cell::TimestampMicros(array.value(row)),
            Values::Dates(array) => Cell::Date(array.value(row)),
            Values::Times(array) => Cell::Time(array.value(row)),
            Values::Bytes(array) => Cell::Bytes(array.value(row)),
            Values::Nested(array) => Cell::Nested(array, row),
        }
    }
}

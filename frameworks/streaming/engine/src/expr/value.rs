//! Scalar values of SQL, as used in literals.

use std::fmt;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, DurationMillisecondType, Float64Type, Int32Type, Int64Type, Time64MicrosecondType,
    TimestampMicrosecondType, TimestampMillisecondType,
};
use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Date32Array, Decimal128Array, DurationMillisecondArray, Float64Array,
    Int32Array, Int64Array, StringArray, Time64MicrosecondArray, TimestampMillisecondArray, new_null_array,
};
use arrow_cast::display::{ArrayFormatter, FormatOptions};

pub use crate::batch::type_name;
use crate::batch::{DataType, EVENT_TIME, TIME, TIMESTAMP_MICROS, TimeUnit};
use crate::encoding::text::{hex, time_text};

/// A single value.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// NULL. Its type is stored in the enclosing expression.
    Null,
    /// TRUE or FALSE.
    Boolean(bool),
    /// An INT.
    Int(i32),
    /// A BIGINT.
    BigInt(i64),
    /// A DOUBLE.
    Double(f64),
    /// A VARCHAR.
    Text(String),
    /// A TIMESTAMP, in milliseconds since the Unix epoch.
    Timestamp(i64),
    /// A DECIMAL.
    Decimal {
        /// The unscaled value.
        digits: i128,
        /// The maximum number of digits.
        precision: u8,
        /// The number of digits after the decimal point.
        scale: i8,
    },
    /// An INTERVAL, in milliseconds.
    Interval(i64),
    /// A DATE, in days since the Unix epoch.
    Date(i32),
    /// An ARRAY, a ROW or a TIMESTAMP(6), as an Arrow array of one row.
    Nested(ArrayRef),
    /// A TIME, in microseconds since midnight.
    Time(i64),
    /// BYTES.
    Bytes(Vec<u8>),
}

/// The type of the difference of two timestamps. No column can have it.
pub const INTERVAL: DataType = DataType::Duration(TimeUnit::Millisecond);

impl Value {
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Value::Text(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            Value::Nested(array) => array.get_array_memory_size(),
            _ => 0,
        }
    }

    /// Converts to an array of one row. The row is NULL if the value has another type.
    pub fn to_array(&self, data_type: &DataType) -> ArrayRef {
        let array: ArrayRef = match self {
            Value::Null => return new_null_array(data_type, 1),
            Value::Boolean(value) => Arc::new(BooleanArray::from(vec![*value])),
            Value::Int(value) => Arc::new(Int32Array::from(vec![*value])),
            Value::BigInt(value) => Arc::new(Int64Array::from(vec![*value])),
            Value::Double(value) => Arc::new(Float64Array::from(vec![*value])),
            Value::Text(value) => Arc::new(StringArray::from(vec![value.as_str()])),
            Value::Timestamp(value) => Arc::new(TimestampMillisecondArray::from(vec![*value])),
            Value::Interval(value) => Arc::new(DurationMillisecondArray::from(vec![*value])),
            Value::Date(value) => Arc::new(Date32Array::from(vec![*value])),
            Value::Time(value) => Arc::new(Time64MicrosecondArray::from(vec![*value])),
            Value::Bytes(value) => Arc::new(BinaryArray::from(vec![value.as_slice()])),
            Value::Nested(array) => Arc::clone(array),
            Value::Decimal {
                digits,
                precision,
                scale,
            } => {
                let array = Decimal128Array::from(vec![*digits]).with_precision_and_scale(*precision, *scale);
                match array {
                    Ok(array) => Arc::new(array),
                    Err(_) => return new_null_array(data_type, 1),
                }
            }
        };
        if array.data_type() == data_type {
            array
        } else {
            new_null_array(data_type, 1)
        }
    }

    /// Returns the value in a row of an array, or NULL if the array has no SQL type.
    pub fn from_array(array: &dyn Array, row: usize) -> Value {
        if row >= array.len() || array.is_null(row) {
            return Value::Null;
        }
        match *array.data_type() {
            DataType::Boolean => Value::Boolean(array.as_boolean().value(row)),
            DataType::Int32 => Value::Int(array.as_primitive::<Int32Type>().value(row)),
            DataType::Int64 => Value::BigInt(array.as_primitive::<Int64Type>().value(row)),
            DataType::Float64 => Value::Double(array.as_primitive::<Float64Type>().value(row)),
            DataType::Utf8 => Value::Text(array.as_string::<i32>().value(row).to_owned()),
            EVENT_TIME => Value::Timestamp(array.as_primitive::<TimestampMillisecondType>().value(row)),
            INTERVAL => Value::Interval(array.as_primitive::<DurationMillisecondType>().value(row)),
            DataType::Decimal128(precision, scale) => Value::Decimal {
                digits: array.as_primitive::<Decimal128Type>().value(row),
                precision,
                scale,
            },
            DataType::Date32 => Value::Date(array.as_primitive::<Date32Type>().value(row)),
            TIME => Value::Time(array.as_primitive::<Time64MicrosecondType>().value(row)),
            DataType::Binary => Value::Bytes(array.as_binary::<i32>().value(row).to_vec()),
            DataType::List(_) | DataType::Struct(_) | TIMESTAMP_MICROS => Value::Nested(array.slice(row, 1)),
            _ => Value::Null,
        }
    }

    /// The microseconds of a TIMESTAMP(6).
    pub(super) fn as_timestamp_micros(&self) -> Option<i64> {
        match self {
            Value::Nested(array) => Some(array.as_primitive_opt::<TimestampMicrosecondType>()?.value(0)),
            _ => None,
        }
    }

    fn arrow_text(&self, timestamp_format: Option<&str>) -> Option<String> {
        let array = self.to_array(&self.data_type()?);
        let options = FormatOptions::new().with_timestamp_format(timestamp_format);
        let formatter = ArrayFormatter::try_new(array.as_ref(), &options).ok()?;
        formatter.value(0).try_to_string().ok()
    }

    /// The type of the value, unless it is NULL.
    pub fn data_type(&self) -> Option<DataType> {
        Some(match self {
            Value::Null => return None,
            Value::Boolean(_) => DataType::Boolean,
            Value::Int(_) => DataType::Int32,
            Value::BigInt(_) => DataType::Int64,
            Value::Double(_) => DataType::Float64,
            Value::Text(_) => DataType::Utf8,
            Value::Timestamp(_) => EVENT_TIME,
            Value::Decimal { precision, scale, .. } => DataType::Decimal128(*precision, *scale),
            Value::Interval(_) => INTERVAL,
            Value::Date(_) => DataType::Date32,
            Value::Time(_) => TIME,
            Value::Bytes(_) => DataType::Binary,
            Value::Nested(array) => array.data_type().clone(),
        })
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Null => f.write_str("NULL"),
            Value::Boolean(true) => f.write_str("TRUE"),
            Value::Boolean(false) => f.write_str("FALSE"),
            Value::Int(value) => write!(f, "{value}"),
            Value::BigInt(value) => write!(f, "{value}"),
            Value::Double(value) => write!(f, "{value:?}"),
            Value::Text(value) => write!(f, "'{}'", value.replace('\'', "''")),
            Value::Timestamp(_) => match self.arrow_text(Some("%Y-%m-%d %H:%M:%S%.3f")) {
                Some(text) => write!(f, "TIMESTAMP '{text}'"),
                None => f.write_str("TIMESTAMP"),
            },
            _ if self.as_timestamp_micros().is_some() => match self.arrow_text(Some("%Y-%m-%d %H:%M:%S%.6f")) {
                Some(text) => write!(f, "TIMESTAMP(6) '{text}'"),
                None => f.write_str("TIMESTAMP(6)"),
            },
            Value::Decimal { scale, .. } => match self.arrow_text(None) {
                Some(text) => f.write_str(&text),
                None => write!(f, "DECIMAL with {scale} places"),
            },
            Value::Interval(ms) => write!(f, "INTERVAL '{}' SECOND", Seconds(*ms)),
            Value::Time(micros) => write!(f, "TIME '{}'", time_text(*micros)),
            Value::Bytes(bytes) => write!(f, "X'{}'", hex(bytes)),
            Value::Date(_) | Value::Nested(_) => {
                let array = match self {
                    Value::Nested(array) => Arc::clone(array),
                    date => date.to_array(&DataType::Date32),
                };
                let options = FormatOptions::new();
                let text = ArrayFormatter::try_new(array.as_ref(), &options).map(|texts| texts.value(0).to_string());
                match (self, text) {
                    (Value::Date(_), Ok(text)) => write!(f, "DATE '{text}'"),
                    (_, Ok(text)) => f.write_str(&text),
                    _ => f.write_str("?"),
                }
            }
        }
    }
}

/// Milliseconds, formatted as seconds.
struct Seconds(i64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let ms = self.0.unsigned_abs();
        match ms % 1_000 {
            0 => write!(f, "{sign}{}", ms / 1_000),
            rest => write!(f, "{sign}{}.{rest:03}", ms / 1_000),
        }
    }
}

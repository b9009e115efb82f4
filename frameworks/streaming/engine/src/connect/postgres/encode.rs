//! Conversion of columns to PostgreSQL's binary format. Each SQL type is sent as one PostgreSQL type, its
//! [`wire_type`], and the server casts it to the type of the table's column.

use std::error::Error;
use std::ops::Range;

use arrow_array::Array;
use arrow_array::cast::AsArray as _;
use bytes::{BufMut as _, BytesMut};
use tokio_postgres::types::{IsNull, Kind, ToSql, Type, to_sql_checked};

use super::numeric;
use crate::batch::{DataType, EVENT_TIME, TIME, TIMESTAMP_MICROS};
use crate::calendar::DAY;
use crate::encoding::cells::{Cell, Cells};
use crate::encoding::json_nested;
use crate::encoding::text::Timestamps;

/// PostgreSQL's epoch, 2000-01-01, in days and in milliseconds after the Unix epoch.
pub(super) const EPOCH_DAYS: i32 = 10_957;
pub(super) const EPOCH_MS: i64 = EPOCH_DAYS as i64 * DAY;
/// The valid ranges of PostgreSQL's `date` and `timestamp`, relative to the Unix epoch.
const DAYS: Range<i32> = -2_440_588..2_145_042_906;
const MILLISECONDS: Range<i64> = DAYS.start as i64 * DAY..9_224_318_016_000_000;

/// A value that PostgreSQL cannot store, and the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unrepresentable(&'static str);

const NUL: Unrepresentable = Unrepresentable("text with a NUL character");

/// Returns the PostgreSQL type in which values of a SQL type are sent. ROWs, nested arrays and arrays of ROWs are sent
/// as `json`.
pub(super) fn wire_type(data_type: &DataType) -> Option<Type> {
    match data_type {
        DataType::List(item) if !item.data_type().is_nested() => array_type(item.data_type()),
        DataType::List(item) => wire_type(item.data_type()).map(|_| Type::JSON),
        DataType::Struct(fields) => {
            let is_supported = fields.iter().all(|field| wire_type(field.data_type()).is_some());
            is_supported.then_some(Type::JSON)
        }
        _ => match array_type(data_type)?.kind() {
            Kind::Array(element) => Some(element.clone()),
            _ => None,
        },
    }
}

/// Returns the PostgreSQL type in which an array of a scalar SQL type is sent.
pub(super) fn array_type(element: &DataType) -> Option<Type> {
    Some(match element {
        DataType::Boolean => Type::BOOL_ARRAY,
        DataType::Int32 => Type::INT4_ARRAY,
        DataType::Int64 => Type::INT8_ARRAY,
        DataType::Float64 => Type::FLOAT8_ARRAY,
        DataType::Decimal128(..) => Type::NUMERIC_ARRAY,
        DataType::Utf8 => Type::TEXT_ARRAY,
        DataType::Binary => Type::BYTEA_ARRAY,
        &EVENT_TIME | &TIMESTAMP_MICROS => Type::TIMESTAMPTZ_ARRAY,
        DataType::Date32 => Type::DATE_ARRAY,
        &TIME => Type::TIME_ARRAY,
        _ => return None,
    })
}

/// Appends a value of type `wire` with its length, as in a row of COPY and in an array. Appends nothing on failure.
pub(super) fn put_field(cell: Cell<'_>, wire: &Type, output: &mut BytesMut) -> Result<(), Unrepresentable> {
    let start = output.len();
    output.put_i32(-1);
    if matches!(cell, Cell::Null) {
        return Ok(());
    }
    put_value(cell, wire, output).inspect_err(|_| output.truncate(start))?;
    let length = (output.len() - start - 4) as i32;
    output[start..start + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

fn put_value(cell: Cell<'_>, wire: &Type, output: &mut BytesMut) -> Result<(), Unrepresentable> {
    match cell {
        Cell::Null => {}
        Cell::Boolean(value) => output.put_u8(value.into()),
        Cell::Integer(value) if *wire == Type::INT4 => output.put_i32(value as i32),
        Cell::Integer(value) | Cell::Time(value) => output.put_i64(value),
        Cell::Double(value) => output.put_f64(value),
        Cell::Decimal(unscaled, scale) => numeric::encode(unscaled, scale, output),
        Cell::Text(text) if text.contains('\0') => return Err(NUL),
        Cell::Text(text) => output.put_slice(text.as_bytes()),
        Cell::Bytes(bytes) => output.put_slice(bytes),
        Cell::Timestamp(millis) if MILLISECONDS.contains(&millis) => output.put_i64((millis - EPOCH_MS) * 1_000),
        Cell::TimestampMicros(micros) if MILLISECONDS.contains(&micros.div_euclid(1_000)) => {
            output.put_i64(micros - EPOCH_MS * 1_000);
        }
        Cell::Date(days) if DAYS.contains(&days) => output.put_i32(days - EPOCH_DAYS),
        Cell::Timestamp(_) | Cell::TimestampMicros(_) | Cell::TimestampNanos(_) | Cell::Date(_) => {
            return Err(Unrepresentable("a date that is out of range"));
        }
        Cell::Nested(array, row) => match wire.kind() {
            Kind::Array(element) => {
                let list = array.as_list::<i32>();
                let (cells, offsets) = (Cells::new(list.values()), list.value_offsets());
                let elements = offsets[row] as usize..offsets[row + 1] as usize;
                put_array_header(element, elements.len(), output);
                for index in elements {
                    put_field(cells.at(index), element, output)?;
                }
            }
            _ => {
                let mut json = Vec::new();
                json_nested::write(array, row, Timestamps::Iso, &mut json);
                if has_escaped_nul(&json) {
                    return Err(NUL);
                }
                output.put_slice(&json);
            }
        },
    }
    Ok(())
}

fn has_escaped_nul(json: &[u8]) -> bool {
    memchr::memmem::find_iter(json, b"\\u0000").any(|offset| {
        let backslashes = json[..offset].iter().rev().take_while(|byte| **byte == b'\\');
        backslashes.count() % 2 == 0
    })
}

fn put_array_header(element: &Type, length: usize, output: &mut BytesMut) {
    // One dimension, no flags, the type of the elements, the length and the lower bound.
    for field in [1, 0, element.oid(), length as u32, 1] {
        output.put_u32(field);
    }
}

/// A whole column as one statement parameter, whose type must be the column's [`array_type`]. A value that PostgreSQL
/// cannot store is sent as NULL, so it equals nothing.
#[derive(Debug)]
pub(super) struct ArrayParameter<'a>(pub(super) &'a dyn Array);

impl ToSql for ArrayParameter<'_> {
    fn to_sql(&self, wire: &Type, output: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let (Kind::Array(element), true) = (wire.kind(), array_type(self.0.data_type()).as_ref() == Some(wire)) else {
            return Err(format!(
                "a column of type {} cannot be sent as the PostgreSQL type {wire}",
                self.0.data_type()
            )
            .into());
        };
        let cells = Cells::new(self.0);
        put_array_header(element, self.0.len(), output);
        for row in 0..self.0.len() {
            put_field(cells.at(row), element, output).or_else(|_| put_field(Cell::Null, element, output))?;
        }
        Ok(IsNull::No)
    }

    fn accepts(wire: &Type) -> bool {
        matches!(wire.kind(), Kind::Array(_))
    }

    to_sql_checked!();
}

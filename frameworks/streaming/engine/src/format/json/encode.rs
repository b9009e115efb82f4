//! From rows to JSON: an object a row, with its columns in order.

use crate::batch::{RecordBatch, SchemaRef};
use crate::calendar::TimePattern;
use crate::format::cells::{Cell, cells};
use crate::format::patterns::Patterns;
use crate::format::rows::Rows;
use crate::format::text::{self, Timestamps};
use crate::format::{Encoder, Records};
use crate::options::OptionError;

/// Writes objects.
#[derive(Debug)]
pub(in crate::format) struct JsonEncoder {
    /// What stands before each value.
    names: Vec<Vec<u8>>,
    timestamps: Timestamps,
    /// How the moments of columns are written, where that is said.
    patterns: Vec<Option<TimePattern>>,
}

impl JsonEncoder {
    pub(in crate::format) fn new(
        schema: &SchemaRef,
        timestamps: Timestamps,
        patterns: &Patterns,
    ) -> Result<JsonEncoder, OptionError> {
        Rows::new(schema, patterns)?;
        patterns.check(schema)?;
        let name = |(place, name): (usize, &str)| {
            let mut before = vec![if place == 0 { b'{' } else { b',' }];
            put_text(name, &mut before);
            before.push(b':');
            before
        };
        let names = schema.fields().iter().map(|field| field.name().as_str());
        Ok(JsonEncoder {
            names: names.enumerate().map(name).collect(),
            timestamps,
            patterns: patterns.by_column(schema),
        })
    }
}

/// Appends a value.
#[inline]
pub(super) fn put(timestamps: Timestamps, cell: Cell<'_>, bytes: &mut Vec<u8>) {
    match cell {
        Cell::Null => bytes.extend_from_slice(b"null"),
        Cell::Boolean(value) => bytes.extend_from_slice(if value { b"true" } else { b"false" }),
        Cell::Integer(value) => text::write_integer(value, bytes),
        Cell::Double(value) if value.is_finite() => text::write_double(value, bytes),
        // JSON has no word for them, but the decoder reads their names.
        Cell::Double(value) => quoted(bytes, |bytes| text::write_double(value, bytes)),
        Cell::Decimal(value, scale) => text::write_decimal(value, scale, bytes),
        Cell::Text(value) => put_text(value, bytes),
        Cell::Timestamp(value) if timestamps == Timestamps::Iso => {
            quoted(bytes, |bytes| text::write_timestamp(value, bytes));
        }
        Cell::Timestamp(value) => timestamps.write(value, bytes),
        Cell::Date(value) => quoted(bytes, |bytes| text::write_date(value.into(), bytes)),
        Cell::Time(value) => quoted(bytes, |bytes| text::write_time(value, bytes)),
        Cell::Bytes(value) => quoted(bytes, |bytes| text::write_base64(value, bytes)),
        Cell::Nested(array, row) => super::write_nested(array, row, timestamps, bytes),
    }
}

impl Encoder for JsonEncoder {
    fn encode(&mut self, batch: &RecordBatch, records: &mut Records) {
        let cells = cells(batch);
        for row in 0..batch.num_rows() {
            if cells.is_empty() {
                records.bytes.push(b'{');
            }
            for ((cells, name), pattern) in cells.iter().zip(&self.names).zip(&self.patterns) {
                records.bytes.extend_from_slice(name);
                match pattern.as_ref().and_then(|pattern| cells.at(row).by_pattern(pattern)) {
                    Some(text) => put_text(&text, &mut records.bytes),
                    None => put(self.timestamps, cells.at(row), &mut records.bytes),
                }
            }
            records.bytes.push(b'}');
            records.end();
        }
    }
}

fn quoted(bytes: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    bytes.push(b'"');
    write(bytes);
    bytes.push(b'"');
}

pub(super) fn put_text(text: &str, bytes: &mut Vec<u8>) {
    bytes.push(b'"');
    let mut begin = 0;
    for (at, &byte) in text.as_bytes().iter().enumerate() {
        let escape = match byte {
            b'"' | b'\\' => byte,
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            0..0x20 => b'u',
            _ => continue,
        };
        bytes.extend_from_slice(&text.as_bytes()[begin..at]);
        bytes.extend_from_slice(&[b'\\', escape]);
        if escape == b'u' {
            let digit = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
            bytes.extend_from_slice(&[b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
        }
        begin = at + 1;
    }
    bytes.extend_from_slice(&text.as_bytes()[begin..]);
    bytes.push(b'"');
}

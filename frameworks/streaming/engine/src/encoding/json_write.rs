//! JSON encoding of single values.

use super::cells::Cell;
use super::text::{self, Timestamps};

#[inline]
pub(crate) fn put(timestamps: Timestamps, cell: Cell<'_>, bytes: &mut Vec<u8>) {
    match cell {
        Cell::Null => bytes.extend_from_slice(b"null"),
        Cell::Boolean(value) => bytes.extend_from_slice(if value { b"true" } else { b"false" }),
        Cell::Integer(value) => text::write_integer(value, bytes),
        Cell::Double(value) if value.is_finite() => text::write_double(value, bytes),
        // JSON has no literals for NaN and infinity, but the decoder accepts their names.
        Cell::Double(value) => quoted(bytes, |bytes| text::write_double(value, bytes)),
        Cell::Decimal(value, scale) => text::write_decimal(value, scale, bytes),
        Cell::Text(value) => put_text(value, bytes),
        Cell::Timestamp(value) if timestamps == Timestamps::Iso => {
            quoted(bytes, |bytes| text::write_timestamp(value, bytes));
        }
        Cell::Timestamp(value) => timestamps.write(value, bytes),
        Cell::TimestampMicros(value) if timestamps == Timestamps::Iso => {
            quoted(bytes, |bytes| timestamps.write_micros(value, bytes));
        }
        Cell::TimestampMicros(value) => timestamps.write_micros(value, bytes),
        Cell::TimestampNanos(value) => quoted(bytes, |bytes| text::write_timestamp_nanos(value, 3, bytes)),
        Cell::Date(value) => quoted(bytes, |bytes| text::write_date(value.into(), bytes)),
        Cell::Time(value) => quoted(bytes, |bytes| text::write_time(value, bytes)),
        Cell::Bytes(value) => quoted(bytes, |bytes| text::write_base64(value, bytes)),
        Cell::Nested(array, row) => super::json_nested::write(array, row, timestamps, bytes),
    }
}

fn quoted(bytes: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    bytes.push(b'"');
    write(bytes);
    bytes.push(b'"');
}

pub(crate) fn put_text(text: &str, bytes: &mut Vec<u8>) {
    bytes.push(b'"');
    let mut start = 0;
    for (offset, &byte) in text.as_bytes().iter().enumerate() {
        let escape = match byte {
            b'"' | b'\\' => byte,
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            0..0x20 => b'u',
            _ => continue,
        };
        bytes.extend_from_slice(&text.as_bytes()[start..offset]);
        bytes.extend_from_slice(&[b'\\', escape]);
        if escape == b'u' {
            let digit = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
            bytes.extend_from_slice(&[b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
        }
        start = offset + 1;
    }
    bytes.extend_from_slice(&text.as_bytes()[start..]);
    bytes.push(b'"');
}

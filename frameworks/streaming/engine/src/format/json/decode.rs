//! Schema-directed JSON decoding. Members that no column uses are skipped without being parsed into values.

use super::{not_json, strip_registry_prefix};
use crate::batch::RecordBatch;
use crate::encoding::json_scan::{Malformed, Number, Scanner};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::{BatchBuilder, Column, Values, put};
use crate::encoding::text::{self, Timestamps};
use crate::format::column_lookup::{ColumnLookup, NameMatch};
use crate::format::{Columns, DecodeError, Decoder};
use crate::options::OptionError;

#[derive(Debug)]
pub(in crate::format) struct JsonDecoder {
    rows: BatchBuilder,
    names: ColumnLookup,
    /// The sequence of members in an earlier record. Most records repeat this sequence, so the decoder first tries to
    /// match it byte for byte, without looking up names.
    shape: Vec<Member>,
    /// The number of mismatching records since `shape` was learned.
    mismatches: u32,
    timestamps: Timestamps,
    unescaped: Vec<u8>,
}

#[derive(Debug)]
struct Member {
    /// The exact bytes between the previous value and this member's value: `,"name":`.
    prefix: Box<[u8]>,
    /// The column that the member maps to.
    column: NameMatch,
}

/// After this many records that do not match it, the `shape` is learned again from the next record.
const MISMATCHES_MAX: u32 = 64;
/// The maximum number of members in a shape.
const MEMBERS_MAX: usize = 1_024;

enum RecordError {
    Malformed,
    NotUtf8,
    NotObject,
    /// The column with this index cannot hold the value.
    Mistyped(usize),
    /// The NOT NULL column with this index got `null`.
    Null(usize),
    /// The record has no member for a NOT NULL column.
    Missing(DecodeError),
}

impl From<Malformed> for RecordError {
    fn from(_: Malformed) -> RecordError {
        RecordError::Malformed
    }
}

impl JsonDecoder {
    pub(in crate::format) fn new(
        columns: &Columns,
        timestamps: Timestamps,
        patterns: &Patterns,
    ) -> Result<JsonDecoder, OptionError> {
        patterns.check(columns.declared())?;
        Ok(JsonDecoder {
            rows: BatchBuilder::new(columns.wanted(), patterns)?
                .with_defaults(columns.defaults())
                .with_nested_timestamps(timestamps),
            names: ColumnLookup::new(columns),
            shape: Vec::new(),
            mismatches: 0,
            timestamps,
            unescaped: Vec::new(),
        })
    }

    fn object(&mut self, scanner: &mut Scanner<'_>) -> Result<(), RecordError> {
        if self.mismatches > MISMATCHES_MAX {
            self.mismatches = 0;
            self.shape.clear();
        }
        let is_learning = self.shape.is_empty();
        let (mut expected, mut matches_shape) = (0, true);
        loop {
            // Up to two expected members may be missing, so try the next three. Only the first member's prefix has the
            // opening brace.
            let lookahead_end = if expected == 0 { 1 } else { expected + 3 };
            let matched = (expected..lookahead_end.min(self.shape.len()))
                .find(|index| !is_learning && scanner.consume(&self.shape[*index].prefix));
            let column = match matched {
                Some(index) => {
                    expected = index + 1;
                    // This record may have more whitespace after the colon.
                    scanner.skip_whitespace();
                    self.shape[index].column
                }
                None => match self.name(scanner, is_learning)? {
                    Some(column) => {
                        expected = expected.max(1);
                        matches_shape = false;
                        column
                    }
                    None => break,
                },
            };
            match column {
                NameMatch::Column(column) => self.value(column, scanner)?,
                // An exact name takes precedence over a case-insensitive match.
                NameMatch::CaseInsensitive(column) if !self.rows.has(column) => self.value(column, scanner)?,
                _ => drop(scanner.value(&mut self.unescaped)?),
            }
            if scanner.peek() == b'}' {
                scanner.advance();
                break;
            }
        }
        scanner.skip_whitespace();
        if !scanner.is_at_end() {
            return Err(RecordError::Malformed);
        }
        if scanner.has_non_ascii() {
            text::utf8(scanner.slice_from(0)).map_err(|_| RecordError::NotUtf8)?;
        }
        self.mismatches += u32::from(!matches_shape && !is_learning);
        self.rows.end().map_err(RecordError::Missing)
    }

    /// Reads a brace or comma and the following member name. Returns its column, or `None` at the end of the object.
    #[inline(never)]
    fn name(&mut self, scanner: &mut Scanner<'_>, is_learning: bool) -> Result<Option<NameMatch>, RecordError> {
        let start = scanner.offset();
        let is_first = start == 0;
        match (scanner.skip_whitespace(), is_first) {
            (b'{', true) | (b',', false) => scanner.advance(),
            (b'}', false) => {
                scanner.advance();
                return Ok(None);
            }
            (_, true) => {
                scanner.value(&mut self.unescaped)?;
                scanner.skip_whitespace();
                return Err(if scanner.is_at_end() {
                    RecordError::NotObject
                } else {
                    RecordError::Malformed
                });
            }
            _ => return Err(RecordError::Malformed),
        }
        match scanner.skip_whitespace() {
            b'"' => {}
            b'}' if is_first => {
                scanner.advance();
                return Ok(None);
            }
            _ => return Err(RecordError::Malformed),
        }
        let name = scanner.string(&mut self.unescaped)?.content(&self.unescaped);
        let column = self.names.find(name);
        scanner.expect(b':')?;
        scanner.skip_whitespace();
        let prefix = scanner.slice_from(start);
        // The shape must start with the opening brace, or else it would match a record without one.
        let fits_shape = is_first == self.shape.is_empty() && self.shape.len() < MEMBERS_MAX;
        if is_learning && fits_shape && prefix.is_ascii() {
            let prefix = prefix.into();
            self.shape.push(Member { prefix, column });
        }
        Ok(Some(column))
    }

    #[inline]
    fn value(&mut self, index: usize, scanner: &mut Scanner<'_>) -> Result<(), RecordError> {
        let column = self.rows.column(index);
        // Fast path for the most common types.
        match &mut column.values {
            Values::BigInts(values) => {
                if let Some(value) = scanner.integer() {
                    values.push(value);
                    return Ok(());
                }
            }
            Values::Timestamps(values) if self.timestamps == Timestamps::Milliseconds => {
                if let Some(value) = scanner.integer() {
                    values.push(value);
                    return Ok(());
                }
            }
            _ => {}
        }
        let next = scanner.peek();
        if next == b'n' {
            scanner.expect_literal(b"null")?;
            return if column.null() {
                Ok(())
            } else {
                Err(RecordError::Null(index))
            };
        }
        let fits = match next {
            b'"' => {
                let text = scanner.string(&mut self.unescaped)?.content(&self.unescaped);
                column.put_text(text, self.timestamps)
            }
            b'-' | b'0'..=b'9' => put_number(column, &scanner.number()?, self.timestamps),
            b't' | b'f' => {
                let word: &[u8] = if next == b't' { b"true" } else { b"false" };
                scanner.expect_literal(word)?;
                // `true` would pass as base64.
                !matches!(column.values, Values::Bytes(_)) && column.put_text(word, self.timestamps)
            }
            // An array or object is kept as raw JSON text.
            _ => {
                let text = scanner.value(&mut self.unescaped)?;
                column.put_json(text)
            }
        };
        if fits {
            Ok(())
        } else {
            Err(RecordError::Mistyped(index))
        }
    }

    #[cold]
    fn reject(&mut self, error: &RecordError, record: &[u8]) -> DecodeError {
        self.rows.roll_back();
        let json = strip_registry_prefix(record);
        if json.len() < record.len() && json.trim_ascii_start().first() != Some(&b'{') {
            return not_json(record);
        }
        if let Err(decode_error) = text::utf8(json) {
            return decode_error;
        }
        match error {
            RecordError::Malformed | RecordError::NotUtf8 => DecodeError::new("not JSON"),
            RecordError::NotObject => DecodeError::new("not a JSON object"),
            RecordError::Mistyped(column) => self.rows.mistyped(*column),
            RecordError::Null(column) => self.rows.missing(*column),
            RecordError::Missing(decode_error) => decode_error.clone(),
        }
    }
}

#[inline]
fn put_number(column: &mut Column, number: &Number<'_>, timestamps: Timestamps) -> bool {
    // Programs that keep all numbers as DOUBLE write `5.0`.
    let int64 = || {
        number
            .integer()
            .or_else(|| text::parse_integer(text::strip_zero_fraction(number.text)))
    };
    let int32 = || int64().and_then(|number| i32::try_from(number).ok());
    match &mut column.values {
        Values::Booleans(_) | Values::Times(_) | Values::Bytes(_) => false,
        Values::Dates(values) if timestamps == Timestamps::Iso => put(values, text::parse_date(number.text)),
        Values::Ints(values) | Values::Dates(values) => put(values, int32()),
        Values::BigInts(values) => put(values, int64()),
        Values::Doubles(values) => put(values, number.double()),
        Values::Decimals {
            values,
            precision,
            scale,
            is_key: false,
        } => put(values, text::parse_decimal(number.text, *precision, *scale)),
        Values::Texts(texts) => texts.put(number.text),
        Values::Decimals { .. } | Values::Patterned { .. } | Values::PreciseTimestamps { .. } => {
            column.put_text(number.text, timestamps)
        }
        Values::Nested { .. } => false,
        Values::Timestamps(values) => match timestamps {
            Timestamps::Milliseconds => put(values, int64()),
            _ => put(values, timestamps.parse_number(text::strip_zero_fraction(number.text))),
        },
    }
}

impl Decoder for JsonDecoder {
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let read = self.object(&mut Scanner::new(strip_registry_prefix(record)));
        read.map_err(|error| self.reject(&error, record))
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn take(&mut self) -> RecordBatch {
        self.rows.take()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::batch::{DataType, Field, Schema};

    fn decoder() -> JsonDecoder {
        let columns = Columns::all(&Arc::new(Schema::new(vec![Field::new("id", DataType::Int64, true)])));
        JsonDecoder::new(&columns, Timestamps::Milliseconds, &Patterns::default()).unwrap()
    }

    #[test]
    fn whitespace_after_a_colon_may_differ_between_records() {
        let (mut spaced, mut compact) = (decoder(), decoder());
        for record in [r#"{"id":1,"x":[]}"#, r#"{"id": 1,"x": []}"#, "{\"id\":\t 1,\"x\":\n2}"] {
            spaced.record(record.as_bytes()).unwrap();
            compact.record(br#"{"id":1}"#).unwrap();
        }
        assert_eq!(spaced.take(), compact.take());
    }

    #[test]
    fn a_record_without_its_opening_brace_is_rejected_after_any_other_record() {
        for earlier in [r#"{"é":1,"id":2}"#, r#"{"x":1,"id":2}"#] {
            let mut decoder = decoder();
            decoder.record(earlier.as_bytes()).unwrap();
            assert_eq!(decoder.record(br#","id":3}"#).unwrap_err().to_string(), "not JSON");
            decoder.record(earlier.as_bytes()).unwrap();
            assert_eq!(decoder.rows(), 2);
        }
    }
}

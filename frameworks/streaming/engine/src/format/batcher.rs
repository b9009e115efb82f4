//! Batching of decoded records, with size limits and rejection of invalid records.

use std::borrow::Cow;

use super::charset::Charset;
use super::{DecodeError, Decoder, Decoding, Piece, WriterSchema};
use crate::batch::ROWS_MAX;
use crate::read_result::ReadResult;

/// The total record size at which a batch is closed. Also the upper limit for one record.
pub const BATCH_BYTES_MAX: usize = 64 << 20;

/// The growth of [`Batcher::expanded_bytes`] at which a source ends a read. A limit on rows or input bytes is not
/// enough, because each row gets a copy of its schema's enum symbols and nested field names.
pub(crate) const EXPANDED_BYTES_PER_READ: u64 = 4 << 20;

/// The UTF-8 byte order mark, which is not part of a record.
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[inline]
pub(crate) fn strip_bom(record: &[u8]) -> &[u8] {
    match record.first() {
        Some(0xef) => record.strip_prefix(BYTE_ORDER_MARK).unwrap_or(record),
        _ => record,
    }
}

/// The blank lines that a format skips.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SkipBlankLines {
    /// Every line is a record.
    Never,
    /// Empty lines.
    Empty,
    /// Empty and whitespace-only lines.
    Whitespace,
}

impl SkipBlankLines {
    #[inline]
    fn skips(self, line: &[u8]) -> bool {
        match self {
            SkipBlankLines::Never => false,
            SkipBlankLines::Empty => line.is_empty(),
            SkipBlankLines::Whitespace => {
                line.first().is_none_or(u8::is_ascii_whitespace) && line.trim_ascii().is_empty()
            }
        }
    }
}

/// Decodes records into batches, and collects the rejected ones.
#[derive(Debug)]
pub struct Batcher {
    decoder: Box<dyn Decoder>,
    charset: Option<Charset>,
    record_bytes_max: usize,
    skip_blank_lines: SkipBlankLines,
    is_binary: bool,
    bytes: usize,
    expanded_bytes: u64,
    /// The part of `expanded_bytes` that is in finished batches.
    flushed_bytes: u64,
}

impl Batcher {
    /// Creates a batcher for a source's format options.
    pub fn new(decoding: &Decoding) -> Batcher {
        Batcher {
            decoder: decoding.decoder(),
            charset: decoding.charset,
            record_bytes_max: decoding.record_bytes_max(),
            skip_blank_lines: decoding.skip_blank_lines(),
            is_binary: decoding.is_binary(),
            bytes: 0,
            expanded_bytes: 0,
            flushed_bytes: 0,
        }
    }

    /// Decodes a record. `location` describes where the record came from, and is called only if the record is rejected.
    #[inline]
    pub fn record(&mut self, record: &[u8], location: impl FnOnce() -> String, result: &mut ReadResult) {
        if record.len() > self.record_bytes_max {
            return self.too_long(record, location, result);
        }
        let record = if self.is_binary { record } else { strip_bom(record) };
        let decoded = match self.charset {
            None => self.decoder.record(record),
            Some(charset) => charset.utf8(record).and_then(|record| self.decoder.record(&record)),
        };
        if let Err(decode_error) = decoded {
            result.reject(&decode_error, location(), record);
            return;
        }
        self.count(record.len(), result);
    }

    /// Processes a tombstone, a record with a key but no value. See [`Decoder::tombstone`].
    pub fn tombstone(&mut self, key: &[u8], result: &mut ReadResult) {
        if key.len() <= self.record_bytes_max {
            self.decoder.tombstone(key);
            self.count(key.len(), result);
        }
    }

    /// See [`Decoder::missing_schema`].
    #[inline]
    pub fn missing_schema(&self, record: &[u8]) -> Option<u32> {
        self.decoder.missing_schema(record)
    }

    /// See [`Decoder::add_schema`].
    pub fn add_schema(&mut self, id: u32, schema: &WriterSchema) {
        self.decoder.add_schema(id, schema);
    }

    /// Accounts for a record of `bytes`, and closes the batch if it is full.
    #[inline]
    fn count(&mut self, bytes: usize, result: &mut ReadResult) {
        self.bytes += bytes;
        let buffered_bytes = self.decoder.expanded_bytes();
        self.expanded_bytes = self.flushed_bytes + buffered_bytes as u64;
        if self.decoder.rows() >= ROWS_MAX || self.bytes.max(buffered_bytes) >= BATCH_BYTES_MAX {
            self.finish(result);
        }
    }

    /// Decodes a line of a file or stream. Skips blank lines, depending on the format.
    #[inline]
    pub fn line(&mut self, piece: Piece<'_>, location: impl FnOnce() -> String, result: &mut ReadResult) {
        match piece {
            Piece::Line(line) if self.skip_blank_lines.skips(line) => {}
            Piece::Line(line) => self.record(line, location, result),
            Piece::TooLong(beginning) => self.too_long(beginning, location, result),
        }
    }

    /// Reads the column names from a header line. Returns false for a blank line, after which the header is still
    /// expected.
    ///
    /// # Errors
    /// If the header names none of the declared columns.
    pub fn header(&mut self, piece: Piece<'_>) -> Result<bool, DecodeError> {
        match piece {
            Piece::Line(line) if strip_bom(line).trim_ascii().is_empty() => Ok(false),
            Piece::Line(line) => {
                let line = match self.charset {
                    None => Cow::Borrowed(strip_bom(line)),
                    Some(charset) => charset.utf8(strip_bom(line))?,
                };
                self.decoder.header(&line).map(|()| true)
            }
            Piece::TooLong(_) => Err(DecodeError::too_long(self.record_bytes_max)),
        }
    }

    /// Rejects an oversized record, of which only `beginning` was kept.
    #[cold]
    pub fn too_long(&mut self, beginning: &[u8], location: impl FnOnce() -> String, result: &mut ReadResult) {
        let decode_error = DecodeError::too_long(self.record_bytes_max);
        result.reject(&decode_error, location(), beginning);
    }

    /// The number of buffered rows.
    pub fn rows(&self) -> usize {
        self.decoder.rows()
    }

    /// The sum of [`Decoder::expanded_bytes`] over all batches so far, including the unfinished one.
    pub(crate) fn expanded_bytes(&self) -> u64 {
        self.expanded_bytes
    }

    /// Flushes the buffered rows as a batch. Call it before a read returns.
    pub fn finish(&mut self, result: &mut ReadResult) {
        self.bytes = 0;
        if self.decoder.rows() > 0 {
            self.flushed_bytes = self.expanded_bytes;
            result.batches.push(self.decoder.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::batch::{DataType, Field, Schema, TIME};
    use crate::format::{Columns, Encoding, Records};
    use crate::options::Options;

    /// Decodes and re-encodes records. Returns the encoded rows, followed by the rejection reasons.
    fn copy(format: &str, columns: &[(&str, DataType)], records: &[&[u8]]) -> Vec<Vec<u8>> {
        let fields = columns
            .iter()
            .map(|(name, data_type)| Field::new(*name, data_type.clone(), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let options = || Options::new([("format".to_owned(), format.to_owned())]);
        let mut batcher = Batcher::new(&Decoding::parse(&Columns::all(&schema), &mut options()).unwrap());
        let (mut result, mut written) = (ReadResult::default(), Records::default());
        for record in records {
            batcher.record(record, String::new, &mut result);
        }
        batcher.finish(&mut result);
        let mut encoder = Encoding::parse(&schema, &mut options()).unwrap().encoder();
        encoder.encode(&result.batches[0], &mut written);
        let reasons = result.rejected.iter().map(|rejected| rejected.reason.as_bytes());
        written.iter().chain(reasons).map(<[u8]>::to_vec).collect()
    }

    #[test]
    fn bytes_and_times_are_written_as_they_were_read() {
        let raw: [&[u8]; 3] = [b"\xef\xbb\xbfa", b"\0\xff\r\n", b""];
        assert_eq!(copy("raw", &[("b", DataType::Binary)], &raw), raw);
        let columns = [("b", DataType::Binary), ("t", TIME)];
        let csv: [&[u8]; 3] = [b"AP8Q,23:59:59.000001", b"\"\",24:00:00", b","];
        assert_eq!(copy("csv", &columns, &csv), csv);
        let json: [&[u8]; 2] = [br#"{"b":"/w==","t":"00:00:00.5"}"#, br#"{"b":"","t":null}"#];
        assert_eq!(copy("json", &columns, &json), json);
        let wrong: [&[u8]; 5] = [
            json[0],
            br#"{"b":1234}"#,
            br#"{"b":"a b"}"#,
            br#"{"t":1200}"#,
            br#"{"t":"24:00:01"}"#,
        ];
        let (no_bytes, no_time) = (
            b"b: not a value of BYTES".as_slice(),
            b"t: not a value of TIME".as_slice(),
        );
        assert_eq!(
            copy("json", &columns, &wrong),
            [json[0], no_bytes, no_bytes, no_time, no_time]
        );
    }

    #[test]
    fn the_prefix_of_a_schema_registry_is_skipped_before_json() {
        let records: [&[u8]; 4] = [
            b"\0\0\x01\x86\xff{\"n\":1}",
            b"{\"n\":2}",
            b"\0\0\0\0\xff{\"n\":\"x\"}",
            b"\0\0\0\0\x07\x02\xff",
        ];
        let expected = [
            r#"{"n":1}"#,
            r#"{"n":2}"#,
            "n: not a value of INT",
            "not JSON after the schema registry prefix: for Avro or Protobuf, set format and registry",
        ];
        assert_eq!(
            copy("json", &[("n", DataType::Int32)], &records),
            expected.map(str::as_bytes)
        );
    }
}

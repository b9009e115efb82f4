//! The Debezium format: change records whose envelope has `op`, `before` and `after`, either alone or as the `payload`
//! beside a `schema`.
//!
//! The module `value` rewrites each row as plain JSON, according to the types that the module `schema` reads from the
//! record. The result is passed to the JSON decoder.

mod row;
mod schema;
#[cfg(test)]
mod tests;
mod value;

use self::row::{RowPart, RowWriter};
pub(in crate::format) use self::schema::DebeziumOptions;
use super::decode::JsonDecoder;
use super::{not_json, strip_registry_prefix};
use crate::batch::RecordBatch;
use crate::changes::DELETES;
use crate::encoding::json_scan::{Items, Malformed, Scanner};
use crate::encoding::text::Timestamps;
use crate::format::{Columns, DecodeError, Decoder, Patterns};
use crate::options::OptionError;

/// Decodes change records. It also fills the internal columns that the job uses: [`DELETES`] marks a deletion, and the
/// columns with the prefix [`crate::changes::BEFORE`] hold the primary key before an update.
#[derive(Debug)]
pub(in crate::format) struct DebeziumDecoder {
    rows: JsonDecoder,
    writer: RowWriter,
    wants_deletions: bool,
    /// True if the last record was a deletion, which makes the following tombstone redundant.
    last_was_deletion: bool,
    unescaped: Vec<u8>,
}

/// The relevant members of a record, as raw JSON. `null` members are `None`.
#[derive(Debug, Default)]
struct Envelope<'a> {
    schema: Option<&'a [u8]>,
    payload: Option<&'a [u8]>,
    /// True if the record or its payload is `null`.
    is_tombstone: bool,
    operation: Option<&'a [u8]>,
    before: Option<&'a [u8]>,
    after: Option<&'a [u8]>,
}

impl DebeziumDecoder {
    pub(in crate::format) fn new(columns: &Columns, options: &DebeziumOptions) -> Result<DebeziumDecoder, OptionError> {
        Ok(DebeziumDecoder {
            rows: JsonDecoder::new(columns, Timestamps::Milliseconds, &Patterns::default())?,
            writer: RowWriter::new(columns, options)?,
            wants_deletions: columns.wanted().index_of(DELETES).is_ok(),
            last_was_deletion: false,
            unescaped: Vec::new(),
        })
    }

    fn envelope<'a>(&mut self, text: &'a [u8]) -> Result<Envelope<'a>, Malformed> {
        let mut envelope = Envelope::default();
        if text.trim_ascii() == b"null" {
            envelope.is_tombstone = true;
            return Ok(envelope);
        }
        let mut members = Members::new(text)?;
        while let Some(name) = members.next_name(&mut self.unescaped)? {
            // The schema is most of a record. Comparing it with a cached one is faster than scanning it.
            let start = members.scanner.offset();
            if name != b"\"schema\"" || !self.writer.schemas().any(|cached| members.scanner.consume(cached)) {
                members.scanner.value(&mut self.unescaped)?;
            }
            let value = Some(members.scanner.slice_from(start)).filter(|value| *value != b"null");
            match name {
                b"\"schema\"" => envelope.schema = value,
                b"\"payload\"" => (envelope.payload, envelope.is_tombstone) = (value, value.is_none()),
                b"\"op\"" => envelope.operation = value,
                b"\"before\"" => envelope.before = value,
                b"\"after\"" => envelope.after = value,
                _ => {}
            }
        }
        Ok(envelope)
    }

    fn read(&mut self, parts: &[(RowPart, &[u8])]) -> Result<(), DecodeError> {
        self.rows.record(self.writer.write(parts)?)
    }
}

impl Decoder for DebeziumDecoder {
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let malformed = |_| not_json(record);
        let mut envelope = self.envelope(strip_registry_prefix(record)).map_err(malformed)?;
        let schema = envelope.schema;
        if let (None, Some(payload)) = (envelope.operation, envelope.payload) {
            envelope = self.envelope(payload).map_err(malformed)?;
        }
        self.last_was_deletion = envelope.operation == Some(b"\"d\"");
        let no_row = || DecodeError::new("the change record has no row in `before` or `after`");
        match envelope.operation.unwrap_or_default() {
            b"\"c\"" | b"\"r\"" | b"\"u\"" => {
                self.writer.select(schema);
                let after = (RowPart::Row, envelope.after.ok_or_else(no_row)?);
                // If the old key cannot be decoded, no stored row has that key, so decode only the new row.
                match envelope.before.filter(|_| self.writer.has_primary_key()) {
                    Some(before) if self.read(&[after, (RowPart::OldKey, before)]).is_ok() => Ok(()),
                    _ => self.read(&[after]),
                }
            }
            b"\"d\"" if self.wants_deletions => {
                self.writer.select(schema);
                let before = envelope.before.ok_or_else(no_row)?;
                // An undecodable value must not prevent the deletion.
                match self.read(&[(RowPart::DeletedRow, before)]) {
                    Err(_) if self.writer.has_primary_key() => self.read(&[(RowPart::DeletedKey, before)]),
                    read => read,
                }
            }
            // `m` is a message that an application wrote into the database's log.
            b"\"d\"" | b"\"m\"" => Ok(()),
            b"\"t\"" => Err(DecodeError::new(
                "the table was truncated in its database, but its rows remain in this job: rerun the job from \
                 a new Debezium snapshot",
            )),
            b"" if envelope.is_tombstone => Ok(()),
            b"" => Err(DecodeError::new("not a Debezium record: `op` is missing")),
            _ => Err(DecodeError::new("unknown `op`: expected c, r, u, d, t or m")),
        }
    }

    fn tombstone(&mut self, key: &[u8]) {
        let key = strip_registry_prefix(key);
        // Compaction removes a `d` record before its tombstone.
        if !std::mem::take(&mut self.last_was_deletion)
            && self.wants_deletions
            && self.writer.has_primary_key()
            && let Ok(envelope) = self.envelope(key)
        {
            let wrapped = envelope.schema.and(envelope.payload);
            self.writer.select(wrapped.and(envelope.schema));
            // The record's key may differ from the table's. In that case only the preceding `d` record deletes the row.
            let _ = self.read(&[(RowPart::DeletedKey, wrapped.unwrap_or(key))]);
        }
    }

    fn rows(&self) -> usize {
        self.rows.rows()
    }

    fn take(&mut self) -> RecordBatch {
        self.rows.take()
    }
}

/// An iterator over the members of a JSON object.
struct Members<'a> {
    scanner: Scanner<'a>,
    items: Items,
}

impl<'a> Members<'a> {
    fn new(text: &'a [u8]) -> Result<Members<'a>, Malformed> {
        let mut scanner = Scanner::new(text);
        let items = Items::open(&mut scanner, b'{')?;
        Ok(Members { scanner, items })
    }

    /// Returns the next name with its quotes, or `None` at the end. The caller then reads the value from the scanner.
    fn next_name(&mut self, unescaped: &mut Vec<u8>) -> Result<Option<&'a [u8]>, Malformed> {
        let scanner = &mut self.scanner;
        if !self.items.next(scanner)? {
            scanner.skip_whitespace();
            return if scanner.is_at_end() { Ok(None) } else { Err(Malformed) };
        }
        let name = scanner.value(unescaped)?;
        scanner.expect(b':')?;
        scanner.skip_whitespace();
        Ok(Some(name))
    }
}

//! The result of reading from a source: decoded rows and rejected records.

use std::borrow::Cow;
use std::sync::Arc;

use arrow_array::{StringArray, TimestampMillisecondArray};

use crate::batch::{ROW_TEXT_BYTES_MAX, RecordBatch, rejected_schema};

/// The result of one read from a split, which is a part of a source such as a file or a Kafka partition.
#[derive(Debug, Default)]
pub struct ReadResult {
    /// The decoded rows, in order.
    pub batches: Vec<RecordBatch>,
    /// The records that failed to decode.
    pub rejected: Vec<Rejected>,
    /// The number of bytes read.
    pub bytes: u64,
}

impl ReadResult {
    /// Returns true if there are rows or rejected records.
    pub(crate) fn has_records(&self) -> bool {
        !self.batches.is_empty() || !self.rejected.is_empty()
    }

    /// Adds a record that failed to decode.
    pub(crate) fn reject(&mut self, error: &DecodeError, location: String, record: &[u8]) {
        self.rejected.push(Rejected::new(error, location, record));
    }
}

/// A record that failed to decode, and becomes a dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// The error. All errors of one kind have the same text, so they can be counted by it.
    pub reason: String,
    /// The split and the position in it.
    pub place: String,
    /// The raw record, truncated to [`Rejected::RECORD_BYTES_MAX`].
    pub record: Vec<u8>,
}

impl Rejected {
    /// The length to which a rejected record is truncated.
    pub const RECORD_BYTES_MAX: usize = ROW_TEXT_BYTES_MAX;

    /// Builds the rejection of a record that failed to decode.
    pub fn new(error: &DecodeError, place: String, record: &[u8]) -> Rejected {
        Rejected {
            reason: error.to_string(),
            place,
            record: record[..record.len().min(Rejected::RECORD_BYTES_MAX)].to_vec(),
        }
    }
}

/// Builds the dead letters of a source or lookup table.
pub(crate) fn rejected_batch(source: &str, rejected: &[Rejected], now_ms: i64) -> RecordBatch {
    let text =
        |value_of: &dyn Fn(&Rejected) -> String| Arc::new(StringArray::from_iter_values(rejected.iter().map(value_of)));
    RecordBatch::try_new(
        rejected_schema(),
        vec![
            text(&|_| source.to_owned()),
            text(&|rejected| rejected.reason.clone()),
            text(&|rejected| rejected.place.clone()),
            text(&|rejected| String::from_utf8_lossy(&rejected.record).into_owned()),
            Arc::new(TimestampMillisecondArray::from(vec![now_ms; rejected.len()])),
        ],
    )
    .expect("the columns match the schema")
}

/// The reason why a record failed to decode. All errors of one kind have the same text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(Cow<'static, str>);

impl DecodeError {
    /// Creates an error with this message.
    pub fn new(reason: impl Into<Cow<'static, str>>) -> DecodeError {
        DecodeError(reason.into())
    }

    pub(crate) fn mistyped(column: &str, data_type: impl std::fmt::Display) -> DecodeError {
        DecodeError::new(format!("{column}{MISTYPED}{data_type}"))
    }

    pub(crate) fn not_utf8() -> DecodeError {
        DecodeError::new(NOT_UTF8)
    }

    pub(crate) fn too_long(bytes_max: usize) -> DecodeError {
        DecodeError::new(format!("{TOO_LONG}{bytes_max} bytes"))
    }
}

const MISTYPED: &str = ": not a value of ";
const NOT_UTF8: &str = "not UTF-8";
const TOO_LONG: &str = "longer than ";

/// The kinds of [`DecodeError`] that schema inference can correct.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectionKind<'a> {
    Mistyped { column: &'a str },
    NotUtf8,
    TooLong,
}

impl RejectionKind<'_> {
    /// Recovers the kind from the text of [`Rejected::reason`]. `Rejected` is a public struct, so a field for the kind
    /// cannot be added to it.
    pub(crate) fn of(reason: &str) -> Option<RejectionKind<'_>> {
        match reason.rsplit_once(MISTYPED) {
            Some((column, _)) => Some(RejectionKind::Mistyped { column }),
            None if reason == NOT_UTF8 => Some(RejectionKind::NotUtf8),
            None => reason.starts_with(TOO_LONG).then_some(RejectionKind::TooLong),
        }
    }
}

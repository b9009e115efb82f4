//! The result of reading from a source: decoded rows and rejected records.

use std::borrow::Cow;

use crate::batch::{ROW_TEXT_BYTES_MAX, RecordBatch};

/// The result of one read from a split.
#[derive(Debug, Default)]
pub struct Intake {
    /// The decoded rows, in order.
    pub batches: Vec<RecordBatch>,
    /// The records that failed to decode.
    pub rejected: Vec<Rejected>,
    /// The number of bytes read.
    pub bytes: u64,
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
    pub fn new(unfit: &Unfit, place: String, record: &[u8]) -> Rejected {
        Rejected {
            reason: unfit.to_string(),
            place,
            record: record[..record.len().min(Rejected::RECORD_BYTES_MAX)].to_vec(),
        }
    }
}

/// The reason why a record failed to decode. All errors of one kind have the same text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unfit(Cow<'static, str>);

impl Unfit {
    /// Creates an error with this message.
    pub fn new(reason: impl Into<Cow<'static, str>>) -> Unfit {
        Unfit(reason.into())
    }
}

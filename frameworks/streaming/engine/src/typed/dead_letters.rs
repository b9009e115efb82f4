//! Dead letters of the typed API: records that a source could not decode, and rows that a step (an operation such as
//! `try_map`) rejected.

use super::nodes::DEAD_LETTER_PORT;
use super::record::Rows;
use super::{Record, Timestamp};
use crate::operators::Output;

/// A record that could not be decoded, or a row that a step rejected.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct DeadLetter {
    /// The name of the source or step.
    pub source: String,
    /// The reason. It is the same text for all errors of one kind.
    pub reason: String,
    /// The file or partition, and the position in it. Empty for rows that a step rejected.
    pub place: String,
    /// The record, truncated if it is long, or the columns of a row as JSON.
    pub record: String,
    /// The processing time of the rejection.
    pub at: Timestamp,
}

/// Buffers the dead letters of one step.
pub(super) struct DeadLetters {
    step: String,
    rows: Rows<DeadLetter>,
    /// The number of buffered rows, and a description of the first one.
    count: Option<(u64, String)>,
}

impl DeadLetters {
    pub(super) fn new(step: &str) -> DeadLetters {
        DeadLetters {
            step: step.to_owned(),
            rows: Rows::new(),
            count: None,
        }
    }

    pub(super) fn reject(&mut self, reason: String, record: String) {
        self.count.get_or_insert_with(|| (0, format!("{record}: {reason}"))).0 += 1;
        // Operators normally read no clock. This timestamp is only informational.
        let now = proffer_units::unix_time::now();
        self.rows.push(&DeadLetter {
            source: self.step.clone(),
            reason,
            place: String::new(),
            record,
            at: Timestamp::from_millis(0) + now,
        });
    }

    pub(super) fn flush(&mut self, output: &mut Output) {
        self.rows.flush(DEAD_LETTER_PORT, output);
        if let Some((rows, first)) = self.count.take() {
            output.warn("a function of the job rejected the row", rows, first);
        }
    }
}

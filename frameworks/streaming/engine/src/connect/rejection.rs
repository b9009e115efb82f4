//! Errors that one row causes in a sink. A sink with the option `dead_letter` sets such a row aside, and continues.

use super::ConnectError;

/// The cause of an error that would not occur without some row.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason}; to send such rows to another sink, add dead_letter = 'SINK' to this sink and update the job")]
pub(crate) struct RowError {
    /// The same text for all errors of one kind, if a dead letter is made of it.
    pub(crate) reason: String,
    /// The table, topic or other destination.
    pub(crate) place: String,
}

impl ConnectError {
    /// Creates the error for a row that a sink cannot write. If [`super::Sink::write`] returns it, the caller may find
    /// the row by writing parts of the batch.
    pub(super) fn rejected_row(what: impl Into<String>, place: impl ToString, reason: impl ToString) -> ConnectError {
        let (reason, place) = (reason.to_string(), place.to_string());
        ConnectError::permanent(what, RowError { reason, place })
    }

    pub(crate) fn row_error(&self) -> Option<&RowError> {
        std::error::Error::source(self)?.downcast_ref()
    }
}

//! Errors of API calls: a call is malformed, or is valid but has no effect.

use std::fmt;

use proffer_proto::Rejection;

use crate::state::effect::Answer;

#[derive(Debug)]
pub(crate) enum CallError {
    /// The call is invalid in any state.
    Malformed(Rejection),
    /// The call refers to something that does not exist, or no longer does.
    NoEffect(Rejection),
}

impl CallError {
    /// Prefixes the field path with the enclosing message.
    pub(crate) fn within(self, outer: impl fmt::Display) -> Self {
        match self {
            CallError::Malformed(rejection) => CallError::Malformed(rejection.within(outer)),
            CallError::NoEffect(rejection) => CallError::NoEffect(rejection.within(outer)),
        }
    }
}

/// Returns the value of a required field of a call, or the rejection if it is missing.
pub(crate) fn required<T>(payload: Option<T>, field: &str) -> Result<T, Rejection> {
    payload.ok_or_else(|| Rejection::missing(field))
}

impl From<Rejection> for CallError {
    fn from(rejection: Rejection) -> Self {
        CallError::Malformed(rejection)
    }
}

impl From<CallError> for Answer {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Malformed(rejection) => Answer::Rejected(rejection),
            CallError::NoEffect(rejection) => Answer::NoEffect(rejection),
        }
    }
}

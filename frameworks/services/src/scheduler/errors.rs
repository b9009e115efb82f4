//! The errors that several kinds of request share.

use proffer_errors::with_causes;
use proffer_sdk::internal::RequestError;

use crate::store::StoreError;

/// An obstacle after which a request is tried again.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Transient {
    #[error("failed to validate the change to the service because the masters did not respond; try again")]
    NoMaster,
    #[error("the service was changed while this change was being checked; try again")]
    Overtaken,
}

impl From<Transient> for RequestError {
    fn from(obstacle: Transient) -> Self {
        Self::unavailable(obstacle)
    }
}

impl From<StoreError> for RequestError {
    fn from(error: StoreError) -> Self {
        Self::unavailable(format!("failed to store the change: {}", with_causes(&error)))
    }
}

pub(crate) fn unknown_service(id: impl AsRef<str>) -> RequestError {
    RequestError::NotFound {
        message: format!("no service `{}`", id.as_ref()),
        field: Some("id"),
    }
}

pub(super) fn conflict(field: &'static str, message: String) -> RequestError {
    RequestError::Conflict {
        message,
        field: Some(field),
    }
}

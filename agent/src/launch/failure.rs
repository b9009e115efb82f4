//! Constructors of [`LaunchFailure`].

use crate::core::{FailureKind, LaunchFailure};

pub(super) fn failed(message: String) -> LaunchFailure {
    let kind = FailureKind::Failed;
    LaunchFailure { kind, message }
}

pub(super) fn invalid(message: String) -> LaunchFailure {
    let kind = FailureKind::Invalid;
    LaunchFailure { kind, message }
}

pub(super) fn unauthorized(message: String) -> LaunchFailure {
    let kind = FailureKind::Unauthorized;
    LaunchFailure { kind, message }
}

//! Command failures and their exit codes.

use std::fmt;
use std::process::ExitCode;

/// The class of a failure, whose value is the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// Any other failure.
    Failed = 1,
    /// Invalid arguments, with the same code as in clap.
    Usage = 2,
    /// No leading master or agent could be reached.
    Unreachable = 3,
    /// The requested object does not exist.
    NotFound = 4,
    /// The cluster rejected the request.
    Rejected = 5,
    /// This machine lacks a required feature.
    Unsupported = 6,
}

impl FailureKind {
    pub fn code(self) -> u8 {
        self as u8
    }
}

/// A failed command: a message and an exit code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub kind: FailureKind,
    /// What went wrong and, where it helps, what to do.
    pub message: String,
}

impl Failure {
    pub fn new(kind: FailureKind, message: impl fmt::Display) -> Self {
        Failure {
            kind,
            message: message.to_string(),
        }
    }

    pub(crate) fn failed(message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Failed, message)
    }

    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Usage, message)
    }

    pub(crate) fn unreachable(message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Unreachable, message)
    }

    pub(crate) fn not_found(message: impl fmt::Display) -> Self {
        Self::new(FailureKind::NotFound, message)
    }

    pub(crate) fn rejected(message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Rejected, message)
    }

    pub(crate) fn unsupported(message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Unsupported, message)
    }

    /// Prints the message and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        eprintln!("proffer: {}", self.message);
        ExitCode::from(self.kind.code())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Failure::failed(error)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Failure::failed(format!("{error:#}"))
    }
}

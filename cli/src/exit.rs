//! What a failed command says and the exit code it ends with.

use std::fmt;
use std::process::ExitCode;

use proffer_errors::with_causes;

/// Why a command failed; decides the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// Something went wrong: 1.
    Failed,
    /// The arguments are not understood: 2, as clap's own.
    Usage,
    /// No leading master or no agent could be reached: 3.
    Unreachable,
    /// What was asked for is not there: 4.
    NotFound,
    /// The cluster refused: 5.
    Rejected,
    /// This machine lacks what the command needs: 6.
    Unsupported,
}

impl FailureKind {
    /// The exit code.
    pub fn code(self) -> u8 {
        match self {
            FailureKind::Failed => 1,
            FailureKind::Usage => 2,
            FailureKind::Unreachable => 3,
            FailureKind::NotFound => 4,
            FailureKind::Rejected => 5,
            FailureKind::Unsupported => 6,
        }
    }
}

/// A failed command: one sentence for a person, an exit code for a program.
#[derive(Debug)]
pub struct Failure {
    /// Decides the exit code.
    pub kind: FailureKind,
    /// What went wrong and, where it helps, what to do.
    pub message: String,
}

impl Failure {
    /// A failure of that kind.
    pub fn new(kind: FailureKind, message: impl fmt::Display) -> Self {
        Failure {
            kind,
            message: message.to_string(),
        }
    }

    /// Prints the message and gives the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        eprintln!("proffer: {}", self.message);
        ExitCode::from(self.kind.code())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

impl From<crate::local::LocalError> for Failure {
    fn from(error: crate::local::LocalError) -> Self {
        Failure::new(FailureKind::Failed, with_causes(&error))
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Failure::new(FailureKind::Failed, error)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Failure::new(FailureKind::Failed, format!("{error:#}"))
    }
}

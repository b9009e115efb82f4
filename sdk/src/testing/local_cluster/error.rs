//! The errors of a local cluster.

use std::io;
use std::path::PathBuf;

use proffer_errors::with_causes;

use super::PROGRAM_VARIABLE;
use crate::internal::local::LocalError;
use crate::testing::Fault;

/// A failure of a [`LocalCluster`](super::LocalCluster), or of a scheduler on it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalClusterError {
    /// The program cannot be executed.
    #[error("failed to run {}; install `proffer`, or set {PROGRAM_VARIABLE} to its path", program.display())]
    Program {
        /// The program's name or path.
        program: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A file or directory of the cluster cannot be created.
    #[error("failed to create {}", path.display())]
    Log {
        /// The file's path.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The cluster exited, or was not ready in time.
    #[error("the local cluster did not start: {reason}; its output:\n{output}")]
    NotReady {
        /// The cause.
        reason: String,
        /// The output of the process that failed.
        output: String,
    },
    /// An operation on a running cluster failed or timed out.
    #[error("{reason}; the logs are in {}", logs.display())]
    #[non_exhaustive]
    Operation {
        /// The cause.
        reason: String,
        /// The cluster's directory, which is kept.
        logs: PathBuf,
    },
    /// The framework did not recover from one of the [standard faults](crate::testing::StandardFaults).
    #[error("the fault `{fault}` failed with seed {seed}: {reason}; the logs are in {}", logs.display())]
    #[non_exhaustive]
    Fault {
        /// The fault that was injected last.
        fault: Fault,
        /// The seed that repeats the order of the faults.
        seed: u64,
        /// The cause.
        reason: String,
        /// The cluster's directory, which is kept.
        logs: PathBuf,
    },
}

pub(super) fn not_ready(error: LocalError) -> LocalClusterError {
    let text = with_causes(&error);
    // The end of a log, if the error has one, follows its first line.
    let (reason, output) = text.split_once(":\n").unwrap_or((&text, ""));
    LocalClusterError::NotReady {
        reason: reason.to_owned(),
        output: output.to_owned(),
    }
}

//! Reports from workers: the HTTP API on the data port, the fatal error in the masters' state, and exit codes.
//!
//! ```text
//! GET  /v1/status      a Status; worker 0 reports for the whole job and adds `per_worker`, the others for themselves
//! GET  /metrics        the same for Prometheus
//! POST /v1/savepoint   ends the epoch and returns a Savepoint once committed                           worker 0 only
//! POST /v1/stop        a StopRequest; returns 202 at once; CommitEntry::ended shows the result         worker 0 only
//! POST /v1/probe       checks the connectors of another script; only for the scheduler
//! ```
//!
//! Attempts and epochs are defined in [`crate::assignment`]. A POST needs the attempt's token, as `Authorization:
//! Bearer TOKEN`. The scheduler sends it over TLS, with a key derived from the token. Without the token, a status has
//! no error texts or paths. Errors are returned as `{"error": ...}`. A stop request applies only to one attempt, so the
//! caller must repeat it if the job restarts meanwhile.

use serde::{Deserialize, Serialize};

use crate::assignment::Savepoint;
#[allow(deprecated)]
pub use crate::deprecated::{LastWords, Trouble, last_words_key};

/// The start of the text of the [`WorkerProblem`] that only reports a long download. That type has no code.
pub(crate) const DOWNLOAD_PROGRESS: &str = "the snapshot is still being read";
/// The place of the problem that a step takes long to write its state.
pub(crate) const PIECES_PLACE: &str = "large snapshot";

/// The status of a running job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Status {
    /// The job's name.
    pub job: String,
    /// The attempt.
    pub attempt: u64,
    /// The reporting worker. Worker 0 reports for all.
    pub index: usize,
    /// The life cycle phase of the attempt.
    pub phase: Phase,
    /// The number of workers.
    pub workers: usize,
    /// The number of connected, responsive workers.
    pub alive: usize,
    /// The current epoch.
    pub epoch: u64,
    /// The latest committed epoch; 0 before the first, and `u64::MAX` after the end of all input.
    pub committed: u64,
    /// The time since the latest commit, or since the attempt started if it has not committed yet.
    pub committed_age_ms: u64,
    /// The latest committed snapshot, if this attempt took it.
    pub snapshot: Option<Snapshot>,
    /// The savepoints.
    pub savepoints: Vec<Savepoint>,
    /// The metrics of each vertex, in graph order.
    pub vertices: Vec<Vertex>,
    /// Current problems, which may be transient.
    pub troubles: Vec<WorkerProblem>,
    /// The memory usage of the worker processes.
    pub memory_bytes: u64,
}

/// The life cycle phase of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The attempt is waiting for its workers or restoring its snapshot.
    Starting,
    /// The attempt is processing data.
    Running,
    /// The attempt was asked to stop, and is completing its work.
    Draining,
    /// The attempt has completed successfully.
    Finished,
}

/// The statistics of a snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Snapshot {
    /// The last epoch that it includes.
    pub epoch: u64,
    /// The time from the end of the epoch to the commit.
    pub took_ms: u64,
    /// Its total size.
    pub bytes: u64,
    /// The bytes that earlier snapshots did not contain.
    pub new_bytes: u64,
}

/// The metrics of an operator, source or sink, summed over the workers of this attempt.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Vertex {
    /// Its name.
    pub name: String,
    /// The names of its input vertices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<String>,
    /// Input rows; for a source, rows read.
    pub rows_in: u64,
    /// Output rows.
    pub rows_out: u64,
    /// Bytes read from external systems.
    pub bytes_in: u64,
    /// Records that failed to decode.
    pub rejected: u64,
    /// Late rows.
    pub late: u64,
    /// Input rows per second.
    pub rows_in_per_s: f64,
    /// Output rows per second.
    pub rows_out_per_s: f64,
    /// Bytes read per second.
    pub bytes_in_per_s: f64,
    /// The fraction of the workers' time that the vertex uses, 0 to 1.
    pub busy: f64,
    /// The fraction of time under backpressure, 0 to 1.
    pub held_back: f64,
    /// The approximate memory usage of its state.
    pub state_bytes: u64,
    /// Its lowest watermark among the workers, as Unix time in milliseconds; `None` before the first watermark and at
    /// the end.
    pub watermark_ms: Option<i64>,
    /// How far the watermark lags behind the clock.
    pub lag_ms: Option<i64>,
}

/// A problem that may be transient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WorkerProblem {
    /// The affected worker.
    pub worker: usize,
    /// The vertex, or `snapshots` or `masters`.
    pub place: String,
    /// The error message.
    pub text: String,
    /// Its start, as Unix time in milliseconds.
    pub since_ms: u64,
}

/// The body of `POST /v1/stop`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StopRequest {
    /// How to stop.
    pub mode: Stop,
}

/// A way to stop a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    /// Make the current epoch the last, and keep its snapshot as a savepoint.
    Savepoint,
    /// Read the sources to their current end, close all windows and commit all output.
    Drain,
    /// Stop immediately. Uncommitted work is lost, and nothing is written.
    Now,
}

/// The fatal error of an attempt, which the failing worker writes under [`worker_error_key`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerError {
    /// The attempt.
    pub attempt: u64,
    /// The worker.
    pub worker: usize,
    /// Its exit code.
    pub code: u8,
    /// The error message.
    pub text: String,
    /// The Unix time in milliseconds.
    pub at_ms: u64,
}

/// The words in a [`WorkerError`] for a snapshot that cannot be read, and for files of a peer that cannot be found. The
/// scheduler looks for them, because released workers have no code for these errors.
pub(crate) const UNREADABLE_SNAPSHOT: &str = "cannot read the snapshot";
pub(crate) const UNSHARED_STORE: &str = "is not on shared storage";

/// The key of a job's latest [`WorkerError`]. A lost worker writes none, nor do the peers that notice the loss.
pub fn worker_error_key(job: &str) -> String {
    format!("last-words/{job}")
}

/// The exit code of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The job completed, or was told to stop immediately.
    Ended = 0,
    /// The assignment is invalid.
    Usage = 2,
    /// The job's SQL or program is invalid.
    Program = 65,
    /// Not all peers connected in time, or the worker's port was in use.
    PeersMissing = 69,
    /// A bug in the worker.
    Defect = 70,
    /// An operator, source or sink failed.
    Fault = 71,
    /// The job made no progress for too long.
    Stalled = 72,
    /// The snapshot could not be restored.
    Restore = 74,
    /// A peer exited, timed out or is unreachable.
    PeerLost = 75,
    /// There is a newer attempt, the job was removed, or the peers belong to another attempt.
    Fenced = 76,
}

impl Exit {
    /// The numeric exit code.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Interprets an exit code. Returns `None` for codes that workers do not use.
    pub fn from_code(code: i32) -> Option<Exit> {
        use Exit::{Defect, Ended, Fault, Fenced, PeerLost, PeersMissing, Program, Restore, Stalled, Usage};
        let all = [
            Ended,
            Usage,
            Program,
            PeersMissing,
            Defect,
            Fault,
            Stalled,
            Restore,
            PeerLost,
            Fenced,
        ];
        all.into_iter().find(|exit| i32::from(exit.code()) == code)
    }

    /// Returns true if a retry would fail in the same way.
    pub fn is_fatal(self) -> bool {
        matches!(self, Exit::Usage | Exit::Program)
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> std::process::ExitCode {
        std::process::ExitCode::from(exit.code())
    }
}

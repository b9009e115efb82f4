//! What a worker tells of its job: over HTTP at its data port while it runs, in the masters' state when it cannot go on, and by
//! the code that it ends with.
//!
//! ```text
//! GET  /v1/status      a Status; worker 0 knows of the whole job, the others of themselves
//! GET  /metrics        the same for Prometheus
//! POST /v1/savepoint   ends the epoch and answers with a Savepoint when it counts                      worker 0 only
//! POST /v1/stop        a StopRequest; answered at once with 202. The end is told by Current::ended     worker 0 only
//! ```
//!
//! A POST needs the attempt's token, as `Authorization: Bearer TOKEN`. Without it a status has no error texts and no paths.
//! What is refused is answered with `{"error": ...}`. A wish
//! to stop is known to its attempt only: who made it repeats it to the next one where the job is started anew meanwhile.

use serde::{Deserialize, Serialize};

use crate::assignment::Savepoint;

/// How a job does.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The job's name.
    pub job: String,
    /// The attempt.
    pub attempt: u64,
    /// The worker that tells this. Worker 0 tells of all.
    pub index: usize,
    /// Where the attempt is in its life.
    pub phase: Phase,
    /// How many workers there are.
    pub workers: usize,
    /// How many of them are connected and heard of.
    pub alive: usize,
    /// The present epoch.
    pub epoch: u64,
    /// The newest epoch whose snapshot counts; 0 before the first, `u64::MAX` when all input was read to its end.
    pub committed: u64,
    /// How long ago that came to count, in milliseconds; before the first of this attempt, since when it runs.
    pub committed_age_ms: u64,
    /// The newest snapshot that counts, if this attempt made it.
    pub snapshot: Option<Snapshot>,
    /// Snapshots that are kept.
    pub savepoints: Vec<Savepoint>,
    /// What each vertex does, in the order of the graph.
    pub vertices: Vec<Vertex>,
    /// What is wrong at present, and may mend itself.
    pub troubles: Vec<Trouble>,
    /// How much memory the processes take, in bytes.
    pub memory_bytes: u64,
}

/// Where an attempt is in its life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It waits for peers, or reads the snapshot from which it begins.
    Starting,
    /// It computes.
    Running,
    /// It was asked to end, and does what is left.
    Draining,
    /// It has ended as it should.
    Finished,
}

/// A snapshot, as it was made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The epoch behind which it is.
    pub epoch: u64,
    /// From the end of the epoch until it counted, in milliseconds.
    pub took_ms: u64,
    /// How many bytes make it up.
    pub bytes: u64,
    /// How many of them were new.
    pub new_bytes: u64,
}

/// What an operator, a source or a sink does, added up over the workers. Counts are those of this attempt.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Vertex {
    /// Its name.
    pub name: String,
    /// The vertices whose rows it reads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<String>,
    /// Rows that came in; at a source, rows that were read.
    pub rows_in: u64,
    /// Rows that were given out.
    pub rows_out: u64,
    /// Bytes that were read from outside.
    pub bytes_in: u64,
    /// Records that could not be made rows.
    pub rejected: u64,
    /// Rows that came too late for what they belong to.
    pub late: u64,
    /// Rows that come in, a second.
    pub rows_in_per_s: f64,
    /// Rows that are given out, a second.
    pub rows_out_per_s: f64,
    /// Bytes that are read from outside, a second.
    pub bytes_in_per_s: f64,
    /// Which share of the workers' time it takes, 0 to 1.
    pub busy: f64,
    /// Which share of the time it may not read because others have not caught up, 0 to 1.
    pub held_back: f64,
    /// How much memory its state takes, in bytes, about.
    pub state_bytes: u64,
    /// Its watermark in milliseconds since the Unix epoch, that of the worker that is behind; none before it knows one and at
    /// the end.
    pub watermark_ms: Option<i64>,
    /// How far the watermark is behind the clock, in milliseconds.
    pub lag_ms: Option<i64>,
}

/// Something that is wrong and may mend itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// The worker that has it.
    pub worker: usize,
    /// The vertex, or `snapshots` or `masters`.
    pub place: String,
    /// What is wrong.
    pub text: String,
    /// Since when, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// What `POST /v1/stop` is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StopRequest {
    /// How to end.
    pub mode: Stop,
}

/// How a job is to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    /// The present epoch is the last; its snapshot is a savepoint.
    Savepoint,
    /// Sources are read to where they end now. Then windows close, and all output is shown.
    Drain,
    /// At once. What was not committed is lost, and nothing is written anywhere.
    Now,
}

/// Why an attempt could not go on, as the worker that noticed it wrote it under [`last_words_key`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastWords {
    /// The attempt.
    pub attempt: u64,
    /// The worker.
    pub worker: usize,
    /// The code that it ended with.
    pub code: u8,
    /// What went wrong, and where.
    pub text: String,
    /// When, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// The key under which the last [`LastWords`] of a job are. A lost peer writes none, nor does who only noticed that.
pub fn last_words_key(job: &str) -> String {
    format!("last-words/{job}")
}

/// How a worker ends, other than by a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The job has ended as it should, or was told to stop now.
    Ended = 0,
    /// The assignment is wrong; the message says what would be accepted.
    Usage = 2,
    /// The job's program cannot be carried out: a mistake in its SQL, or an error of the program's own.
    Program = 65,
    /// Not all peers were there in time, or the own port was taken.
    PeersMissing = 69,
    /// A defect in the worker.
    Defect = 70,
    /// An operator, a source or a sink could not go on.
    Fault = 71,
    /// Nothing moved for too long.
    Stalled = 72,
    /// The snapshot from which the attempt was to begin could not be read.
    Restore = 74,
    /// A peer ended, is silent, or cannot be reached.
    PeerLost = 75,
    /// There is a newer attempt, the job was removed, or the peers are those of another one.
    Fenced = 76,
}

impl Exit {
    /// The code that the process ends with.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// What a code of a worker means. None for codes that a worker does not use.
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

    /// Whether another attempt would end in the same way.
    pub fn is_hopeless(self) -> bool {
        matches!(self, Exit::Usage | Exit::Program)
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> std::process::ExitCode {
        std::process::ExitCode::from(exit.code())
    }
}

//! What the scheduler tells a worker, and what the first worker of a job tells whoever asks.
//!
//! The scheduler places an attempt and gives each worker its [`Assignment`] in the environment of its task. From then on the
//! workers need nobody but the masters: worker 0 gathers the snapshots of all, and names the newest one that counts in the
//! masters' state, under [`snapshot_key`], by one compare-and-set. So a job goes on while its scheduler is away, and a worker
//! of an old attempt can commit nothing: the scheduler writes the number of the new attempt there before it launches it, and
//! changes nothing else in the entry but, where it wants, the savepoints.
//!
//! How a running job is looked at and stopped, and what the ends of its workers mean, is in [`crate::report`].

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The environment variable that holds a worker's [`Assignment`] as JSON.
pub const ASSIGNMENT_VARIABLE: &str = "PROFFER_STREAM_ASSIGNMENT";

/// The environment variable that holds the secret of an attempt. Its workers know each other by it, and encrypt what they say from host to host.
pub const SECRET_VARIABLE: &str = "PROFFER_STREAM_SECRET";

/// The environment variable that holds the version of the job's entry at which a user last chose the job's state, by a savepoint or
/// by a new run; 0 if nobody did. Workers ignore the commit records of attempts that began earlier. An older scheduler does not set
/// it, and then workers neither read nor write commit records.
pub const RESET_VARIABLE: &str = "PROFFER_STREAM_RESET_VERSION";

/// How long the cleanup of a job is tried. By then Kafka has aborted transactions with the default timeout.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// What a worker is to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The job's [id](proffer_stream_engine::job_id): 1 to 128 of `a-z A-Z 0-9 . _ -`, and no dot at its beginning.
    pub job: String,
    /// The attempt: greater than that of any worker before.
    pub attempt: u64,
    /// Which of the peers this worker is, from 0.
    pub index: usize,
    /// The data-plane addresses of all workers in order, `host:port`, this one included. None in a cleanup task, which
    /// only ends the open transactions of a job: workers of older releases refuse that, and do not run the job.
    pub peers: Vec<String>,
    /// What whoever gives orders to the workers of this attempt shows them: 1 to 32 bytes of printable ASCII.
    pub token: String,
    /// What the job computes.
    pub program: Program,
    /// How long an epoch is, in milliseconds.
    pub epoch_ms: u64,
    /// Where snapshots are: an absolute path.
    pub store: String,
    /// The masters, `host:port[,host:port...]`.
    pub masters: String,
    /// The namespace of the masters' state that the job is kept in.
    pub namespace: String,
    /// The snapshot from which the attempt begins.
    pub begin: Current,
    /// The version of the state's entry that holds `begin`.
    pub version: u64,
    /// What seldom needs to be set.
    #[serde(default)]
    pub tuning: Tuning,
}

impl Assignment {
    pub(crate) fn is_cleanup(&self) -> bool {
        self.peers.is_empty() && self.token.is_empty()
    }
}

/// What a job computes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Program {
    /// A script of SQL statements whose queries without windows answer at the end of their input.
    Sql(String),
    /// A script of SQL statements whose queries without windows answer while their input goes on.
    UpdatingSql(String),
    /// What the worker's own program defines in Rust.
    Own,
}

/// What seldom needs to be set. Fields that are not given have their defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tuning {
    /// How long to wait for the peers at the start, in milliseconds.
    pub connect_ms: u64,
    /// After how long without a word a peer counts as gone, in milliseconds.
    pub silence_ms: u64,
    /// For how long nothing may move, though an epoch waits for its end, before the job is started anew; in milliseconds.
    pub stall_ms: u64,
    /// How many epochs may have begun that do not count yet.
    pub epochs_in_flight_max: u64,
    /// How many bytes a worker may have under way to others.
    pub credit_bytes: u64,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            connect_ms: 30_000,
            silence_ms: 2_000,
            stall_ms: 60_000,
            epochs_in_flight_max: 4,
            credit_bytes: 8 << 20,
        }
    }
}

/// What counts of a job: the entry [`snapshot_key`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Current {
    /// The newest attempt; nobody else may commit.
    pub attempt: u64,
    /// The newest epoch whose snapshot counts; 0 before the first, and `u64::MAX` when all input was read to its end.
    pub epoch: u64,
    /// Where that snapshot's manifest is in the job's store.
    pub manifest: Option<String>,
    /// Snapshots that are kept because somebody asked for them. What is taken out of the list is removed from the store.
    #[serde(default)]
    pub savepoints: Vec<Savepoint>,
    /// How the job ended; none while it runs or is to be started again. All of its output can be seen when this is written, and
    /// it does not matter any more how the workers end. Only the epoch does not say so.
    #[serde(default)]
    pub ended: Option<Ended>,
    /// What each step had done when the job ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub totals: Vec<Total>,
}

/// What a step of a job had done when the job ended. Counts are those of the last attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Total {
    /// Its name.
    pub name: String,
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
}

/// A snapshot that is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Savepoint {
    /// The epoch behind which it is.
    pub epoch: u64,
    /// Where its manifest is in the job's store.
    pub manifest: String,
    /// When it was made, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// How a job ended that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ended {
    /// All of its input was read to its end, or drained.
    Finished,
    /// It was stopped with a savepoint, the newest of the list, from which it can go on.
    Savepoint,
}

/// What the keys begin with that [`snapshot_key`] gives.
pub(crate) const SNAPSHOT: &str = "snapshot/";

/// The key of the entry that names a job's committed snapshot. `job` is the job's id.
pub fn snapshot_key(job: &str) -> String {
    format!("{SNAPSHOT}{job}")
}

//! The protocol between the scheduler and workers: the assignment of a worker, and the commit entry of a job.
//!
//! An *attempt* is one execution of a job, and an *epoch* is the interval between two of its snapshots. The *commit
//! entry*, stored in the masters under [`snapshot_key`], names the latest attempt and its latest committed snapshot.
//!
//! The scheduler passes each worker its [`Assignment`] in the task's environment. From then on the workers depend only
//! on the masters: worker 0 collects all parts of a snapshot, and commits it with one compare-and-set on the commit
//! entry. So a job keeps running without its scheduler. Before the scheduler launches an attempt, it writes the
//! attempt's number into the commit entry, which fences out older workers. Apart from the savepoint list, the scheduler
//! changes nothing else in the entry.
//!
//! [`crate::report`] has the workers' HTTP API and exit codes.

use std::time::Duration;

use proffer_stream_engine::dataflow::LAST;
use proffer_stream_engine::plan::Plan;
use proffer_stream_engine::sql::{self, SqlError};
use serde::{Deserialize, Serialize};

#[allow(deprecated)]
pub use crate::deprecated::{Current, Total};

/// The environment variable that holds a worker's [`Assignment`] as JSON.
pub const ASSIGNMENT_VARIABLE: &str = "PROFFER_STREAM_ASSIGNMENT";

/// The environment variable with the secret of an attempt. Workers use it to authenticate each other and to encrypt
/// traffic between hosts.
pub const SECRET_VARIABLE: &str = "PROFFER_STREAM_SECRET";

/// The environment variable that identifies the last time that a user reset the job's state, by restarting from a
/// savepoint or starting without state. Its value is the version of the commit entry at that time, or 0 if there was no
/// reset.
///
/// Workers keep copies of the commit entry, called commit records, in the snapshot store. They ignore the records of
/// attempts that began before the reset. An older scheduler does not set the variable, and then workers neither read
/// nor write commit records.
pub const RESET_VARIABLE: &str = "PROFFER_STREAM_RESET_VERSION";

/// The environment variable that is `true` if workers must refuse the attempt's token from another host without TLS.
pub(crate) const REQUIRE_TLS_VARIABLE: &str = "PROFFER_STREAM_REQUIRE_TLS";

/// Derives the TLS key of control requests from an attempt's token.
pub(crate) fn control_key(token: &str) -> proffer_identity::SharedKey {
    proffer_identity::SharedKey::of(format!("control requests {token}").as_bytes())
}

/// How long the scheduler retries the cleanup task that ends a cancelled job's open Kafka transactions. After this
/// time, Kafka itself has aborted the transactions that use the default timeout.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The configuration of one worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The job's [id](proffer_stream_engine::job_id): 1 to 128 of `a-z A-Z 0-9 . _ -`, without a leading dot.
    pub job: String,
    /// The attempt number, which is higher than all earlier ones.
    pub attempt: u64,
    /// This worker's index in `peers`.
    pub index: usize,
    /// The `host:port` data addresses of all workers, including this one. Empty for a cleanup task, which only aborts
    /// or commits the job's open transactions. A worker of an older release rejects an empty list, so it cannot mistake
    /// a cleanup task for a normal run.
    pub peers: Vec<String>,
    /// The bearer token for control requests to this attempt: 1 to 32 bytes of printable ASCII.
    pub token: String,
    /// The job's program.
    pub program: Program,
    /// The snapshot interval.
    pub epoch_ms: u64,
    /// The snapshot store: an absolute path.
    pub store: String,
    /// The masters, `host:port[,host:port...]`.
    pub masters: String,
    /// The job's namespace in the masters' state.
    pub namespace: String,
    /// The commit entry that the attempt starts from.
    pub begin: CommitEntry,
    /// The version of `begin` in the masters' state, for the first compare-and-set.
    pub version: u64,
    /// Advanced settings.
    #[serde(default)]
    pub tuning: Tuning,
}

impl Assignment {
    pub(crate) fn is_cleanup(&self) -> bool {
        self.peers.is_empty() && self.token.is_empty()
    }
}

/// The program of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Program {
    /// A SQL script whose queries without windows emit results at the end of their input.
    Sql(String),
    /// A SQL script whose queries without windows emit updates continuously.
    UpdatingSql(String),
    /// The Rust job that the worker's executable defines.
    Own,
}

impl Program {
    /// Returns `None` for a Rust job.
    pub(crate) fn plan(&self) -> Result<Option<Plan>, SqlError> {
        match self {
            Program::Sql(script) => sql::plan_at_end(script).map(Some),
            Program::UpdatingSql(script) => sql::plan_accepted(script).map(Some),
            Program::Own => Ok(None),
        }
    }
}

/// Advanced settings. Missing fields have their defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tuning {
    /// The timeout for connecting to the peers at start-up.
    pub connect_ms: u64,
    /// The heartbeat timeout of a peer.
    pub silence_ms: u64,
    /// The job restarts if an epoch is pending and nothing progresses for this long.
    pub stall_ms: u64,
    /// The maximum number of uncommitted epochs.
    pub epochs_in_flight_max: u64,
    /// The maximum number of bytes that a worker may have in flight to others.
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

/// The commit entry of a job, stored under [`snapshot_key`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitEntry {
    /// The sequence number of the latest attempt. No other attempt may commit.
    pub attempt: u64,
    /// The latest committed epoch; 0 before the first, and `u64::MAX` after the end of all input.
    pub epoch: u64,
    /// The path of that snapshot's manifest in the job's store.
    pub manifest: Option<String>,
    /// The savepoints. One that is removed from this list is deleted from the store.
    #[serde(default)]
    pub savepoints: Vec<Savepoint>,
    /// Set when the job has finished or stopped. All output is visible by then, and the workers' exit codes no longer
    /// matter. The epoch alone does not guarantee that.
    #[serde(default)]
    pub ended: Option<Ended>,
    /// The final counters of each vertex.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub totals: Vec<VertexTotals>,
}

impl CommitEntry {
    /// The entry with which its attempt can commit no more.
    pub(crate) fn fenced(&self) -> Self {
        Self {
            attempt: self.attempt.saturating_add(1),
            ..self.clone()
        }
    }

    /// The latest snapshot, unless the job has read all its input.
    pub(crate) fn resumable_snapshot(&self, at_ms: u64) -> Option<Savepoint> {
        let manifest = self.manifest.clone().filter(|_| self.epoch != LAST)?;
        Some(Savepoint {
            epoch: self.epoch,
            manifest,
            at_ms,
        })
    }
}

/// The final counters of a vertex, for the last attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VertexTotals {
    /// The name of the vertex.
    pub name: String,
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
}

/// A snapshot that is retained on request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Savepoint {
    /// The last epoch that it includes.
    pub epoch: u64,
    /// The path of its manifest in the job's store.
    pub manifest: String,
    /// Its creation, as Unix time in milliseconds.
    pub at_ms: u64,
}

/// The way in which a job completed successfully.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ended {
    /// It reached the end of its input, or was drained.
    Finished,
    /// It stopped with a savepoint, the last in the list, and can resume from it.
    Savepoint,
}

/// The prefix of [`snapshot_key`].
pub(crate) const SNAPSHOT_PREFIX: &str = "snapshot/";

/// The key of the entry that names a job's committed snapshot. `job` is the job's id.
pub fn snapshot_key(job: &str) -> String {
    format!("{SNAPSHOT_PREFIX}{job}")
}

//! The released types of a change from within the scheduler's process.

use proffer_sdk::proto::Rejection;
use serde::{Deserialize, Serialize};

use super::StoreError;
use super::spec::JobSpec;

/// A change of a job.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// Start a job without state. Fails if a job with this name is running.
    Run(Box<JobSpec>),
    /// Apply a new specification. Unchanged steps keep their state. Fails if the job would lose state.
    Update(Box<JobSpec>),
    /// Change the number of workers.
    Rescale(usize),
    /// Restart from the latest snapshot, or from the savepoint of this epoch.
    Restart(Option<u64>),
    /// Read the input to its current end, then finish.
    Drain,
    /// Take a savepoint and stop.
    Stop,
    /// Stop immediately.
    Cancel,
    /// Stop immediately and remove the job. Its snapshots are not deleted.
    Forget,
}

/// The result of an accepted change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Accepted {
    /// The version of the job; it grows with every change.
    pub version: u64,
}

/// A refused or failed change.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// There is no such job.
    #[error("no job `{0}`")]
    Unknown(String),
    /// The job's current state does not allow the change.
    #[error("{0}")]
    Conflict(String),
    /// The change is invalid.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The change could not be stored.
    #[error("failed to store the change")]
    Store(#[from] StoreError),
}

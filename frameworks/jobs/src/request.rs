//! Requests from the HTTP API to the scheduler, and their errors.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_sdk::{Caller, Forbidden};
use serde_json::Value;
use tokio::sync::oneshot;

use crate::selection::{RetryOptions, Selection};
use crate::spec::JobSpec;

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) caller: Caller,
    pub(crate) action: Action,
    pub(crate) reply: oneshot::Sender<Result<Value, RequestError>>,
}

/// The requested action. Each id argument is a job's `NAME`, or `NAME.RUN` for one of its runs, optionally
/// preceded by `TEAM/`.
#[derive(Debug)]
pub(crate) enum Action {
    List,
    Show(String),
    Runs(String),
    Tasks(String),
    Spec(String),
    /// The response is a string in the format of Prometheus.
    Metrics,
    Plan(Box<JobSpec>),
    Submit(Box<JobSpec>),
    Cancel(String),
    CancelTasks(String, Selection),
    /// Lists the outputs that a retry must check.
    PlanRetry(String),
    /// The last argument has the ids of the attempts whose outputs are gone.
    Retry(String, Box<RetryOptions>, BTreeSet<String>),
    Start(String),
    Pause(String),
    Resume(String),
    TakeOver(String),
    /// The response has the removed ids, and the location of their results.
    Remove(String),
    /// Locates the results that `job clean` removes.
    PlanRemoval(String),
    /// Reports that the results of these groups were removed.
    Removed(Vec<String>),
    ListOutputs(String),
    /// Locates the sandbox of one task, given the id, the step's name and the task's index.
    LocateOutputs((String, String, u32)),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A team has no room for more stored jobs.
    #[error("{1}")]
    AtShare(String, Rejection),
    #[error("{0}")]
    Forbidden(String),
    #[error("no job or run is named `{0}`; `proffer job ls` lists them")]
    NotFound(String),
    /// The request does not fit the state of the job.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Unavailable(String),
}

impl From<Forbidden> for RequestError {
    fn from(forbidden: Forbidden) -> Self {
        Self::Forbidden(forbidden.to_string())
    }
}

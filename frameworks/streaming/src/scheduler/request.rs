//! A request to change a job, and its response. The released [`Change`] converts to these types.

use proffer_sdk::Caller;
use proffer_sdk::internal::RequestId;
use proffer_stream_engine::update::SourceReset;
use serde::Serialize;

use super::change::{Accepted, Change};
use super::definition::JobDefinition;
use super::review::Review;

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) name: String,
    pub(super) action: Action,
    pub(super) caller: Caller,
    pub(super) id: RequestId,
    pub(super) allow_state_loss: bool,
    pub(super) skips_probes: bool,
    /// True to check the change without applying it.
    pub(super) is_dry_run: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Action {
    Run(Box<JobDefinition>),
    Update(Box<JobDefinition>),
    Rescale(usize),
    /// A rescale within the specification's range, which makes no new version.
    Autoscale(usize),
    /// A restart from the latest snapshot, or from the savepoint of this epoch.
    Restart(Option<u64>),
    /// A restart that loads these tables again.
    Reload(Vec<String>),
    /// A restart that changes the positions or the watermark of a source.
    Reset(SourceReset),
    Drain,
    Stop,
    Cancel,
    Remove,
}

/// The response to a change.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct Reviewed {
    #[serde(flatten)]
    pub(super) accepted: Accepted,
    /// The id under which the job's `changes` has the verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) change: Option<String>,
    #[serde(flatten)]
    pub(super) review: Review,
    /// True if an update had the current specification, so that it made no version.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[cfg_attr(test, schemars(default))]
    pub(super) unchanged: bool,
    /// True if no job had the name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[cfg_attr(test, schemars(default))]
    pub(super) created: bool,
}

impl Request {
    /// Creates a request with all permissions, and default options.
    pub(super) fn new(name: &str, action: Action) -> Self {
        Self {
            name: name.to_owned(),
            action,
            caller: Caller::unrestricted(),
            id: RequestId::random(),
            allow_state_loss: false,
            skips_probes: false,
            is_dry_run: false,
        }
    }
}

impl Action {
    /// Returns true if it needs admission.
    pub(super) fn starts_workers(&self) -> bool {
        !matches!(self, Self::Drain | Self::Stop | Self::Cancel | Self::Remove)
    }
}

impl From<Change> for Action {
    fn from(change: Change) -> Self {
        match change {
            Change::Run(spec) => Self::Run(Box::new((*spec).into())),
            Change::Update(spec) => Self::Update(Box::new((*spec).into())),
            Change::Rescale(workers) => Self::Rescale(workers),
            Change::Restart(savepoint) => Self::Restart(savepoint),
            Change::Drain => Self::Drain,
            Change::Stop => Self::Stop,
            Change::Cancel => Self::Cancel,
            Change::Forget => Self::Remove,
        }
    }
}

impl Reviewed {
    pub(super) fn new(version: u64, change: Option<String>) -> Self {
        Self {
            accepted: Accepted { version },
            change,
            review: Review::default(),
            unchanged: false,
            created: false,
        }
    }
}

//! The bodies of requests that cancel or retry some tasks of a run.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::indices::Indices;

/// The number of ranges that a message lists.
pub(crate) const MESSAGE_RANGES_MAX: usize = 10;

/// The maximum number of ranges in a selection, and of the ranges that requests have cancelled in one run.
pub(crate) const RANGES_MAX: usize = 100_000;

/// A step, or some of its tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Selection {
    /// It can be omitted with `indices`, if the job has only one step or only one array.
    pub step: Option<String>,
    pub indices: Option<Indices>,
}

/// The tasks that a retry runs, and the changes to their specification.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RetryOptions {
    pub tasks: Selection,
    /// True if tasks with `at_most_once` may be repeated.
    pub force: bool,
    /// A specification that replaces the run's.
    pub job: Option<Map<String, Value>>,
    /// The checksum of an archive that replaces the run's.
    pub upload: Option<String>,
    /// New fields for the steps at which the retry starts, and the job's `priority`.
    pub fields: Map<String, Value>,
}

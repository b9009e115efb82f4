//! The status of jobs, as the API returns it. Times are in milliseconds since the Unix epoch.

use std::fmt;

use proffer_proto::results::GROUP;
use proffer_proto::v1::Task;
use serde::{Deserialize, Serialize};

use crate::cause::Cause;
use crate::indices::Indices;
use crate::outputs::ledger;
pub use proffer_control_api::jobs::{
    AgentFailureGroup, FailureExample, FailureGroup, JobStatus, RunState, ScheduleStatus, StepState, StepStatus,
    TaskCounts,
};

/// All tasks of a step.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StepTasks {
    pub name: String,
    /// The items by index. Empty if the step has none, or the caller lacks the permission `read`.
    pub items: Vec<String>,
    /// Each task is in one group.
    pub groups: Vec<TaskGroup>,
}

/// The tasks of a step that have one state and one cause of failure.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskGroup {
    pub state: TaskState,
    pub cause: Option<Cause>,
    pub indices: Indices,
}

/// The state of a task of a job, as [`TaskCounts`] counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    Waiting,
    Running,
    Succeeded,
    Failed,
    Unknown,
    Skipped,
    Cancelled,
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Returns false for a task of an earlier run with the same id. An id is reused only if the job's last number is
/// lost, as with an older scheduler. The oldest schedulers do not mark their tasks.
pub fn may_own(run: &JobStatus, task: &Task) -> bool {
    let labels = task.labels.iter().flat_map(|labels| &labels.labels);
    let mut groups = labels.filter(|label| label.key == GROUP);
    groups.all(|label| label.value() == ledger::group(run.plain_id(), run.submitted_ms))
}

impl TaskState {
    pub(crate) fn add_to(self, counts: &mut TaskCounts, count: u64) {
        *match self {
            TaskState::Waiting => &mut counts.waiting,
            TaskState::Running => &mut counts.running,
            TaskState::Succeeded => &mut counts.succeeded,
            TaskState::Failed => &mut counts.failed,
            TaskState::Unknown => &mut counts.unknown,
            TaskState::Skipped => &mut counts.skipped,
            TaskState::Cancelled => &mut counts.cancelled,
        } += count;
    }
}

/// The response to a change or to a plan.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Accepted{T}"))]
pub struct Accepted<T> {
    #[serde(flatten)]
    pub result: T,
    /// The request's id. A plan has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    /// Why tasks of the job cannot start yet.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The response to the cancellation of a run or a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Cancelled {
    /// The ids of the runs and of the schedule. Empty if all had finished.
    pub cancelled: Vec<String>,
}

/// The response to the cancellation of some tasks.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CancelledTasks {
    /// The id of the run.
    pub id: String,
    pub cancelled: Indices,
}

/// The response to the removal of a run or a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Removed {
    /// The ids of the runs and of the schedule.
    pub removed: Vec<String>,
    /// The agents on which results may remain.
    pub problems: Vec<String>,
}

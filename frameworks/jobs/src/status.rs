//! The status of jobs, as the API returns it. Times are in milliseconds since the Unix epoch.

use std::collections::BTreeMap;
use std::fmt;

use proffer_proto::results::GROUP;
use proffer_proto::v1::Task;
use serde::{Deserialize, Serialize};

use crate::Millis;
use crate::cause::Cause;
use crate::indices::Indices;
use crate::outputs::ledger;

/// The status of one run (execution) of a job, or of a schedule that starts such runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobStatus {
    /// `NAME.RUN` for a run, and `NAME` for a schedule. It begins with `TEAM/` if the name alone would not select this
    /// job for the caller, so that a client that passes it on never reaches another team's job.
    pub id: String,
    /// The id with its team. Older schedulers omit it, and do not accept it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qualified_id: Option<String>,
    pub name: String,
    pub run: Option<u64>,
    pub role: String,
    pub state: RunState,
    pub priority: i32,
    pub submitted_by: Option<String>,
    pub submitted_ms: Millis,
    /// If a schedule started the run: the time at which the run was due.
    pub scheduled_ms: Option<Millis>,
    pub finished_ms: Option<Millis>,
    pub tasks: TaskCounts,
    /// The job's current schedule.
    pub schedule: Option<ScheduleStatus>,
    /// The checksum of the directory that was uploaded with the job. Lists omit it, and only callers with the
    /// permission `read` see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload: Option<String>,
    /// Omitted in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    /// The state of a schedule, which is not a run.
    Scheduled,
    /// No task is running at the moment.
    Waiting,
    Running,
    Cancelling,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    /// A dependency has not finished.
    Blocked,
    /// It waits for resources or for a retry.
    Waiting,
    Running,
    Succeeded,
    Failed,
    /// Its dependencies finished without meeting its conditions.
    Skipped,
    Cancelled,
}

/// Numbers of tasks. The other fields add up to `total`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCounts {
    pub total: u64,
    pub waiting: u64,
    pub running: u64,
    pub succeeded: u64,
    pub failed: u64,
    /// Tasks whose outcome is unknown, and which are not run again.
    pub unknown: u64,
    pub skipped: u64,
    pub cancelled: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StepStatus {
    pub name: String,
    pub state: StepState,
    /// The steps that this step depends on, grouped by the field of the specification that lists them, such as `after`.
    pub dependencies: BTreeMap<String, Vec<String>>,
    pub image: Option<String>,
    /// A caller without the permission `read` sees the word `hidden` instead.
    pub command: String,
    /// The resources of each task.
    pub resources: BTreeMap<String, f64>,
    pub tasks: TaskCounts,
    /// Why no task is running.
    pub reason: Option<String>,
    /// The step's `max_failures`, if more failures have stopped it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exceeded_max_failures: Option<u32>,
    /// The largest group first.
    pub failures: Vec<FailureGroup>,
    /// The agents with the most failed attempts first.
    #[serde(default)]
    pub failures_by_agent: Vec<AgentFailureGroup>,
}

/// The attempts of a step that failed on one agent, including those that were retried.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AgentFailureGroup {
    pub agent_id: String,
    /// `None` if the masters did not list the agent.
    pub hostname: Option<String>,
    pub attempts: u64,
    /// The cause of the latest failure.
    pub last_cause: Cause,
}

/// The tasks of a step that failed with one cause.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailureGroup {
    pub cause: Cause,
    /// The cause as text, such as `exit code 3`.
    pub description: String,
    pub count: u64,
    /// All indices as ranges, such as `3,7-9`. Older schedulers return 100 ranges, followed by `,...` if there are more.
    pub indices: String,
    /// The first task that failed with this cause. It needs the permission `read`.
    pub example: Option<FailureExample>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailureExample {
    pub index: u32,
    pub item: Option<String>,
    pub message: String,
    /// The last lines of standard error or, if that is empty, of standard output. `None` if they could not be read.
    pub output: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScheduleStatus {
    pub cron: String,
    pub time_zone: String,
    /// Empty while the schedule is paused or stopped.
    pub next_ms: Vec<Millis>,
    /// The same times in the schedule's time zone, as RFC 3339.
    #[serde(default)]
    pub next_local: Vec<String>,
    #[serde(default)]
    pub paused: bool,
    /// The principal whose permissions the schedule needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Why the owner may no longer run it. It starts no runs meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_reason: Option<String>,
    /// The latest time that was skipped because of `overlap` or `missed`.
    pub skipped_ms: Option<Millis>,
}

/// All tasks of a step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StepTasks {
    pub name: String,
    /// The items by index. Empty if the step has none, or the caller lacks the permission `read`.
    pub items: Vec<String>,
    /// Each task is in one group.
    pub groups: Vec<TaskGroup>,
}

/// The tasks of a step that have one state and one cause of failure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TaskGroup {
    pub state: TaskState,
    pub cause: Option<Cause>,
    pub indices: Indices,
}

/// The state of a task of a job, as [`TaskCounts`] counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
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

impl JobStatus {
    /// The id for later requests. It stays valid if another team uses the name.
    pub fn stable_id(&self) -> &str {
        self.qualified_id.as_ref().unwrap_or(&self.id)
    }

    /// The id without a team, with which the ids of the run's tasks begin.
    pub fn plain_id(&self) -> &str {
        self.id.rsplit('/').next().unwrap_or(&self.id)
    }

    /// The id without a run number.
    pub fn job_id(&self) -> &str {
        let run = self.id.rsplit_once('.').filter(|_| self.run.is_some());
        run.map_or(&self.id, |(job, _)| job)
    }

    /// Returns false for a task of an earlier run with the same id. An id is reused only if the job's last number is
    /// lost, as with an older scheduler. The oldest schedulers do not mark their tasks.
    pub fn may_own(&self, task: &Task) -> bool {
        let labels = task.labels.iter().flat_map(|labels| &labels.labels);
        let mut groups = labels.filter(|label| label.key == GROUP);
        groups.all(|label| label.value() == ledger::group(self.plain_id(), self.submitted_ms))
    }
}

impl StepState {
    pub(crate) fn is_final(self) -> bool {
        !matches!(self, Self::Blocked | Self::Waiting | Self::Running)
    }
}

impl TaskCounts {
    /// The number of tasks that are neither waiting nor running.
    pub fn done(&self) -> u64 {
        self.total - self.waiting - self.running
    }

    pub(crate) fn add(&mut self, state: TaskState, count: u64) {
        *match state {
            TaskState::Waiting => &mut self.waiting,
            TaskState::Running => &mut self.running,
            TaskState::Succeeded => &mut self.succeeded,
            TaskState::Failed => &mut self.failed,
            TaskState::Unknown => &mut self.unknown,
            TaskState::Skipped => &mut self.skipped,
            TaskState::Cancelled => &mut self.cancelled,
        } += count;
    }

    pub(crate) fn by_state(&self) -> [(u64, &'static str); 7] {
        [
            (self.succeeded, "succeeded"),
            (self.failed, "failed"),
            (self.unknown, "unknown"),
            (self.skipped, "skipped"),
            (self.cancelled, "cancelled"),
            (self.running, "running"),
            (self.waiting, "waiting"),
        ]
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            total: self.total + other.total,
            waiting: self.waiting + other.waiting,
            running: self.running + other.running,
            succeeded: self.succeeded + other.succeeded,
            failed: self.failed + other.failed,
            unknown: self.unknown + other.unknown,
            skipped: self.skipped + other.skipped,
            cancelled: self.cancelled + other.cancelled,
        }
    }
}

/// The counts that are not zero: `97 succeeded, 3 failed`.
impl fmt::Display for TaskCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.by_state().into_iter().filter(|(count, _)| *count > 0);
        let parts: Vec<String> = counts.map(|(count, name)| format!("{count} {name}")).collect();
        f.write_str(&parts.join(", "))
    }
}

impl fmt::Display for RunState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for StepState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

//! The status of batch jobs.

use std::collections::BTreeMap;
use std::fmt;

use proffer_proto::lifecycle::SIGNAL_NAMES;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::changes::{ChangeState, Verdict, Verdicts};

/// Milliseconds since the Unix epoch.
type Millis = i64;

/// The status of one run (execution) of a job, or of a schedule that starts such runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobStatus {
    /// `NAME.RUN` for a run, and `NAME` for a schedule. It begins with `TEAM/` if the name alone would not select this
    /// job for the caller, so that a client that passes it on never reaches another team's job.
    pub id: String,
    /// The id with its team. Older schedulers omit it, and do not accept it.
    #[serde(skip_serializing_if = "Option::is_none")]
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload: Option<String>,
    /// Omitted in lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepStatus>,
    /// Omitted in lists.
    #[serde(flatten)]
    pub verdicts: Verdicts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    /// The state of a schedule, which is not a run.
    Scheduled,
    /// No task is running at the moment.
    #[default]
    Waiting,
    Running,
    Cancelling,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    /// A dependency has not finished.
    Blocked,
    /// It waits for resources or for a retry.
    #[default]
    Waiting,
    Running,
    Succeeded,
    Failed,
    /// Its dependencies finished without meeting its conditions.
    Skipped,
    Cancelled,
}

/// Numbers of tasks. The other fields add up to `total`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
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

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exceeded_max_failures: Option<u32>,
    /// The largest group first.
    pub failures: Vec<FailureGroup>,
    /// The agents with the most failed attempts first.
    pub failures_by_agent: Vec<AgentFailureGroup>,
}

/// The attempts of a step that failed on one agent, including those that were retried.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AgentFailureGroup {
    pub agent_id: String,
    /// `None` if the masters did not list the agent.
    pub hostname: Option<String>,
    pub attempts: u64,
    /// The cause of the latest failure.
    pub last_cause: Cause,
}

/// The tasks of a step that failed with one cause.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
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

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FailureExample {
    pub index: u32,
    pub item: Option<String>,
    pub message: String,
    /// The last lines of standard error or, if that is empty, of standard output. `None` if they could not be read.
    pub output: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ScheduleStatus {
    pub cron: String,
    pub time_zone: String,
    /// Empty while the schedule is paused or stopped.
    pub next_ms: Vec<Millis>,
    /// The same times in the schedule's time zone, as RFC 3339.
    pub next_local: Vec<String>,
    pub paused: bool,
    /// The principal whose permissions the schedule needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Why the owner may no longer run it. It starts no runs meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_reason: Option<String>,
    /// The latest time that was skipped because of `overlap` or `missed`.
    pub skipped_ms: Option<Millis>,
}

/// Why an attempt did not succeed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    ExitCode(i32),
    Signal(i32),
    TimeLimit,
    OutOfMemory,
    OutOfDisk,
    /// The agent could not start the container.
    LaunchFailed,
    /// A failure that no exit status explains, such as a missing output.
    #[default]
    Failed,
    /// Killed from outside the job, as by `proffer kill`.
    Killed,
    /// The master rejected the task as invalid.
    Rejected,
    /// The launch certainly reached no agent.
    Dropped,
    /// Stopped by a preemption or a drain.
    Preempted,
    /// The agent or the launch was lost. The task may have run, and may have succeeded.
    Unknown,
    /// Stopped because another task of its gang (tasks that must run together) failed.
    GangFailed,
    Cancelled,
}

impl JobStatus {
    /// Derives the verdict from the state. A run is done when it has succeeded, and a schedule unless it is stopped.
    pub fn verdict(&self) -> Verdict {
        let stop_reason = self
            .schedule
            .as_ref()
            .and_then(|schedule| schedule.stop_reason.as_ref());
        let state = match (self.state, stop_reason) {
            (RunState::Scheduled, Some(reason)) => return Verdict::new(ChangeState::Failed, reason),
            (RunState::Scheduled, None) => return Verdict::new(ChangeState::Done, "it is scheduled"),
            (RunState::Waiting | RunState::Running | RunState::Cancelling, _) => ChangeState::Pending,
            (RunState::Succeeded, _) => ChangeState::Done,
            (RunState::Failed | RunState::Cancelled, _) => ChangeState::Failed,
        };
        let waits = self.steps.iter().filter_map(|step| step.reason.as_ref());
        let waits: String = waits.map(|reason| format!("; {reason}")).collect();
        Verdict::new(state, format!("{}{waits}", self.tasks))
    }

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
}

impl StepState {
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Blocked | Self::Waiting | Self::Running)
    }
}

impl TaskCounts {
    /// The number of tasks that are neither waiting nor running.
    pub fn done(&self) -> u64 {
        self.total.saturating_sub(self.waiting).saturating_sub(self.running)
    }

    pub fn by_state(&self) -> [(u64, &'static str); 7] {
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

    pub fn plus(self, other: Self) -> Self {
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

impl fmt::Display for StepState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Cause {
    /// Returns true if the command certainly did not start.
    pub fn never_ran(self) -> bool {
        matches!(self, Self::Dropped | Self::Rejected)
    }

    /// Returns true if the task might have succeeded on another agent.
    pub fn may_be_agent_fault(self) -> bool {
        self.has_output() || self == Self::LaunchFailed
    }

    /// Returns true if the task's output can explain the failure.
    pub fn has_output(self) -> bool {
        use Cause::{ExitCode, Failed, OutOfDisk, OutOfMemory, Signal, TimeLimit};
        matches!(
            self,
            ExitCode(_) | Signal(_) | TimeLimit | OutOfMemory | OutOfDisk | Failed
        )
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Self::ExitCode(code) => return write!(f, "exit code {code}"),
            Self::Signal(number) => {
                return match (1..).zip(SIGNAL_NAMES).find(|(known, _)| *known == number) {
                    Some((_, name)) => write!(f, "signal SIG{name}"),
                    None => write!(f, "signal {number}"),
                };
            }
            Self::TimeLimit => "time limit reached",
            Self::OutOfMemory => "out of memory",
            Self::OutOfDisk => "disk limit reached",
            Self::LaunchFailed => "failed to start",
            Self::Failed => "failed",
            Self::Killed => "killed",
            Self::Rejected => "rejected by the master",
            Self::Dropped => "launch dropped repeatedly",
            Self::Preempted => "preempted",
            Self::Unknown => "unknown outcome",
            Self::GangFailed => "stopped with its gang",
            Self::Cancelled => "cancelled",
        })
    }
}

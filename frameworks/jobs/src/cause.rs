//! The causes of failed attempts. An attempt is one launch of a batch job's task.

use std::fmt;

use proffer_proto::exit::Exit;
use proffer_proto::lifecycle::SIGNAL_NAMES;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskState, TaskStatus};
use serde::{Deserialize, Serialize};

/// Why an attempt did not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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

/// The result of an attempt.
pub(crate) type Outcome = Result<(), Cause>;

/// The outcome that an update reports; `None` while the task is starting or running.
pub(crate) fn outcome(status: &TaskStatus) -> Option<Outcome> {
    let state = status.state();
    if !proffer_sdk::is_over(state) && state != TaskState::TaskUnreachable {
        return None;
    }
    let exit = status.exit_status.and_then(Exit::from_wait_status);
    Some(Err(match (state, status.reason()) {
        (TaskState::TaskFinished, _) => return Some(Ok(())),
        (TaskState::TaskDropped, _) => Cause::Dropped,
        (TaskState::TaskError, _) => Cause::Rejected,
        (_, Reason::MaxCompletionTimeReached) => Cause::TimeLimit,
        (_, Reason::ContainerLimitationMemory) => Cause::OutOfMemory,
        (_, Reason::ContainerLimitationDisk) => Cause::OutOfDisk,
        (_, Reason::ContainerPreempted | Reason::AgentDraining) => Cause::Preempted,
        (_, Reason::AgentRemoved | Reason::AgentRemovedByOperator | Reason::AgentRestarted) => Cause::Unknown,
        (TaskState::TaskFailed, Reason::ContainerLaunchFailed) => Cause::LaunchFailed,
        (TaskState::TaskFailed, _) => match exit {
            Some(Exit::Code(0)) | None => Cause::Failed,
            Some(Exit::Code(code)) => Cause::ExitCode(code),
            Some(Exit::Signal(signal)) => Cause::Signal(signal),
        },
        (TaskState::TaskKilled, _) => Cause::Killed,
        _ => Cause::Unknown,
    }))
}

impl Cause {
    /// Returns true if the command certainly did not start.
    pub(crate) fn never_ran(self) -> bool {
        matches!(self, Self::Dropped | Self::Rejected)
    }

    /// Returns true if the task might have succeeded on another agent.
    pub(crate) fn may_be_agent_fault(self) -> bool {
        self.has_output() || self == Self::LaunchFailed
    }

    /// Returns true if the task's output can explain the failure.
    pub(crate) fn has_output(self) -> bool {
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

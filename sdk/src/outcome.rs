//! The classification of a task's last status, which decides whether its work is done, has failed, or should run again.

use std::fmt;

use proffer_proto::exit::Exit;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskState, TaskStatus};

/// The way in which a task ended.
///
/// ```
/// use proffer_sdk::proto::v1::{TaskState, task_status::Reason};
/// use proffer_sdk::{Outcome, testing};
///
/// let mut status = testing::status(&"build".into(), "agent1", TaskState::TaskKilled);
/// assert_eq!(Outcome::of(&status), Some(Outcome::Killed));
///
/// status.set_reason(Reason::AgentDraining);
/// assert!(Outcome::of(&status).is_some_and(Outcome::should_repeat));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The task finished its work.
    Succeeded,
    /// The task failed.
    Failed(Failure),
    /// The master or the agent refused the task. It never ran, and would be refused again.
    Invalid,
    /// The scheduler or an operator killed the task.
    Killed,
    /// The task never started, for example because its offer was rescinded. It is always safe to launch it again.
    NeverRan,
    /// The task has stopped through no fault of its own. It may have done none, some or all of its work.
    Interrupted(Interruption),
    /// The masters have no contact with the task's agent. The task may still run.
    Lost,
}

/// The cause of [`Outcome::Failed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The command exited with a code other than 0, or a signal terminated it.
    Exit(Exit),
    /// The task exceeded its memory limit.
    Memory,
    /// The task exceeded its disk limit.
    Disk,
    /// The task exceeded its time limit.
    TimeLimit,
    /// The task was killed because its health check failed.
    Unhealthy,
    /// The container did not start, for example because its image or its user does not exist.
    Launch,
    /// The task's executor or shim terminated, or did not connect in time.
    Executor,
    /// Another cause, such as a failure that a custom executor reported. The status has a message.
    Other,
}

/// The cause of [`Outcome::Interrupted`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Interruption {
    /// An operator drained the agent.
    Drain,
    /// Another role needed the resources.
    Preemption,
    /// The agent left the cluster.
    AgentLeft,
    /// The agent does not have the task: its machine was rebooted, or the launch did not arrive.
    Gone,
}

impl Outcome {
    /// Classifies a status. Returns `None` while the task is starting, running or being killed.
    pub fn of(status: &TaskStatus) -> Option<Self> {
        use TaskState::*;
        Some(match status.state() {
            TaskStaging | TaskStarting | TaskRunning | TaskKilling => return None,
            TaskFinished => Self::Succeeded,
            TaskError => Self::Invalid,
            TaskDropped => Self::NeverRan,
            // An operator who marks an agent as gone does not stop its machine.
            TaskUnreachable | TaskUnknown | TaskLost | TaskGoneByOperator => Self::Lost,
            TaskGone => by_reason(status).unwrap_or(Self::Interrupted(Interruption::Gone)),
            TaskKilled => by_reason(status).unwrap_or(Self::Killed),
            TaskFailed => by_reason(status).unwrap_or_else(|| Self::Failed(failure(status))),
        })
    }

    /// Returns true if the cluster kept the task from delivering a result, so that its work should run again.
    ///
    /// Repeat work that must run at most once only after [`Outcome::NeverRan`].
    pub fn should_repeat(self) -> bool {
        matches!(self, Self::NeverRan | Self::Interrupted(_) | Self::Lost)
    }

    /// Returns false if it is certain that the task's command never started.
    pub fn may_have_run(self) -> bool {
        !matches!(self, Self::NeverRan | Self::Invalid | Self::Failed(Failure::Launch))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Succeeded => "succeeded",
            Self::Failed(_) => "failed",
            Self::Invalid => "invalid",
            Self::Killed => "killed",
            Self::NeverRan => "never ran",
            Self::Interrupted(_) => "interrupted",
            Self::Lost => "lost",
        })
    }
}

/// Returns the reason of a status, if it has one.
///
/// Prefer this to `TaskStatus::reason`, which returns protobuf's default for a status without a reason. That default is
/// `CommandExecutorFailed`, even for a task that succeeded.
pub fn reason(status: &TaskStatus) -> Option<Reason> {
    Reason::try_from(status.reason?).ok()
}

/// The outcome of a task that the cluster stopped.
fn by_reason(status: &TaskStatus) -> Option<Outcome> {
    Some(match reason(status)? {
        Reason::ContainerLimitationMemory => Outcome::Failed(Failure::Memory),
        Reason::ContainerLimitationDisk => Outcome::Failed(Failure::Disk),
        Reason::MaxCompletionTimeReached => Outcome::Failed(Failure::TimeLimit),
        Reason::TaskHealthCheckStatusUpdated => Outcome::Failed(Failure::Unhealthy),
        Reason::AgentDraining => Outcome::Interrupted(Interruption::Drain),
        Reason::ContainerPreempted => Outcome::Interrupted(Interruption::Preemption),
        Reason::AgentRemoved | Reason::AgentRemovedByOperator => Outcome::Interrupted(Interruption::AgentLeft),
        Reason::AgentRestarted => Outcome::Interrupted(Interruption::Gone),
        _ => return None,
    })
}

fn failure(status: &TaskStatus) -> Failure {
    match reason(status) {
        Some(Reason::ContainerLaunchFailed) => Failure::Launch,
        Some(
            Reason::ExecutorTerminated | Reason::ExecutorRegistrationTimeout | Reason::ExecutorReregistrationTimeout,
        ) => Failure::Executor,
        _ => match wait_status(status).and_then(Exit::from_wait_status) {
            Some(Exit::Code(0)) | None => Failure::Other,
            Some(exit) => Failure::Exit(exit),
        },
    }
}

/// Returns the task's `waitpid` status. Agents of the first release report it only in the message.
fn wait_status(status: &TaskStatus) -> Option<i32> {
    if status.exit_status.is_some() || reason(status) != Some(Reason::CommandExecutorFailed) {
        return status.exit_status;
    }
    let number_after = |prefix: &str| -> Option<i32> {
        let (_, rest) = status.message().split_once(prefix)?;
        let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
        digits.parse::<u8>().ok().map(i32::from)
    };
    let code = number_after("exited with code ");
    code.map(|code| code << 8).or_else(|| number_after("by signal "))
}

#[cfg(test)]
mod tests {
    use TaskState::*;

    use super::*;

    fn status(state: TaskState, reason: Option<Reason>) -> TaskStatus {
        TaskStatus {
            state: state.into(),
            reason: reason.map(Into::into),
            ..TaskStatus::default()
        }
    }

    #[test]
    fn states_and_reasons_are_classified() {
        use Outcome::*;
        let cases = [
            (TaskFinished, Reason::AgentDraining, Succeeded),
            (TaskError, Reason::TaskUnauthorized, Invalid),
            (TaskDropped, Reason::AgentRestarted, NeverRan),
            (TaskKilled, Reason::TaskKilledDuringLaunch, Killed),
            (TaskKilled, Reason::AgentDraining, Interrupted(Interruption::Drain)),
            (
                TaskKilled,
                Reason::ContainerPreempted,
                Interrupted(Interruption::Preemption),
            ),
            (
                TaskKilled,
                Reason::AgentRemovedByOperator,
                Interrupted(Interruption::AgentLeft),
            ),
            (
                TaskKilled,
                Reason::TaskHealthCheckStatusUpdated,
                Failed(Failure::Unhealthy),
            ),
            (TaskGone, Reason::Reconciliation, Interrupted(Interruption::Gone)),
            (TaskFailed, Reason::ContainerLimitationMemory, Failed(Failure::Memory)),
            (TaskFailed, Reason::ContainerLimitationDisk, Failed(Failure::Disk)),
            (TaskFailed, Reason::MaxCompletionTimeReached, Failed(Failure::TimeLimit)),
            (TaskFailed, Reason::ContainerLaunchFailed, Failed(Failure::Launch)),
            (TaskFailed, Reason::ExecutorTerminated, Failed(Failure::Executor)),
            (TaskUnreachable, Reason::AgentRemoved, Lost),
            (TaskUnknown, Reason::Reconciliation, Lost),
            (TaskGoneByOperator, Reason::AgentRemovedByOperator, Lost),
        ];
        for (state, reason, outcome) in cases {
            assert_eq!(
                Outcome::of(&status(state, Some(reason))),
                Some(outcome),
                "{state:?}, {reason:?}"
            );
        }
        assert_eq!(Outcome::of(&status(TaskKilling, Some(Reason::AgentDraining))), None);
    }

    #[test]
    fn the_exit_status_takes_precedence_over_the_message() {
        let mut failed = status(TaskFailed, Some(Reason::CommandExecutorFailed));
        failed.message = Some("exited with code 71".to_owned());
        assert_eq!(failure(&failed), Failure::Exit(Exit::Code(71)));
        failed.exit_status = Some(9);
        assert_eq!(failure(&failed), Failure::Exit(Exit::Signal(9)));
    }

    #[test]
    fn a_successful_task_has_no_reason() {
        assert_eq!(reason(&status(TaskFinished, None)), None);
    }
}

//! The causes of failed attempts. An attempt is one launch of a batch job's task.

pub use proffer_control_api::jobs::Cause;
use proffer_proto::exit::Exit;
use proffer_proto::internal::results::{OVERLOADED, not_started};
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskState, TaskStatus};
use proffer_sdk::outcome::{Failure, Interruption};

/// The result of an attempt.
pub(crate) type Outcome = Result<(), Cause>;

/// The kind of problem that keeps an attempt from starting. It decides how often the task is queued again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StartProblem {
    /// The agent has no capacity for the task now. The task waits as long as that lasts.
    Refused,
    /// The command certainly did not run. The task or the cluster may be at fault.
    Aborted,
    /// The command may have run.
    #[default]
    Unknown,
    /// Another attempt would fail too.
    Permanent,
}

/// Returns true if an agent has refused a task, because it is overloaded or has no room for the team's results.
pub(crate) fn is_refusal(status: &TaskStatus) -> bool {
    not_started(status) == Some(OVERLOADED)
        || status.state() == TaskState::TaskDropped && status.reason() == Reason::ContainerLimitationDisk
}

/// The outcome that an update reports; `None` while the task is starting or running.
pub(crate) fn outcome(status: &TaskStatus) -> Option<Outcome> {
    use proffer_sdk::Outcome::*;
    Some(Err(match proffer_sdk::Outcome::of(status)? {
        Succeeded => return Some(Ok(())),
        _ if is_refusal(status) => Cause::Dropped,
        Failed(_) if not_started(status).is_some() => Cause::LaunchFailed,
        Interrupted(_) if not_started(status).is_some() => Cause::Dropped,
        NeverRan => Cause::Dropped,
        Invalid => Cause::Rejected,
        Killed => Cause::Killed,
        Failed(Failure::TimeLimit) => Cause::TimeLimit,
        Failed(Failure::Memory) => Cause::OutOfMemory,
        Failed(Failure::Disk) => Cause::OutOfDisk,
        Failed(Failure::Launch) => Cause::LaunchFailed,
        Failed(Failure::Exit(Exit::Code(code))) => Cause::ExitCode(code),
        Failed(Failure::Exit(Exit::Signal(signal))) => Cause::Signal(signal),
        Failed(_) => Cause::Failed,
        Interrupted(Interruption::Drain | Interruption::Preemption) => Cause::Preempted,
        _ => Cause::Unknown,
    }))
}

//! The causes of failed attempts. An attempt is one launch of a batch job's task.

pub use proffer_control_api::jobs::Cause;
use proffer_proto::exit::Exit;
use proffer_proto::v1::TaskStatus;
use proffer_sdk::outcome::{Failure, Interruption};

/// The result of an attempt.
pub(crate) type Outcome = Result<(), Cause>;

/// The outcome that an update reports; `None` while the task is starting or running.
pub(crate) fn outcome(status: &TaskStatus) -> Option<Outcome> {
    use proffer_sdk::Outcome::*;
    Some(Err(match proffer_sdk::Outcome::of(status)? {
        Succeeded => return Some(Ok(())),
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

//! The comparison of a task's exit with its `max_completion_time`.
//!
//! The agent sees an exit late if it was down or frozen, and reports it only after it has stored the task's outputs.
//! Neither delay counts against the task.

use std::time::Duration;

use super::task::Termination;
use super::{Core, Phase, TaskName, Timestamp};
use crate::storage::checkpoint::record::Cause;

/// The pid of a task whose program has exited, and whose outputs may remain to be committed.
pub(crate) const EXITED_PID: u32 = 0;

/// The time of an exit is that of a file, which is coarse. An exit this close to the limit changes no decision.
const TOLERANCE: Duration = Duration::from_millis(100);

/// Stops the time limit of a task whose program exited `age` ago, or applies it if the exit was too late.
pub(super) fn program_exited(core: &mut Core, now: Timestamp, name: &TaskName, age: Duration) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    let Some(deadline) = task.completion_deadline() else {
        return;
    };
    let was_early = now.after(TOLERANCE) < deadline.after(age);
    let was_late = now > deadline.after(age).after(TOLERANCE);
    task.phase = match task.phase {
        Phase::Running { .. } | Phase::Recovering { termination: None } if was_late => {
            Phase::Terminating(Termination::new(EXITED_PID, Cause::CompletionTime, Some(now)))
        }
        Phase::Running { .. } => Phase::Running { pid: EXITED_PID },
        Phase::Terminating(termination) if termination.cause == Cause::CompletionTime && was_early => {
            Phase::Running { pid: EXITED_PID }
        }
        phase => phase,
    };
    core.set_timer(name);
}

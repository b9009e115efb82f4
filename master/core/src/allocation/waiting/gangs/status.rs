//! The status of waiting *gangs* (tasks that are launched together or not at all), for reconciliation.

use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};

use crate::allocation::Allocation;
use crate::state::scheduler_events;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

/// Returns the reconciliation status of a member of a waiting gang.
pub(crate) fn status(
    allocation: &Allocation,
    step: &Step<'_>,
    framework: FrameworkSlot,
    task: &v1::TaskId,
) -> Option<TaskStatus> {
    let number = allocation.waiting.gangs.gang_of_task(framework, task)?;
    let gang = &allocation.waiting.gangs.waiting[&number];
    let hold = allocation
        .waiting
        .holds
        .iter()
        .find(|hold| hold.waiter.gang() == Some(number));
    let message = format!(
        "the task is waiting in gang {:?}: {} of its {} members are placed, and it needs {}",
        gang.id,
        hold.map_or(0, |hold| hold.placed_with_lent()),
        gang.members().count(),
        gang.minimum
    );
    let state = TaskState::TaskStaging;
    Some(scheduler_events::master_status(
        step.now,
        task,
        state,
        Some(Reason::Reconciliation),
        &message,
    ))
}

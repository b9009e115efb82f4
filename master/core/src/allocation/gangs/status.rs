//! The status of waiting *gangs* (tasks that are launched together or not at all), for reconciliation and EXPLAIN.

use proffer_proto::resources::Resources;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};

use crate::allocation::Allocation;
use crate::state::scheduler_events;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;

/// Returns the reconciliation status of a member of a waiting gang.
pub(crate) fn status(
    allocation: &Allocation,
    step: &Step<'_>,
    framework: FrameworkSlot,
    task: &v1::TaskId,
) -> Option<TaskStatus> {
    let number = allocation.gangs.gang_of_task(framework, task)?;
    let gang = &allocation.gangs.waiting[&number];
    let message = format!(
        "the task is waiting in gang {:?}: {} of its {} members are placed, and it needs {}",
        gang.id,
        gang.placed_count(),
        gang.members.len(),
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

/// Returns the resources held for gangs on an agent, with their framework roles.
pub(crate) fn holders(allocation: &Allocation, agent: AgentSlot) -> Vec<(FrameworkRoleSlot, Resources)> {
    let gangs = allocation.gangs.waiting.values();
    let held = gangs.filter_map(|gang| {
        Some((
            gang.framework_role,
            allocation.withheld.get(gang.withheld.get(&agent)?)?,
        ))
    });
    held.map(|(framework_role, withheld)| (framework_role, withheld.resources.clone()))
        .collect()
}

//! What is told of gangs that wait: to their frameworks, and to who asks why it is not offered more.

use proffer_proto::resources::Resources;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};

use crate::allocation::Allocation;
use crate::state::scheduler_events;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;

/// What a framework hears that asks for a member of a gang that waits.
pub(crate) fn status(
    allocation: &Allocation,
    step: &Step<'_>,
    framework: FrameworkSlot,
    task: &v1::TaskId,
) -> Option<TaskStatus> {
    let number = allocation.gangs.with_member(framework, task)?;
    let gang = &allocation.gangs.waiting[&number];
    let message = format!(
        "the task waits in the gang {:?}: there is room for {} of its {} members, and it needs {}",
        gang.id,
        gang.placed().0,
        gang.members.len(),
        gang.minimum
    );
    let state = TaskState::TaskStaging;
    Some(scheduler_events::by_master(
        step.now,
        task,
        state,
        Some(Reason::Reconciliation),
        &message,
    ))
}

/// What is held on an agent for gangs, and whose they are.
pub(crate) fn holders(allocation: &Allocation, agent: AgentSlot) -> Vec<(FrameworkRoleSlot, Resources)> {
    let gangs = allocation.gangs.waiting.values();
    let held = gangs.filter_map(|gang| Some((gang.framework_role, allocation.parked.get(gang.parked.get(&agent)?)?)));
    held.map(|(framework_role, parked)| (framework_role, parked.resources.clone()))
        .collect()
}

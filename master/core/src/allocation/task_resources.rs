//! Accounting for the resources of tasks, from launch to termination. A running task's resources are recorded in two
//! places: in the usage of its agent (`hold`), and in the allocation of its framework and role (`charge`).

use proffer_proto::resources::Resources;
use proffer_proto::{demand, secrets, v1};

use crate::allocation::waiting::vacancies;
use crate::allocation::{Allocation, agent_usage, evacuation, offer_preferences};
use crate::state::change_tracking::TrackedChange;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot, TaskSlot};
use crate::state::task::{BackfillState, Lifetime, Task};
use crate::state::task_record::TaskRecord;
use crate::state::time::Timestamp;

/// Records a launched task, and counts its resources as in use. `message` is the task as the API shows it. `resources`
/// are its parsed resources, with `allocation_info` removed so that they can be subtracted from the agent's total.
pub(crate) fn launch(
    allocation: &mut Allocation,
    slot: FrameworkSlot,
    agent: AgentSlot,
    framework_role: FrameworkRoleSlot,
    (message, resources): (v1::Task, Resources),
    backfill: Option<BackfillState>,
    now: Timestamp,
) {
    // The last argument is `reported_by_agent`.
    let task = insert(allocation, slot, agent, framework_role, resources, message, false);
    let record = &mut allocation.tasks[task];
    (record.backfill, record.launched_at) = (backfill, now);
    allocation.counters.tasks += 1;
    vacancies::on_launched(allocation, task);
    hold(allocation, agent, &[task]);
}

/// Adds a task to the leader's tables, without counting its resources yet. `reported_by_agent` is true if the master
/// learned of the task from its agent.
pub(crate) fn insert(
    allocation: &mut Allocation,
    framework: FrameworkSlot,
    agent: AgentSlot,
    framework_role: FrameworkRoleSlot,
    resources: Resources,
    mut message: v1::Task,
    reported_by_agent: bool,
) -> TaskSlot {
    // The stored task is shown to API readers, so it must not contain secrets.
    secrets::hide_in_task(&mut message);
    let id = message.task_id.clone();
    let (lifetime, launched_at) = (Lifetime::new(&message), allocation.elected);
    let task = allocation.tasks.insert(Task {
        framework,
        agent,
        framework_role,
        resources,
        holds_resources: false,
        workload: demand::workload(message.labels.as_ref()).map(Into::into),
        is_preemptible: demand::is_preemptible(message.labels.as_ref()),
        record: TaskRecord::new(message),
        reported_by_agent,
        launch_sequence: 0,
        acknowledged: None,
        is_result_acknowledged: false,
        pending_kill: None,
        lifetime,
        launched_at,
        backfill: None,
        preempted: false,
        gang: None,
    });
    let base = &mut allocation.base;
    let record = &base.tasks[task].record;
    let added = || {
        TrackedChange::TaskAdded(
            Box::new(record.task()),
            base.framework_roles[framework_role].role.clone(),
        )
    };
    base.changes.track(added);
    allocation.frameworks[framework].tasks.insert(id, task);
    allocation.agents[agent].tasks.insert(task);
    task
}

/// Counts the resources of these tasks as in use. Terminal tasks leave theirs to their successors.
pub(crate) fn hold(allocation: &mut Allocation, agent: AgentSlot, tasks: &[TaskSlot]) {
    for slot in tasks {
        let task = &mut allocation.base.tasks[*slot];
        if task.holds_resources || task.state().is_terminal() {
            vacancies::vacate(allocation, *slot);
            continue;
        }
        task.holds_resources = true;
        allocation.waiting.elastic.add(task);
        allocation.allocator.charge(task.framework_role, &task.resources);
        allocation.agent_usage[agent].hold(&task.resources);
        vacancies::count_running(allocation, *slot);
    }
    evacuation::mark_dirty(allocation, agent);
    agent_usage::refresh(allocation, agent);
}

pub(crate) fn release(allocation: &mut Allocation, slot: TaskSlot) {
    let task = &mut allocation.base.tasks[slot];
    if !task.holds_resources {
        return;
    }
    task.holds_resources = false;
    allocation.waiting.elastic.remove(slot, task);
    let (agent, resources) = (task.agent, std::mem::take(&mut task.resources));
    allocation.allocator.credit(task.framework_role, &resources);
    if let Some(gang) = task.gang {
        allocation.waiting.gangs.finishing.on_released(gang, agent, &resources);
    }
    agent_usage::release(allocation, agent, &resources);
    allocation.tasks[slot].resources = resources;
    vacancies::count_running(allocation, slot);
    vacancies::vacate(allocation, slot);
    evacuation::mark_dirty(allocation, agent);
}

pub(crate) fn allocation_role(resources: &Resources) -> Option<String> {
    let mut roles = resources.iter().filter_map(|entry| entry.key().allocation_role());
    roles.next().map(str::to_owned)
}

/// Returns the role for a task or executor that an agent reports: the allocation role of its resources, or else the
/// framework's first role.
pub(crate) fn role_of(allocation: &Allocation, framework: FrameworkSlot, allocated: Option<String>) -> String {
    allocated
        .or_else(|| offer_preferences::roles_of(&allocation.frameworks[framework].info).pop_first())
        .unwrap_or_else(|| proffer_proto::roles::ANY.to_owned())
}

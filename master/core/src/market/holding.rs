//! What tasks hold of their agents, from their launch to their end.

use proffer_proto::resources::Resources;
use proffer_proto::{secrets, v1};

use crate::ground::changes::Noted;
use crate::ground::slots::{AgentSlot, ClaimSlot, FrameworkSlot, TaskSlot};
use crate::ground::task::{Lent, Task};
use crate::ground::task_record::Record;
use crate::market::{Market, demand, in_use, leaving, wishes};

/// A task is launched on an agent. Its resources, which have no allocation role here, are no longer the offer's.
pub(crate) fn launch(
    market: &mut Market,
    slot: FrameworkSlot,
    agent: AgentSlot,
    claim: ClaimSlot,
    (wire, resources): (v1::Task, Resources),
    lent: Option<Lent>,
) {
    demand::met(market, claim, agent, &resources);
    let task = insert(market, slot, agent, claim, resources, wire, false);
    market.tasks[task].lent = lent;
    market.made.tasks += 1;
    hold(market, agent, &[task]);
}

/// A task is known from now on; what it holds is not counted yet.
pub(crate) fn insert(
    market: &mut Market,
    framework: FrameworkSlot,
    agent: AgentSlot,
    claim: ClaimSlot,
    resources: Resources,
    mut wire: v1::Task,
    reported: bool,
) -> TaskSlot {
    // What is kept of a task here is for those who look.
    secrets::hide_in_task(&mut wire);
    let id = wire.task_id.clone();
    let task = market.tasks.insert(Task {
        framework,
        agent,
        claim,
        resources,
        held: false,
        record: Record::new(wire),
        reported,
        pending: None,
        acknowledged: None,
        kill: None,
        lent: None,
        preempted: false,
        gang: None,
    });
    let ground = &mut market.ground;
    let record = &ground.tasks[task].record;
    let added = || Noted::TaskAdded(Box::new(record.task()), ground.claims[claim].role.clone());
    ground.changes.note(added);
    market.frameworks[framework].tasks.insert(id, task);
    market.agents[agent].tasks.insert(task);
    task
}

/// Counts the resources of an agent's tasks that have not ended as in use.
pub(crate) fn hold(market: &mut Market, agent: AgentSlot, tasks: &[TaskSlot]) {
    for slot in tasks {
        let task = &mut market.ground.tasks[*slot];
        if task.held || task.state().is_terminal() {
            continue;
        }
        task.held = true;
        market.allocator.charge(task.claim, &task.resources);
        market.in_use[agent].hold(&task.resources);
    }
    leaving::touch(market, agent);
    in_use::refresh(market, agent);
}

/// Counts the resources of a task as free.
pub(crate) fn release(market: &mut Market, slot: TaskSlot) {
    let task = &mut market.ground.tasks[slot];
    if !task.held {
        return;
    }
    task.held = false;
    let (agent, resources) = (task.agent, std::mem::take(&mut task.resources));
    market.allocator.credit(task.claim, &resources);
    in_use::unhold(market, agent, &resources);
    market.tasks[slot].resources = resources;
    leaving::touch(market, agent);
}

/// The role that resources are allocated to.
pub(crate) fn allocation_role(resources: &Resources) -> Option<String> {
    let mut roles = resources.iter().filter_map(|entry| entry.key().allocation_role());
    roles.next().map(str::to_owned)
}

/// The role that counts for what an agent lists: that of its resources, or else one of the framework's.
pub(crate) fn role_of(market: &Market, framework: FrameworkSlot, allocated: Option<String>) -> String {
    allocated
        .or_else(|| wishes::roles_of(&market.frameworks[framework].info).pop_first())
        .unwrap_or_else(|| proffer_proto::roles::ANY.to_owned())
}

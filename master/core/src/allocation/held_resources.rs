//! Resources that are held while an operation on them is on its way to the registry, and the tasks that wait for it; or while a gang
//! waits for the rest of its places.
//!
//! A task that waits is staging: a framework that asks hears so, and one that kills it hears that it never was launched.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};

use crate::allocation::{Allocation, agent_usage};
use crate::state::sequence_numbers::ParkedNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// What nobody else may have meanwhile.
#[derive(Debug, Clone)]
pub(crate) struct Parked {
    pub(crate) agent: AgentSlot,
    /// Whose it is; nobody's where an operator asked, or where the framework was removed meanwhile.
    pub(crate) owner: Option<(FrameworkSlot, FrameworkRoleSlot)>,
    /// Without allocation role.
    pub(crate) resources: Resources,
    /// The ids of the operations on their way.
    pub(crate) operations: Vec<v1::OperationId>,
    /// The tasks that wait, those together that are launched together or not at all.
    pub(crate) waiting: Vec<Vec<v1::TaskId>>,
    /// Those that were killed meanwhile.
    pub(crate) killed: BTreeSet<v1::TaskId>,
    /// It waits for no operation, but for the other members of a gang.
    pub(crate) is_for_gang: bool,
}

impl Parked {
    pub(crate) fn is_of(&self, framework: FrameworkSlot) -> bool {
        self.owner.is_some_and(|(owner, _)| owner == framework)
    }
}

/// Holds resources that are free.
pub(crate) fn park(allocation: &mut Allocation, parked: Parked) -> ParkedNumber {
    allocation.made.parked += 1;
    let number = ParkedNumber(allocation.made.parked);
    if let Some((_, framework_role)) = parked.owner {
        allocation.allocator.charge(framework_role, &parked.resources);
    }
    allocation.agent_usage[parked.agent].parked.insert(number);
    let (agent, resources) = (parked.agent, parked.resources.clone());
    allocation.parked.insert(number, parked);
    agent_usage::hold(allocation, agent, &resources);
    number
}

/// Counts what was held as free, and gives back what is known of it.
pub(crate) fn unpark(allocation: &mut Allocation, number: ParkedNumber) -> Option<Parked> {
    let parked = allocation.parked.remove(&number)?;
    allocation.agent_usage[parked.agent].parked.remove(&number);
    if let Some((_, framework_role)) = parked.owner {
        allocation.allocator.credit(framework_role, &parked.resources);
    }
    agent_usage::release(allocation, parked.agent, &parked.resources);
    Some(parked)
}

/// A framework is removed: what is held for it is nobody's until it is free.
pub(crate) fn disown(allocation: &mut Allocation, framework: FrameworkSlot) {
    for parked in allocation.parked.values_mut() {
        if let Some((_, framework_role)) = parked.owner.filter(|(owner, _)| *owner == framework) {
            allocation.allocator.credit(framework_role, &parked.resources);
            parked.owner = None;
            parked.operations.clear();
            parked.waiting.clear();
        }
    }
}

/// Kills a task that waits, with those that are launched only together with it; whether there was one.
pub(crate) fn kill(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    task: &v1::TaskId,
) -> bool {
    let mut killed = Vec::new();
    for parked in allocation.parked.values_mut().filter(|parked| parked.is_of(framework)) {
        let (together, others) = parked.waiting.drain(..).partition(|tasks| tasks.contains(task));
        parked.waiting = others;
        let together: Vec<Vec<v1::TaskId>> = together;
        for id in together.into_iter().flatten() {
            parked.killed.insert(id.clone());
            killed.push((parked.agent, id));
        }
    }
    for (agent, id) in &killed {
        let reason = Some(Reason::TaskKilledDuringLaunch);
        let message = "the task was killed before it was launched";
        let status = TaskStatus {
            agent_id: Some(allocation.agents[*agent].id.clone()),
            ..events::by_master(step.now, id, TaskState::TaskKilled, reason, message)
        };
        send::event(allocation, step, framework, scheduler_events::update(status));
    }
    !killed.is_empty()
}

/// The tasks of a framework that wait, with their agents.
pub(crate) fn waiting(
    allocation: &Allocation,
    framework: FrameworkSlot,
) -> impl Iterator<Item = (&v1::TaskId, AgentSlot)> {
    let own = allocation.parked.values().filter(move |parked| parked.is_of(framework));
    own.flat_map(|parked| parked.waiting.iter().flatten().map(|task| (task, parked.agent)))
}

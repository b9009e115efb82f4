//! Parked resources: resources that are withheld from offers until an operation, such as RESERVE, is committed to the
//! registry, or until a gang (tasks that must launch together) can launch.
//!
//! A task that follows such an operation in the same ACCEPT waits for the commit, and is reported as staging meanwhile.
//! If it is killed while it waits, it is never launched.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};

use crate::allocation::{Allocation, agent_usage};
use crate::state::sequence_numbers::ParkedNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// Resources of one agent that are withheld from allocation.
#[derive(Debug, Clone)]
pub(crate) struct ParkedResources {
    pub(crate) agent: AgentSlot,
    /// `None` for an operator's call, or if the framework was removed meanwhile.
    pub(crate) owner: Option<(FrameworkSlot, FrameworkRoleSlot)>,
    /// The resources, without an allocation role.
    pub(crate) resources: Resources,
    /// The ids of the operations that wait for the commit.
    pub(crate) operations: Vec<v1::OperationId>,
    /// The waiting tasks, in groups that are launched atomically.
    pub(crate) waiting: Vec<Vec<v1::TaskId>>,
    /// Waiting tasks that were killed.
    pub(crate) killed: BTreeSet<v1::TaskId>,
    /// True if the resources are held for a gang rather than for an operation.
    pub(crate) is_for_gang: bool,
}

impl ParkedResources {
    pub(crate) fn is_owned_by(&self, framework: FrameworkSlot) -> bool {
        self.owner.is_some_and(|(owner, _)| owner == framework)
    }
}

pub(crate) fn park(allocation: &mut Allocation, parked: ParkedResources) -> ParkedNumber {
    allocation.counters.parked += 1;
    let number = ParkedNumber(allocation.counters.parked);
    if let Some((_, framework_role)) = parked.owner {
        allocation.allocator.charge(framework_role, &parked.resources);
    }
    allocation.agent_usage[parked.agent].parked.insert(number);
    let (agent, resources) = (parked.agent, parked.resources.clone());
    allocation.parked.insert(number, parked);
    agent_usage::hold(allocation, agent, &resources);
    number
}

/// Frees parked resources and returns their record.
pub(crate) fn unpark(allocation: &mut Allocation, number: ParkedNumber) -> Option<ParkedResources> {
    let parked = allocation.parked.remove(&number)?;
    allocation.agent_usage[parked.agent].parked.remove(&number);
    if let Some((_, framework_role)) = parked.owner {
        allocation.allocator.credit(framework_role, &parked.resources);
    }
    agent_usage::release(allocation, parked.agent, &parked.resources);
    Some(parked)
}

/// Detaches a removed framework from its parked resources, which stay parked.
pub(crate) fn detach_framework(allocation: &mut Allocation, framework: FrameworkSlot) {
    for parked in allocation.parked.values_mut() {
        if let Some((_, framework_role)) = parked.owner.filter(|(owner, _)| *owner == framework) {
            allocation.allocator.credit(framework_role, &parked.resources);
            parked.owner = None;
            parked.operations.clear();
            parked.waiting.clear();
        }
    }
}

/// Kills a waiting task and the rest of its group. Returns false if the task is not waiting.
pub(crate) fn kill(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    task: &v1::TaskId,
) -> bool {
    let mut killed = Vec::new();
    for parked in allocation
        .parked
        .values_mut()
        .filter(|parked| parked.is_owned_by(framework))
    {
        let (groups, others) = parked.waiting.drain(..).partition(|tasks| tasks.contains(task));
        parked.waiting = others;
        let groups: Vec<Vec<v1::TaskId>> = groups;
        for id in groups.into_iter().flatten() {
            parked.killed.insert(id.clone());
            killed.push((parked.agent, id));
        }
    }
    for (agent, id) in &killed {
        let reason = Some(Reason::TaskKilledDuringLaunch);
        let message = "the task was killed before it was launched";
        let status = TaskStatus {
            agent_id: Some(allocation.agents[*agent].id.clone()),
            ..scheduler_events::master_status(step.now, id, TaskState::TaskKilled, reason, message)
        };
        send::event(allocation, step, framework, scheduler_events::update(status));
    }
    !killed.is_empty()
}

/// Returns the waiting tasks of a framework, with their agents.
pub(crate) fn waiting(
    allocation: &Allocation,
    framework: FrameworkSlot,
) -> impl Iterator<Item = (&v1::TaskId, AgentSlot)> {
    let owned = allocation
        .parked
        .values()
        .filter(move |parked| parked.is_owned_by(framework));
    owned.flat_map(|parked| parked.waiting.iter().flatten().map(|task| (task, parked.agent)))
}

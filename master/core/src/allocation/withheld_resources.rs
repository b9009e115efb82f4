//! Withheld resources: resources that are not offered until an operation, such as RESERVE, is committed to the
//! registry, or until the waiting work that they are held for can start.
//!
//! A task that follows such an operation in the same ACCEPT waits for the commit, and is reported as staging meanwhile.
//! If it is killed while it waits, it is never launched.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};

use crate::allocation::{Allocation, agent_usage};
use crate::state::sequence_numbers::WithheldNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// Resources of one agent that are withheld from allocation.
#[derive(Debug, Clone)]
pub(crate) struct WithheldResources {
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
    /// True if the resources are held for waiting work rather than for an operation.
    pub(crate) is_held: bool,
}

impl WithheldResources {
    /// Creates a record without waiting operations or tasks.
    pub(crate) fn new(
        agent: AgentSlot,
        owner: Option<(FrameworkSlot, FrameworkRoleSlot)>,
        resources: Resources,
    ) -> Self {
        WithheldResources {
            agent,
            owner,
            resources,
            operations: Vec::new(),
            waiting: Vec::new(),
            killed: BTreeSet::new(),
            is_held: false,
        }
    }

    pub(crate) fn is_owned_by(&self, framework: FrameworkSlot) -> bool {
        self.owner.is_some_and(|(owner, _)| owner == framework)
    }
}

pub(crate) fn withhold(allocation: &mut Allocation, withheld: WithheldResources) -> WithheldNumber {
    allocation.counters.withheld += 1;
    let number = WithheldNumber(allocation.counters.withheld);
    if let Some((_, framework_role)) = withheld.owner {
        allocation.allocator.charge(framework_role, &withheld.resources);
    }
    allocation.agent_usage[withheld.agent].withheld.insert(number);
    let (agent, resources) = (withheld.agent, withheld.resources.clone());
    allocation.withheld.insert(number, withheld);
    agent_usage::hold(allocation, agent, &resources);
    number
}

/// Frees withheld resources and returns their record.
pub(crate) fn release(allocation: &mut Allocation, number: WithheldNumber) -> Option<WithheldResources> {
    let withheld = allocation.withheld.remove(&number)?;
    allocation.agent_usage[withheld.agent].withheld.remove(&number);
    if let Some((_, framework_role)) = withheld.owner {
        allocation.allocator.credit(framework_role, &withheld.resources);
    }
    agent_usage::release(allocation, withheld.agent, &withheld.resources);
    Some(withheld)
}

/// Detaches a removed framework from its withheld resources, which stay withheld.
pub(crate) fn detach_framework(allocation: &mut Allocation, framework: FrameworkSlot) {
    for withheld in allocation.withheld.values_mut() {
        if let Some((_, framework_role)) = withheld.owner.filter(|(owner, _)| *owner == framework) {
            allocation.allocator.credit(framework_role, &withheld.resources);
            withheld.owner = None;
            withheld.operations.clear();
            withheld.waiting.clear();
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
    for withheld in allocation
        .withheld
        .values_mut()
        .filter(|withheld| withheld.is_owned_by(framework))
    {
        let (groups, others) = withheld.waiting.drain(..).partition(|tasks| tasks.contains(task));
        withheld.waiting = others;
        let groups: Vec<Vec<v1::TaskId>> = groups;
        for id in groups.into_iter().flatten() {
            withheld.killed.insert(id.clone());
            killed.push((withheld.agent, id));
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
        .withheld
        .values()
        .filter(move |withheld| withheld.is_owned_by(framework));
    owned.flat_map(|withheld| withheld.waiting.iter().flatten().map(|task| (task, withheld.agent)))
}

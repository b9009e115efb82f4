//! The GET_LOANS call: the status of revocable resources, for operators. In the API, a *loan* is the revocable
//! resources of one task or offer, and a *recall* is a preemption.

use proffer_proto::resources::Resources;
use proffer_proto::v1::master::response::{GetLoans, get_loans};

use super::preemption::Preemption;
use crate::allocation::Allocation;
use crate::state::agent::Agent;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::time::Timestamp;

/// Counters since this master became the leader.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) offers: u64,
    /// Tasks chosen for preemption.
    pub(crate) preempted: u64,
    /// The preempted tasks that terminated by themselves within the grace period.
    pub(crate) returned: u64,
    /// The preempted tasks that the master killed after the grace period.
    pub(crate) killed: u64,
}

/// The framework roles that hold revocable resources on an agent, and the deadline of the agent's preemption, if any.
pub(crate) struct RevocableAllocations {
    pub(crate) borrowers: Vec<(FrameworkRoleSlot, Resources)>,
    pub(crate) until: Option<Timestamp>,
}

/// Returns the revocable resources that tasks hold on an agent.
pub(crate) fn allocations_on(allocation: &Allocation, agent: AgentSlot) -> RevocableAllocations {
    let tasks = allocation.tasks_on(agent);
    let held = tasks.filter(|task| task.holds_resources);
    let lent = held.map(|task| (task.framework_role, task.resources.revocable()));
    RevocableAllocations {
        borrowers: lent.filter(|(_, resources)| !resources.is_empty()).collect(),
        until: allocation
            .revocable
            .preemptions
            .get(&agent)
            .map(|preemption| preemption.deadline),
    }
}

pub(crate) fn status(allocation: &Allocation) -> GetLoans {
    let lending = allocation.revocable.lending.iter();
    let agents = lending.filter_map(|slot| Some((*slot, allocation.agents.get(*slot)?)));
    let totals = &allocation.revocable.totals;
    GetLoans {
        agents: agents
            .map(|(slot, agent)| agent_status(allocation, slot, agent))
            .collect(),
        offers: totals.offers,
        tasks_recalled: totals.preempted,
        tasks_returned: totals.returned,
        tasks_killed: totals.killed,
    }
}

fn agent_status(allocation: &Allocation, slot: AgentSlot, agent: &Agent) -> get_loans::Agent {
    let tasks = allocation.tasks_on(slot);
    let task_loans = tasks.filter(|task| task.holds_resources).map(|task| get_loans::Loan {
        task_id: Some(task.record.id()),
        ..loan(allocation, task.framework_role, &task.resources)
    });
    let offers = allocation.offers_on(slot);
    let offer_loans = offers.map(|offer| loan(allocation, offer.framework_role, &offer.resources));
    let loans = task_loans.chain(offer_loans).filter(|loan| !loan.resources.is_empty());
    get_loans::Agent {
        agent_id: agent.id.clone(),
        hostname: agent.info.hostname.clone(),
        backing: allocation.agent_usage[slot].backing.to_wire(),
        loans: loans.collect(),
        recall: allocation
            .revocable
            .preemptions
            .get(&slot)
            .map(|preemption| preemption_status(allocation, preemption)),
    }
}

fn loan(allocation: &Allocation, framework_role: FrameworkRoleSlot, resources: &Resources) -> get_loans::Loan {
    let state = &allocation.framework_roles[framework_role];
    let framework = &allocation.frameworks[state.framework];
    get_loans::Loan {
        framework_id: framework.id.clone(),
        framework_name: framework.info.name.clone(),
        role: state.role.clone(),
        task_id: None,
        resources: resources.revocable().to_wire(),
    }
}

fn preemption_status(allocation: &Allocation, preemption: &Preemption) -> get_loans::Recall {
    let to_wanted = |(framework_role, resources): &(FrameworkRoleSlot, Resources)| {
        let state = &allocation.framework_roles[*framework_role];
        let framework = &allocation.frameworks[state.framework];
        get_loans::Wanted {
            framework_id: framework.id.clone(),
            framework_name: framework.info.name.clone(),
            role: state.role.clone(),
            resources: resources.to_wire(),
        }
    };
    get_loans::Recall {
        deadline: preemption.deadline.to_wire(),
        killed: preemption.killed,
        wanted: preemption.promised.iter().map(to_wanted).collect(),
    }
}

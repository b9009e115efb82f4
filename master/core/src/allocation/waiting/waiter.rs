//! Waiters: the common description of a gang of an ACCEPT and of a request of declared demand.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::demand::is_maintenance_due;

use super::vacancies::WorkloadKey;
use crate::allocation::Allocation;
use crate::allocation::allocator::ResourceVector;
use crate::allocation::demand::Request;
use crate::allocation::member_shape::MemberShape;
use crate::state::sequence_numbers::GangNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::time::Timestamp;

#[derive(Debug, Clone)]
pub(super) enum WaiterId {
    Gang(GangNumber),
    Request(Arc<Request>),
}

#[derive(Debug, Clone)]
pub(super) struct Waiter {
    pub(super) id: WaiterId,
    pub(super) framework: FrameworkSlot,
    pub(super) framework_role: FrameworkRoleSlot,
    /// The workload whose vacancies it may use.
    pub(super) workload: Option<WorkloadKey>,
    /// The members, grouped by shape. A request has one class.
    pub(super) classes: Vec<Class>,
    /// The number of members that must start at once, or `None` if each starts by itself.
    pub(super) minimum: Option<usize>,
    pub(super) time_limit: Option<Duration>,
    /// False if the waiter could not start even after all tasks have finished that ever will.
    pub(super) is_possible: bool,
    /// The agents on which the framework has not used the resources that were held for this waiter.
    pub(super) declined: BTreeSet<AgentSlot>,
    /// The agents on which its hold has expired.
    pub(super) expired: BTreeSet<AgentSlot>,
    /// True if it comes after the waiters of all other roles.
    pub(super) is_demoted: bool,
}

/// The members that have one shape.
#[derive(Debug, Clone)]
pub(super) struct Class {
    pub(super) shape: Arc<MemberShape>,
    /// The amounts of one member, including its ports.
    pub(super) amounts: ResourceVector,
    pub(super) count: usize,
}

impl Class {
    pub(super) fn new(allocation: &Allocation, shape: Arc<MemberShape>, count: usize) -> Self {
        let mut amounts = allocation.allocator.amounts(&shape.resources);
        amounts.add_ports(shape.ports);
        Class { shape, amounts, count }
    }

    pub(super) fn may_run_on(&self, agent: AgentSlot) -> bool {
        self.shape.agent.is_none_or(|pinned| pinned == agent)
    }
}

impl Waiter {
    pub(super) fn request(&self) -> Option<&Arc<Request>> {
        match &self.id {
            WaiterId::Request(request) => Some(request),
            WaiterId::Gang(_) => None,
        }
    }

    pub(super) fn gang(&self) -> Option<GangNumber> {
        match self.id {
            WaiterId::Gang(number) => Some(number),
            WaiterId::Request(_) => None,
        }
    }

    /// Returns true for a request without an id, which is served by ordinary offers.
    pub(super) fn is_plain(&self) -> bool {
        self.request().is_some_and(|request| request.id.is_none())
    }

    pub(super) fn is_same(&self, other: &Waiter) -> bool {
        self.framework_role == other.framework_role
            && match (&self.id, &other.id) {
                (WaiterId::Gang(ours), WaiterId::Gang(theirs)) => ours == theirs,
                (WaiterId::Request(ours), WaiterId::Request(theirs)) => ours.is_same(theirs),
                _ => false,
            }
    }

    pub(super) fn count(&self) -> usize {
        self.classes.iter().map(|class| class.count).sum()
    }

    pub(super) fn is_one_per_host(&self) -> bool {
        self.request().is_some_and(|request| request.one_per_host)
    }

    pub(super) fn is_spread(&self) -> bool {
        self.request().is_some_and(|request| request.is_spread)
    }

    /// Returns the amounts of the first `count` members.
    pub(super) fn amounts(&self, mut count: usize) -> ResourceVector {
        let mut sum = ResourceVector::default();
        for class in &self.classes {
            let taken = class.count.min(count);
            sum.add(&class.amounts.times(taken));
            count -= taken;
        }
        sum
    }

    /// Returns true if the waiter may use the agent.
    pub(super) fn accepts(&self, allocation: &Allocation, agent: AgentSlot, now: Timestamp) -> bool {
        if !allocation.allocator.is_agent_eligible(self.framework_role, agent) || self.declined.contains(&agent) {
            return false;
        }
        let Some(request) = self.request() else { return true };
        let mut constraints = request.constraints.iter();
        !request.avoid.contains(&allocation.agents[agent].id)
            && constraints.all(|(_, constraints)| allocation.allocator.satisfies(agent, constraints))
            && (request.id.is_none() || !self.meets_maintenance(allocation, agent, now))
    }

    /// Returns true if the agent's maintenance window has begun, or begins within the time limit.
    fn meets_maintenance(&self, allocation: &Allocation, agent: AgentSlot, now: Timestamp) -> bool {
        let window = allocation.evacuations.window(agent);
        window.is_some_and(|window| is_maintenance_due(&window, now.0, self.time_limit.unwrap_or_default()))
    }
}

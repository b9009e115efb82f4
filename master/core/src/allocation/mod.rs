//! Resource allocation: offers, resource accounting, quota, waiting work, revocable resources and inverse offers.
//!
//! The `cluster` and `calls` modules report changes to this module, for example with [`deactivate_agent`]. This module
//! never needs to know why a change happened.

pub(crate) mod admission;
pub(crate) mod agent_usage;
pub mod allocator;
mod cycle;
pub(crate) mod demand;
pub(crate) mod evacuation;
pub(crate) mod framework_roles;
pub(crate) mod inverse_offers;
pub(crate) mod launch;
pub(crate) mod member_shape;
mod offer_clock;
pub(crate) mod offer_hoarding;
pub(crate) mod offer_preferences;
pub(crate) mod offers;
pub(crate) mod optimistic;
pub(crate) mod quota;
pub(crate) mod revocable;
pub(crate) mod task_resources;
pub(crate) mod waiting;
pub(crate) mod withheld_resources;

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::domain;

use crate::state::BaseState;
use crate::state::agent::Agent;
use crate::state::config::Config;
use crate::state::framework::Framework;
use crate::state::sequence_numbers::{OfferNumber, WithheldNumber};
use crate::state::slots::{AgentSlot, FrameworkSlot, SideTable};
use crate::state::step::Step;
use crate::state::timers::Timer;
use agent_usage::AgentUsage;
use allocator::{AgentDescription, Decision, HierarchicalAllocator};
use evacuation::Evacuations;
use framework_roles::FrameworkAllocation;
use inverse_offers::InverseOffers;
use offer_clock::OfferClock;
use offer_hoarding::Hoarding;
use offers::Offer;
use optimistic::OptimisticOffers;
use quota::RecoveredCapacity;
use revocable::RevocableState;
use waiting::{Waiting, gangs};
use withheld_resources::WithheldResources;

pub(crate) use cycle::{may_postpone, run, set_timers};

/// The allocation state. It contains the [`BaseState`] and dereferences to it.
#[derive(Debug, Default)]
pub(crate) struct Allocation {
    pub(crate) base: BaseState,
    allocator: HierarchicalAllocator,
    pub(crate) agent_usage: SideTable<AgentSlot, AgentUsage>,
    pub(crate) framework_allocations: SideTable<FrameworkSlot, FrameworkAllocation>,
    pub(crate) offers: BTreeMap<OfferNumber, Offer>,
    pub(crate) offer_clock: OfferClock,
    /// The frameworks whose offers [`admission`] control has paused.
    pub(crate) throttled: BTreeSet<FrameworkSlot>,
    /// Resources that are withheld from offers, for a pending operation or for waiting work.
    pub(crate) withheld: BTreeMap<WithheldNumber, WithheldResources>,
    pub(crate) waiting: Waiting,
    inverse: InverseOffers,
    pub(crate) evacuations: Evacuations,
    hoarding: Hoarding,
    revocable: RevocableState,
    optimistic: OptimisticOffers,
    /// The resources of the agents that have not reregistered since the election.
    recovered_capacity: RecoveredCapacity,
    /// A buffer for the allocator's decisions, reused to avoid memory allocations.
    decisions: Vec<Decision>,
}

crate::state::deref_to!(Allocation, base: BaseState);

impl Allocation {
    pub(crate) fn new(base: BaseState, config: &Config) -> Self {
        let mut allocator = HierarchicalAllocator::new(config.allocator, config.agent_order);
        let domain = config.master_info.as_ref().and_then(|info| info.domain.as_ref());
        allocator.set_region(domain.and_then(domain::region));
        Allocation {
            base,
            allocator,
            ..Self::default()
        }
    }

    /// Returns a cheap snapshot for read-only views. It shares large tables and omits the allocator.
    pub(crate) fn snapshot(&self) -> Self {
        Allocation {
            agent_usage: self.agent_usage.snapshot(),
            framework_allocations: self.framework_allocations.snapshot(),
            offers: self.offers.clone(),
            withheld: self.withheld.clone(),
            waiting: self.waiting.snapshot(),
            inverse: self.inverse.clone(),
            evacuations: self.evacuations.clone(),
            revocable: self.revocable.snapshot(),
            optimistic: self.optimistic.snapshot(),
            base: self.base.snapshot(),
            ..Self::default()
        }
    }

    pub(crate) fn allocator(&self) -> &HierarchicalAllocator {
        &self.allocator
    }

    /// Returns true if the framework's offers are paused, by backpressure on its stream or by admission control.
    pub(crate) fn is_behind(&self, framework: FrameworkSlot) -> bool {
        self.frameworks[framework].is_lagging || self.throttled.contains(&framework)
    }

    pub(crate) fn offers_on(&self, agent: AgentSlot) -> impl Iterator<Item = &Offer> {
        let numbers = self.agent_usage[agent].offers.iter();
        numbers.map(|number| &self.offers[number])
    }

    pub(crate) fn offers_to(&self, framework: FrameworkSlot) -> impl Iterator<Item = &Offer> {
        let numbers = self.framework_allocations[framework].offers.iter();
        numbers.map(|number| &self.offers[number])
    }
}

pub(crate) fn add_agent(allocation: &mut Allocation, agent: Agent) -> AgentSlot {
    let id = agent.id.clone();
    let slot = allocation.agents.insert(agent);
    allocation.agent_ids.insert(id, slot);
    allocation.agent_usage.reset(slot);
    slot
}

/// Sends an agent's current resources and attributes to the allocator.
pub(crate) fn sync_agent(allocation: &mut Allocation, slot: AgentSlot) {
    let agent = &allocation.base.agents[slot];
    let description = AgentDescription {
        total: &agent.total,
        hostname: &agent.info.hostname,
        attributes: &agent.info.attributes,
        domain: agent.info.domain.as_ref(),
    };
    allocation.allocator.put_agent(slot, &description);
    sync_drain(allocation, slot);
}

/// Tells the allocator whether an agent has a drain.
pub(crate) fn sync_drain(allocation: &mut Allocation, slot: AgentSlot) {
    let has_drain = allocation.agents[slot].drain_state.drain.is_some();
    allocation.allocator.set_agent_drain(slot, has_drain);
}

/// Stops offering an agent and rescinds its offers. Its tasks keep running.
pub(crate) fn deactivate_agent(allocation: &mut Allocation, step: &mut Step<'_>, slot: AgentSlot) {
    allocation.allocator.set_agent_active(slot, false);
    waiting::deactivate_agent(allocation, slot, step.now);
    offers::rescind_agent(allocation, step, slot);
}

/// Resumes offering an agent, unless an operator has deactivated it.
pub(crate) fn reactivate_agent(allocation: &mut Allocation, slot: AgentSlot) {
    let offered = allocation.agents[slot].accepts_tasks();
    allocation.allocator.set_agent_active(slot, offered);
    allocation.waiting.mark_changed(slot);
}

/// Removes an agent from the allocator. All its resources must have been released.
pub(crate) fn remove_from_allocator(allocation: &mut Allocation, slot: AgentSlot) {
    waiting::remove_agent(allocation, slot);
    allocation.allocator.remove_agent(slot);
    quota::agent_resolved(allocation, slot);
}

/// Removes an agent that has left the registry. All its resources must have been released.
pub(crate) fn remove_agent(allocation: &mut Allocation, slot: AgentSlot) -> Option<Agent> {
    remove_from_allocator(allocation, slot);
    demand::forget_agent(allocation, slot);
    allocation.agent_usage.reset(slot);
    let agent = allocation.agents.remove(slot)?;
    allocation.agent_ids.remove(&agent.id);
    Some(agent)
}

pub(crate) fn add_framework(allocation: &mut Allocation, framework: Framework) -> FrameworkSlot {
    let id = framework.id.clone();
    let slot = allocation.frameworks.insert(framework);
    allocation.framework_ids.insert(id, slot);
    allocation.framework_allocations.reset(slot);
    slot
}

/// Withdraws the offers and gangs of a framework whose scheduler disconnected.
pub(crate) fn deactivate_framework(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    offers::withdraw_framework(allocation, step, slot);
    gangs::cancel_for_framework(allocation, step, slot);
    waiting::release_framework(allocation, slot);
}

/// Removes a framework that has left the registry. All its resources must have been released.
pub(crate) fn remove_framework(allocation: &mut Allocation, slot: FrameworkSlot) -> Option<Framework> {
    allocation.timers.cancel(Timer::HoardingPenalty(slot));
    waiting::forget_framework(allocation, slot);
    optimistic::remove_framework(allocation, slot);
    let framework = allocation.frameworks.remove(slot)?;
    allocation.framework_allocations.reset(slot);
    allocation.framework_ids.remove(&framework.id);
    for framework_role in framework.framework_roles.values() {
        revocable::forget_framework_role(allocation, *framework_role);
        allocation.allocator.remove_framework_role(*framework_role);
        allocation.framework_roles.remove(*framework_role);
    }
    Some(framework)
}

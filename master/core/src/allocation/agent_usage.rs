//! What of each agent is in use. For every agent: offered + allocated + free = total, where what executors and what
//! orphans of tasks still hold counts as allocated, and what is held for an operation on its way, or for a gang that waits, counts as offered.
//! Of what is revocable the agent has nothing: what stands behind it counts instead, see [`crate::allocation::revocable::backing`].
//!
//! An agent may come back with less than is in use there, or with two tasks on one port; such an agent is *tangled*, its
//! sums are counted anew at each change, and of a resource that is overdrawn nothing is free.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use crate::allocation::{Allocation, revocable};
use crate::state::sequence_numbers::{OfferNumber, ParkedNumber};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};

/// What of an agent is in use.
#[derive(Debug, Clone, Default)]
pub(crate) struct InUse {
    /// The sum of its offers, of its tasks that hold resources, of its executors, of its orphans and of what is parked.
    pub(crate) used: Resources,
    /// What stands behind the revocable part of that.
    pub(crate) backing: Resources,
    pub(crate) tangled: bool,
    pub(crate) offers: BTreeSet<OfferNumber>,
    pub(crate) parked: BTreeSet<ParkedNumber>,
}

/// Counts resources of the agent as in use.
pub(crate) fn hold(allocation: &mut Allocation, slot: AgentSlot, resources: &Resources) {
    allocation.in_use[slot].hold(resources);
    refresh(allocation, slot);
}

/// Counts them as free again. The task, orphan or offer that used them must not be listed with the agent any more.
pub(crate) fn unhold(allocation: &mut Allocation, slot: AgentSlot, resources: &Resources) {
    let own = &mut allocation.in_use[slot];
    if own.tangled || !own.used.try_subtract(resources) {
        let (used, tangled) = count(allocation, slot);
        let own = &mut allocation.in_use[slot];
        own.used = used;
        own.tangled = tangled;
    }
    refresh(allocation, slot);
}

/// Counts resources as in use that count in the share of a claim, where there is one.
pub(crate) fn hold_for(
    allocation: &mut Allocation,
    slot: AgentSlot,
    framework_role: Option<FrameworkRoleSlot>,
    resources: &Resources,
) {
    if let Some(framework_role) = framework_role {
        allocation.allocator.charge(framework_role, resources);
    }
    hold(allocation, slot, resources);
}

/// Counts it as free again.
pub(crate) fn unhold_for(
    allocation: &mut Allocation,
    slot: AgentSlot,
    framework_role: Option<FrameworkRoleSlot>,
    resources: &Resources,
) {
    if let Some(framework_role) = framework_role {
        allocation.allocator.credit(framework_role, resources);
    }
    unhold(allocation, slot, resources);
}

/// Tells the allocator what is free on the agent.
pub(crate) fn refresh(allocation: &mut Allocation, slot: AgentSlot) {
    let total = &allocation.base.agents[slot].total;
    let own = &mut allocation.in_use[slot];
    if own.lends() {
        own.back(total);
        allocation.revocable.lending.insert(slot);
        revocable::tell_lent(allocation, slot);
    }
    let free = free(allocation, slot);
    allocation.allocator.set_free(slot, free);
    allocation.gangs.touch(slot);
    revocable::touch(allocation, slot);
}

/// The sum of what is in use, and whether something is used twice.
pub(crate) fn count(allocation: &Allocation, slot: AgentSlot) -> (Resources, bool) {
    let mut used = Resources::new();
    let mut tangled = false;
    let mut add = |resources: &Resources| {
        tangled |= used.overlaps(resources);
        used += resources;
    };
    let agent = &allocation.agents[slot];
    for task in &agent.tasks {
        let task = &allocation.tasks[*task];
        if task.held {
            add(&task.resources);
        }
    }
    for executor in agent.executors.values() {
        add(&executor.resources);
    }
    for orphan in agent.orphans.values() {
        add(&orphan.resources);
    }
    let own = &allocation.in_use[slot];
    for offer in &own.offers {
        if let Some(offer) = allocation.offers.get(offer) {
            add(&offer.resources);
        }
    }
    for parked in &own.parked {
        if let Some(parked) = allocation.parked.get(parked) {
            add(&parked.resources);
        }
    }
    (used, tangled)
}

/// What is neither offered, nor allocated, nor stands behind what is.
pub(crate) fn free(allocation: &Allocation, slot: AgentSlot) -> Resources {
    allocation.in_use[slot].free(&allocation.agents[slot].total)
}

impl InUse {
    /// Counts resources as in use. The allocator is to be told.
    pub(crate) fn hold(&mut self, resources: &Resources) {
        self.tangled |= self.used.overlaps(resources);
        self.used += resources;
    }

    fn free(&self, total: &Resources) -> Resources {
        if self.lends() {
            return less(total, &(self.used.non_revocable() + &self.backing));
        }
        less(total, &self.used)
    }
}

/// What there is beside what is used; of what is overdrawn there is nothing.
pub(super) fn less(total: &Resources, used: &Resources) -> Resources {
    if let Some(free) = total.checked_sub(used) {
        return free;
    }
    let of = |list: &Resources, key| list.filter(|entry| entry.key() == key);
    total
        .iter()
        .filter_map(|entry| of(total, entry.key()).checked_sub(&of(used, entry.key())))
        .sum()
}

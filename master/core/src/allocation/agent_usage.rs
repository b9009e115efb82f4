//! Resource accounting per agent.
//!
//! For every agent, offered + allocated + free = total. Resources of executors and orphaned tasks count as allocated.
//! Resources that are *withheld* for a pending operation or for waiting work count as offered. Revocable
//! resources are not part of the total. The real resources that are set aside for them (their *backing*) are counted
//! instead.
//!
//! An agent may reregister with a total below its usage, or with two tasks on one port. Its usage is then recomputed at
//! every change, and the free amount of an overcommitted resource is zero.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use crate::allocation::{Allocation, revocable};
use crate::state::sequence_numbers::{OfferNumber, WithheldNumber};
use crate::state::slots::AgentSlot;

#[derive(Debug, Clone, Default)]
pub(crate) struct AgentUsage {
    /// The sum of the agent's offers, tasks that hold resources, executors, orphans and withheld resources.
    pub(crate) used: Resources,
    /// The agent's real resources that are set aside for the revocable resources in `used`.
    pub(crate) backing: Resources,
    /// True if a resource, such as a port, is used twice.
    pub(crate) has_overlap: bool,
    pub(crate) offers: BTreeSet<OfferNumber>,
    pub(crate) withheld: BTreeSet<WithheldNumber>,
}

/// Marks resources of the agent as in use.
pub(crate) fn hold(allocation: &mut Allocation, slot: AgentSlot, resources: &Resources) {
    allocation.agent_usage[slot].hold(resources);
    refresh(allocation, slot);
}

/// Marks resources as free. The task, orphan or offer that used them must already be removed from the agent.
pub(crate) fn release(allocation: &mut Allocation, slot: AgentSlot, resources: &Resources) {
    let usage = &mut allocation.agent_usage[slot];
    if usage.has_overlap || !usage.used.try_subtract(resources) {
        let (used, has_overlap) = recompute_usage(allocation, slot);
        let usage = &mut allocation.agent_usage[slot];
        usage.used = used;
        usage.has_overlap = has_overlap;
    }
    refresh(allocation, slot);
}

/// Recomputes the agent's free resources and passes them to the allocator. Also marks the agent as changed, so that
/// waiting work and the lending of revocable resources revisit it.
pub(crate) fn refresh(allocation: &mut Allocation, slot: AgentSlot) {
    let total = &allocation.base.agents[slot].total;
    let usage = &mut allocation.agent_usage[slot];
    if usage.is_lending() {
        usage.add_backing(total);
        allocation.revocable.lending.insert(slot);
        revocable::update_lent(allocation, slot);
    }
    let free = free(allocation, slot);
    allocation.allocator.set_free(slot, free);
    allocation.waiting.mark_changed(slot);
    revocable::mark_dirty(allocation, slot);
}

/// Recomputes the agent's usage. The flag is true if a resource, such as a port, is used twice.
pub(crate) fn recompute_usage(allocation: &Allocation, slot: AgentSlot) -> (Resources, bool) {
    let mut used = Resources::new();
    let mut has_overlap = false;
    let mut add = |resources: &Resources| {
        has_overlap |= used.overlaps(resources);
        used += resources;
    };
    let agent = &allocation.agents[slot];
    for task in &agent.tasks {
        let task = &allocation.tasks[*task];
        if task.holds_resources {
            add(&task.resources);
        }
    }
    for executor in agent.executors.values() {
        add(&executor.resources);
    }
    for orphan in agent.orphans.values() {
        add(&orphan.resources);
    }
    let usage = &allocation.agent_usage[slot];
    for offer in &usage.offers {
        if let Some(offer) = allocation.offers.get(offer) {
            add(&offer.resources);
        }
    }
    for withheld in &usage.withheld {
        if let Some(withheld) = allocation.withheld.get(withheld) {
            add(&withheld.resources);
        }
    }
    (used, has_overlap)
}

/// Returns the resources that are not offered, not allocated, and not backing revocable resources.
pub(crate) fn free(allocation: &Allocation, slot: AgentSlot) -> Resources {
    allocation.agent_usage[slot].free(&allocation.agents[slot].total)
}

impl AgentUsage {
    /// Marks resources as in use. The caller must update the allocator.
    pub(crate) fn hold(&mut self, resources: &Resources) {
        self.has_overlap |= self.used.overlaps(resources);
        self.used += resources;
    }

    fn free(&self, total: &Resources) -> Resources {
        if self.is_lending() {
            return saturating_sub(total, &(self.used.non_revocable() + &self.backing));
        }
        saturating_sub(total, &self.used)
    }
}

/// Returns `total - used`, with nothing left of an overcommitted resource.
pub(super) fn saturating_sub(total: &Resources, used: &Resources) -> Resources {
    if let Some(free) = total.checked_sub(used) {
        return free;
    }
    let with_key = |list: &Resources, key| list.filter(|entry| entry.key() == key);
    total
        .iter()
        .filter_map(|entry| with_key(total, entry.key()).checked_sub(&with_key(used, entry.key())))
        .sum()
}

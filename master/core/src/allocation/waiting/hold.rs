//! Holds, and the resources that they withhold at each site.
//!
//! A *waiter* is a gang or a request for tasks that does not fit yet, and its *members* are those tasks. Its *hold*
//! assigns the members to agents, and the part on one agent is a *site*. *Lent* resources are in use by revocable tasks,
//! which can be preempted.
//!
//! A site withholds from offers what its members need, as far as that is free. It leaves out what running tasks will
//! have freed by the start, so other tasks of any length can use the rest. For example, if a member needs 8 CPUs, 4 are
//! free, and a task will free 6 by the start, the site withholds 2.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;

use super::placement;
use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::allocator::ResourceVector;
use crate::allocation::withheld_resources::{self, WithheldResources};
use crate::state::sequence_numbers::WithheldNumber;
use crate::state::slots::AgentSlot;
use crate::state::time::Timestamp;

#[derive(Debug)]
pub(super) struct Hold {
    pub(super) waiter: Waiter,
    pub(super) sites: BTreeMap<AgentSlot, Site>,
    /// True if the waiter is within its role's fair share.
    pub(super) is_entitled: bool,
    /// The time at which the waiter got its hold, or last started a task.
    pub(super) since: Timestamp,
    /// True if it has more sites than it needs, because tasks have overtaken it on other agents.
    pub(super) has_spares: bool,
}

/// The members that are assigned to one agent.
#[derive(Debug, Default)]
pub(super) struct Site {
    /// For each member, the index of its class in the waiter. The members of a class need the same resources.
    pub(super) members: Vec<usize>,
    /// The time by which the waiter can start here, if the tasks in its way have time limits.
    pub(super) start_by: Option<Timestamp>,
    /// The key of the withheld resources in the allocation, if there are any.
    pub(super) withheld: Option<WithheldNumber>,
    /// True if resources were withheld when the site was last filled.
    pub(super) has_progress: bool,
    /// The number of members that fit into the free resources.
    pub(super) placed: usize,
    /// The number of further members that fit once `lent` is preempted.
    pub(super) placed_on_lent: usize,
    /// The lent resources that those further members need.
    pub(super) lent: Resources,
}

impl Hold {
    pub(super) fn placed(&self) -> usize {
        self.sites.values().map(|site| site.placed).sum()
    }

    pub(super) fn placed_with_lent(&self) -> usize {
        self.sites.values().map(|site| site.placed + site.placed_on_lent).sum()
    }

    /// Returns the number of placed members that a start needs.
    pub(super) fn needed(&self) -> usize {
        self.waiter.minimum.unwrap_or(1)
    }

    /// Frees the resources of all sites, but keeps the sites.
    pub(super) fn release(&mut self, allocation: &mut Allocation) {
        for site in self.sites.values_mut() {
            site.release(allocation);
        }
    }
}

impl Site {
    pub(super) fn held<'a>(&self, allocation: &'a Allocation) -> Option<&'a Resources> {
        Some(&allocation.withheld.get(&self.withheld?)?.resources)
    }

    pub(super) fn amounts(&self, waiter: &Waiter) -> ResourceVector {
        self.members.iter().map(|class| &waiter.classes[*class].amounts).sum()
    }

    pub(super) fn release(&mut self, allocation: &mut Allocation) {
        self.placed = 0;
        self.placed_on_lent = 0;
        self.lent = Resources::new();
        if let Some(number) = self.withheld.take() {
            withheld_resources::release(allocation, number);
        }
    }

    /// Withholds free resources for the members. `expected` will be freed before the start. Members also count on the
    /// preemptible resources in `lent`, and remove their part from it.
    pub(super) fn fill(
        &mut self,
        allocation: &mut Allocation,
        waiter: &Waiter,
        agent: AgentSlot,
        expected: &ResourceVector,
        lent: &mut Resources,
    ) {
        self.release(allocation);
        let mut available = placement::usable(allocation, waiter, agent);
        let mut held = Resources::new();
        for shape in self.members.iter().map(|class| &waiter.classes[*class].shape) {
            let (mut part, fits) = shape.part_of(&available);
            if fits {
                self.placed += 1;
            } else if !lent.is_empty() {
                let (with_lent, fits_with_lent) = shape.part_of(&(available.clone() + &*lent));
                // Resources that were lent from here must not be held a second time.
                part = with_lent.without(lent);
                *lent = lent.without(&with_lent);
                if fits_with_lent {
                    self.placed_on_lent += 1;
                    self.lent += with_lent.without(&available);
                } else if !shape.has_every_kind(&with_lent) {
                    continue;
                }
            } else if self.start_by.is_none() && !shape.has_every_kind(&part) {
                // Holding only the plentiful kinds gains nothing, such as memory while no CPU is free.
                continue;
            }
            available = available.without(&part);
            held += part;
        }

        if !expected.is_zero() {
            let mut missing = self.amounts(waiter);
            missing.subtract(expected);
            held = allocation.allocator.limited_to(&held, missing);
        }
        self.has_progress = !held.is_empty() || self.placed_on_lent > 0;

        // A vacancy of the same workload already withholds its part.
        let held = placement::beyond_vacancy(allocation, waiter, agent, held);
        if !held.is_empty() {
            let withheld = WithheldResources {
                is_held: true,
                ..WithheldResources::new(agent, Some((waiter.framework, waiter.framework_role)), held)
            };
            self.withheld = Some(withheld_resources::withhold(allocation, withheld));
        }
    }
}

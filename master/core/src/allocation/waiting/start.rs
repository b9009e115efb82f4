//! The start of waiters that fit into free resources, or into held ones that they may borrow.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::resources::Resources;

use super::pass::{Pass, SITE_WORK};
use super::waiter::{Waiter, WaiterId};
use super::{backfill, dedicated_offers, gangs, placement, vacancies};
use crate::allocation::allocator::ResourceVector;
use crate::state::config::PlantedBug;
use crate::state::slots::AgentSlot;

impl Pass<'_, '_> {
    /// Starts up to `wanted` members on free or borrowed resources outside `claimed`, and returns their number.
    pub(super) fn try_start(
        &mut self,
        waiter: &Waiter,
        wanted: usize,
        claimed: &BTreeSet<AgentSlot>,
        is_entitled: bool,
    ) -> usize {
        if waiter.request().is_some() && self.step.config.has_planted_bug(PlantedBug::HeldForever) {
            return 0;
        }
        let now = self.step.now;
        let mut lendable = backfill::lendable(self.allocation, &self.holds, waiter.time_limit, now);
        for idle in self.idle_vacancies.iter().filter(|idle| idle.is_lendable_to(waiter)) {
            if let Some(held) = vacancies::held(self.allocation, idle.agent, &idle.key) {
                lendable
                    .entry(idle.agent)
                    .or_default()
                    .add(&self.allocation.allocator.amounts(held));
            }
        }
        let previous = self.previous_hold(waiter);
        let has_site = |agent: &AgentSlot| previous.is_some_and(|hold| hold.sites.contains_key(agent));
        let mut candidates = Vec::new();
        for agent in self.agents.iter().copied().filter(|agent| !claimed.contains(agent)) {
            let Some(mut amounts) = self.allocation.allocator.free_amounts(agent).cloned() else {
                continue;
            };
            lendable.get(&agent).into_iter().for_each(|lent| amounts.add(lent));
            if let Some(vacant) = vacancies::held_for(self.allocation, waiter, agent) {
                amounts.add(&self.allocation.allocator.amounts(vacant));
            }
            let fitting = match waiter.classes.as_slice() {
                [class] if class.may_run_on(agent) => amounts.quotient(&class.amounts),
                [_] => 0,
                _ => wanted,
            };
            if fitting > 0 && waiter.accepts(self.allocation, agent, now) {
                // Requests pack, which keeps whole agents free for large tasks.
                let size = waiter
                    .request()
                    .map(|_| amounts.times(1000).quotient(&waiter.classes[0].amounts));
                let size = size.map(|size| if waiter.is_spread() { usize::MAX - size } else { size });
                candidates.push((waiter.is_plain() && !has_site(&agent), size, agent, fitting));
            }
        }
        self.timelines.work += self.agents.len() / 4 + candidates.len();
        let fitting = candidates
            .iter()
            .fold(0_usize, |sum, (.., fitting)| sum.saturating_add(*fitting));
        // A plain request may still fit into its outstanding offers.
        if fitting < waiter.minimum.unwrap_or(1) && !waiter.is_plain() {
            return 0;
        }
        candidates.sort_unstable();
        let (direct, ordinary) = candidates.split_at(candidates.partition_point(|(is_ordinary, ..)| !is_ordinary));
        let mut direct: Vec<AgentSlot> = direct.iter().map(|(.., agent, _)| *agent).collect();
        direct.retain(|agent| !self.must_yield(waiter, *agent, self.holds.len(), is_entitled));
        let lenders = self.borrow(waiter, &direct, &lendable);
        let mut started = self.start(waiter, &direct, wanted, &lendable);
        vacancies::refill(self.allocation, self.step);
        for agent in lenders {
            self.refill(agent);
        }
        if waiter.is_plain() {
            let ordinary: Vec<AgentSlot> = ordinary.iter().map(|(.., agent, _)| *agent).collect();
            started += self.leave_for_offers(waiter, &ordinary, wanted - started);
        }
        started
    }

    /// Releases the sites and vacancies on these agents that the waiter may borrow, and returns their agents.
    fn borrow(
        &mut self,
        waiter: &Waiter,
        agents: &[AgentSlot],
        lendable: &BTreeMap<AgentSlot, ResourceVector>,
    ) -> Vec<AgentSlot> {
        let lenders: Vec<AgentSlot> = agents
            .iter()
            .copied()
            .filter(|agent| lendable.contains_key(agent))
            .collect();
        for agent in &lenders {
            for site in self.holds.iter_mut().filter_map(|hold| hold.sites.get_mut(agent)) {
                if backfill::is_in_time(site, waiter.time_limit, self.step.now) {
                    site.release(self.allocation);
                }
            }
        }
        for idle in &self.idle_vacancies {
            if idle.is_lendable_to(waiter) && lenders.contains(&idle.agent) {
                vacancies::release(self.allocation, idle.agent, &idle.key);
            }
        }
        lenders
    }

    /// Launches or offers up to `wanted` members on these agents, and returns their number.
    pub(super) fn start(
        &mut self,
        waiter: &Waiter,
        agents: &[AgentSlot],
        wanted: usize,
        borrowed: &BTreeMap<AgentSlot, ResourceVector>,
    ) -> usize {
        let agents = dedicated_offers::unfiltered(self.allocation, self.step.now, waiter, agents);
        let placements = placement::place(self.allocation, waiter, &agents, wanted);
        let count = placements.len();
        self.timelines.work += SITE_WORK * (count + waiter.minimum.map_or(0, |_| agents.len()));
        if count < waiter.minimum.unwrap_or(1) {
            return 0;
        }
        for placement in &placements {
            self.timelines.invalidate(placement.agent);
        }
        match &waiter.id {
            WaiterId::Gang(number) => gangs::launch(self.allocation, self.step, *number, placements),
            WaiterId::Request(request) => {
                let is_lent = |agent| borrowed.contains_key(&agent);
                self.offers
                    .create(self.allocation, self.step, waiter, request, placements, is_lent);
            }
        }
        vacancies::refill(self.allocation, self.step);
        count
    }

    /// Counts the tasks of a plain request that fit into its outstanding offers, or into the ordinary offers that it is
    /// about to get for these agents. Later waiters leave those agents alone.
    fn leave_for_offers(&mut self, waiter: &Waiter, agents: &[AgentSlot], wanted: usize) -> usize {
        let (allocator, class) = (&self.allocation.allocator, &waiter.classes[0]);
        let fitting = |resources: &Resources| {
            let usable = resources.filter(|entry| entry.key().is_revocable() || class.shape.can_use(entry));
            allocator.amounts(&usable).quotient(&class.amounts).min(wanted)
        };
        let offers = self.allocation.offers_to(waiter.framework).filter(|offer| {
            offer.framework_role == waiter.framework_role
                && offer.dedication.is_none()
                && class.may_run_on(offer.agent)
                && waiter.accepts(self.allocation, offer.agent, self.step.now)
        });
        let mut count: usize = offers.map(|offer| fitting(&offer.resources)).sum();
        self.timelines.work += self.allocation.framework_allocations[waiter.framework].offers.len();
        for agent in agents {
            if count >= wanted {
                break;
            }
            let more = allocator
                .check_eligibility(waiter.framework_role, *agent)
                .as_ref()
                .map_or(0, fitting);
            self.timelines.work += SITE_WORK / 4;
            if more > 0 {
                self.left_for_offers.entry(*agent).or_insert(self.holds.len());
            }
            count += more;
        }
        count.min(wanted)
    }
}

//! The creation of holds for waiters that do not fit yet.

use std::collections::{BTreeMap, BTreeSet};

use super::backfill;
use super::elastic::{ROUNDING, Surplus};
use super::hold::Hold;
use super::pass::{Pass, SITE_WORK};
use super::sites::{Choice, Search};
use super::waiter::Waiter;
use crate::allocation::allocator::ResourceVector;
use crate::state::config::PlantedBug;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};

/// The maximum number of requests for which a pass searches sites.
const SEARCHES_MAX: usize = 64;
/// The maximum number of such searches for one framework role.
const ROLE_SEARCHES_MAX: usize = 16;

impl Pass<'_, '_> {
    /// Gives the waiter a hold for `wanted` members, if the tasks in its way will finish. `claimed` is set if it is
    /// within its role's fair share.
    pub(super) fn reserve(
        &mut self,
        waiter: Waiter,
        wanted: usize,
        claimed: Option<&BTreeSet<AgentSlot>>,
        has_started: bool,
    ) -> bool {
        if !waiter.is_possible && waiter.gang().is_none() || !self.may_search(&waiter) {
            return false;
        }
        if let Some(hold) = self
            .previous
            .iter_mut()
            .find(|hold| has_started && hold.waiter.is_same(&waiter))
        {
            (hold.since, hold.has_spares) = (self.step.now, false);
        }
        let (needed, is_entitled) = (waiter.minimum.unwrap_or(1), claimed.is_some());
        if !self.fits_quota(&waiter, needed) {
            return false;
        }
        let mut agents = self.agents.clone();
        agents.retain(|agent| claimed.is_none_or(|claimed| !claimed.contains(agent)));
        let mut choice = self.search_and_reclaim(&waiter, wanted, &agents, is_entitled);
        if choice.assigned < needed && agents.len() < self.agents.len() && !has_started {
            choice = self.search_and_reclaim(&waiter, needed, &self.agents.clone(), is_entitled);
        }
        if self.awaits_agents(&waiter)
            && waiter.request().is_some()
            && choice.assigned > 0
            && (self.is_recovering || choice.assigned < needed)
        {
            // The missing agents may allow an earlier start, so nothing is lent.
            choice.sites.values_mut().for_each(|site| site.start_by = None);
        } else if choice.assigned < needed {
            self.oversized.extend(waiter.gang().map(|_| waiter));
            return false;
        }
        self.add_hold(waiter, choice, is_entitled);
        true
    }

    fn may_search(&mut self, waiter: &Waiter) -> bool {
        if let Some(number) = waiter.gang() {
            return !self.allocation.waiting.gangs.is_in_cooldown(number, self.step.now);
        }
        let total: usize = self.searches.values().sum();
        let own = self.searches.entry(waiter.framework_role).or_default();
        let is_allowed = total < SEARCHES_MAX && *own < ROLE_SEARCHES_MAX;
        *own += usize::from(is_allowed);
        is_allowed && !self.step.config.has_planted_bug(PlantedBug::NothingHeld)
    }

    /// Returns true if the waiter fits into its quota, and beside the long-running tasks. For members of several shapes
    /// it is only an estimate.
    pub(super) fn is_possible(&mut self, waiter: &Waiter) -> bool {
        let (needed, now) = (waiter.minimum.unwrap_or(1), self.step.now);
        if !self.fits_quota(waiter, needed) {
            return false;
        }
        let mut fitting = 0;
        for class in &waiter.classes {
            let wanted = needed.min(fitting + class.count);
            let pinned = class.shape.agent.as_slice();
            for agent in if pinned.is_empty() { &self.agents } else { pinned } {
                self.timelines.work += 1;
                if !waiter.expired.contains(agent) && waiter.accepts(self.allocation, *agent, now) {
                    let count = self
                        .timelines
                        .get(self.allocation, waiter, *agent, now)
                        .capacity
                        .quotient(&class.amounts);
                    fitting = wanted.min(fitting + if waiter.is_one_per_host() { count.min(1) } else { count });
                }
                if fitting == wanted {
                    break;
                }
            }
        }
        fitting == needed
    }

    /// Returns true if quota allows `count` members, at the latest when all tasks that finish by themselves have.
    pub(super) fn fits_quota(&mut self, waiter: &Waiter, count: usize) -> bool {
        let allocation = &*self.allocation;
        if !allocation.allocator.has_quota() {
            return true;
        }
        let finite = self.finite.get_or_insert_with(|| {
            let tasks = allocation.tasks.values().inspect(|_| self.timelines.work += 1);
            let tasks = tasks.filter(|task| task.will_free_resources());
            let tasks = tasks.map(|task| (task.framework_role, &task.resources));
            let offers = allocation
                .offers
                .values()
                .map(|offer| (offer.framework_role, &offer.resources));
            let mut finite: BTreeMap<FrameworkRoleSlot, ResourceVector> = BTreeMap::new();
            for (framework_role, resources) in tasks.chain(offers) {
                finite
                    .entry(framework_role)
                    .or_default()
                    .add(&allocation.allocator.amounts(resources));
            }
            finite
        });
        allocation
            .allocator
            .quota_after(waiter.framework_role, finite)
            .contains(&waiter.amounts(count))
    }

    /// Chooses sites. A waiter within its role's share asks the elastic tasks of roles above theirs to leave.
    fn search_and_reclaim(
        &mut self,
        waiter: &Waiter,
        wanted: usize,
        agents: &[AgentSlot],
        is_entitled: bool,
    ) -> Choice {
        if is_entitled && !self.surplus.is_empty() {
            let mut surplus = std::mem::take(&mut self.surplus);
            let (allocator, shares) = (&self.allocation.allocator, &self.allocation.waiting.expiry.shares);
            let size = allocator.dominant_share(&waiter.amounts(wanted));
            let share = shares.get(&waiter.framework_role);
            let is_within_share = share.is_some_and(|share| share.current + size <= share.target + ROUNDING);
            surplus.free = if is_within_share {
                allocator.available().clone()
            } else {
                ResourceVector::default()
            };
            let mut choice = self.search(waiter, wanted, agents, Some(&surplus), false);
            self.surplus = surplus;
            let victims = self.surplus.choose_victims(
                self.allocation,
                &mut self.timelines,
                self.step.now,
                waiter,
                &mut choice,
                &self.committed,
            );
            if !victims.is_empty() {
                for task in victims {
                    self.timelines.invalidate(self.allocation.tasks[task].agent);
                    super::elastic::give_notice(self.allocation, self.step, task);
                }
                return choice;
            }
        }
        self.search(waiter, wanted, agents, None, is_entitled)
    }

    pub(super) fn search(
        &mut self,
        waiter: &Waiter,
        wanted: usize,
        agents: &[AgentSlot],
        surplus: Option<&Surplus>,
        may_have_spares: bool,
    ) -> Choice {
        let (allocation, now) = (&*self.allocation, self.step.now);
        let agents: Vec<AgentSlot> = agents
            .iter()
            .copied()
            .filter(|agent| !waiter.expired.contains(agent) && waiter.accepts(allocation, *agent, now))
            .collect();
        let search = Search {
            allocation,
            now,
            waiter,
            agents: &agents,
            previous: self.previous.iter().find(|hold| hold.waiter.is_same(waiter)),
            committed: &self.committed,
            surplus,
            may_have_spares: may_have_spares && waiter.classes.len() == 1,
        };
        search.choose(&mut self.timelines, wanted)
    }

    pub(super) fn add_hold(&mut self, waiter: Waiter, choice: Choice, is_entitled: bool) {
        let previous = self.previous.iter().position(|hold| hold.waiter.is_same(&waiter));
        let previous = previous.map(|index| self.previous.swap_remove(index));
        for (agent, site) in &choice.sites {
            self.committed.entry(*agent).or_default().add(&site.amounts(&waiter));
        }
        let agents: Vec<AgentSlot> = choice.sites.keys().copied().collect();
        self.holds.push(Hold {
            waiter,
            sites: choice.sites,
            is_entitled,
            since: previous.as_ref().map_or(self.step.now, |hold| hold.since),
            lost_site: previous.and_then(|hold| hold.lost_site),
            has_spares: choice.has_spares,
        });
        for agent in agents {
            self.refill(agent);
        }
    }

    /// Distributes an agent's free resources among the holds with a site there, in their order.
    pub(super) fn refill(&mut self, agent: AgentSlot) {
        let mut holds = std::mem::take(&mut self.holds);
        for site in holds.iter_mut().filter_map(|hold| hold.sites.get_mut(&agent)) {
            site.release(self.allocation);
        }
        let (now, mut is_first) = (self.step.now, true);
        let mut lent = backfill::preemptible_resources(self.allocation, agent);
        for (position, hold) in holds.iter_mut().enumerate() {
            let Some(site) = hold.sites.get_mut(&agent) else {
                continue;
            };
            self.timelines.work += SITE_WORK;
            // The resources that tasks will free are due to the first hold.
            let expected = site.start_by.filter(|time| *time > now).map(|time| match is_first {
                true => self
                    .timelines
                    .get(self.allocation, &hold.waiter, agent, now)
                    .freed_by(Some(time)),
                false => ResourceVector::default(),
            });
            is_first = false;
            if self.must_yield(&hold.waiter, agent, position, hold.is_entitled) {
                site.has_progress = false;
            } else {
                site.fill(self.allocation, (&hold.waiter, agent), expected.as_ref(), &mut lent);
            }
        }
        self.holds = holds;
    }
}

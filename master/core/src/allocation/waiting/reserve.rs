//! The creation of holds for waiters that do not fit yet.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::v1::framework_info::capability::Type as Capability;

use super::elastic::{ROUNDING, Surplus};
use super::hold::{Hold, Site};
use super::pass::{Pass, SITE_WORK};
use super::sites::{Choice, Search};
use super::waiter::Waiter;
use super::{backfill, vacancies};
use crate::allocation::allocator::ResourceVector;
use crate::state::config::PlantedBug;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};

/// The maximum number of requests for which a pass searches sites.
const SEARCHES_MAX: usize = 64;
/// The maximum number of such searches for one framework role. It has as many again for the agents that none of its
/// waiters with a hold could use.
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
        let Some(allowed) = self.agents_to_search(&waiter, claimed.is_some()) else {
            return false;
        };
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
        self.preempt_for_guarantee(&waiter, wanted);
        let mut agents = allowed.clone();
        agents.retain(|agent| claimed.is_none_or(|claimed| !claimed.contains(agent)));
        let mut choice = self.search_and_reclaim(&waiter, wanted, &agents, is_entitled);
        if choice.assigned < needed && agents.len() < allowed.len() && !has_started {
            choice = self.search_and_reclaim(&waiter, needed, &allowed, is_entitled);
        }
        if choice.assigned < needed {
            if choice.assigned == 0 || !self.absent.can_take(&waiter, needed - choice.assigned) {
                self.oversized.extend(waiter.gang().map(|_| waiter));
                return false;
            }
            choice.sites.values_mut().for_each(|site| site.start_by = None);
        }

        if waiter.request().is_some() {
            let uncovered = self.uncovered.remove(&waiter.framework_role);
            let mut uncovered = uncovered.unwrap_or_else(|| self.agents.clone());
            uncovered
                .retain(|agent| self.allocation.allocator.is_agent_active(*agent) && !self.could_use(&waiter, *agent));
            self.uncovered.insert(waiter.framework_role, uncovered);
        }
        self.add_hold(waiter, choice, is_entitled);
        true
    }

    /// Lets oversized gangs hold resources that no other framework wants, or that all can borrow. Such a gang may be
    /// waiting for the cluster to grow.
    pub(super) fn hold_unwanted(&mut self) {
        for waiter in std::mem::take(&mut self.oversized) {
            let allocation = &*self.allocation;
            let is_unwanted = allocation.allocator.undeclared().all(|slot| {
                let framework = allocation.framework_roles[slot].framework;
                framework == waiter.framework || allocation.frameworks[framework].has(Capability::Backfill)
            });
            if is_unwanted {
                let choice = self.search(&waiter, waiter.count(), &self.agents.clone(), None, false);
                self.add_hold(waiter, choice, false);
            }
        }
    }

    /// Returns the agents on which the waiter may get a hold, and counts the search. Beyond its role's share, these are
    /// the agents for which it is the role's first waiter.
    fn agents_to_search(&mut self, waiter: &Waiter, is_entitled: bool) -> Option<Vec<AgentSlot>> {
        if let Some(number) = waiter.gang() {
            let is_in_cooldown = self.allocation.waiting.gangs.is_in_cooldown(number, self.step.now);
            return (!is_in_cooldown).then(|| self.agents.clone());
        }
        let own = self.searches.get(&waiter.framework_role).copied().unwrap_or(0);
        let is_exhausted = self.searches.values().sum::<usize>() >= SEARCHES_MAX || own >= 2 * ROLE_SEARCHES_MAX;
        if !waiter.is_possible || is_exhausted || self.step.config.has_planted_bug(PlantedBug::NothingHeld) {
            return None;
        }

        let may_share_agents = (is_entitled || waiter.is_demoted) && own < ROLE_SEARCHES_MAX;
        let agents = match self.uncovered.get(&waiter.framework_role) {
            Some(uncovered) if !may_share_agents => {
                let mut agents = uncovered.clone();
                self.timelines.work += agents.len();
                agents.retain(|agent| self.could_use(waiter, *agent));
                agents
            }
            _ => self.agents.clone(),
        };
        if agents.is_empty() {
            return None;
        }
        self.searches.insert(waiter.framework_role, own + 1);
        Some(agents)
    }

    /// Returns true if a task of the request could start on the agent, once the tasks there have finished.
    fn could_use(&mut self, waiter: &Waiter, agent: AgentSlot) -> bool {
        let now = self.step.now;
        let class = &waiter.classes[0];
        class.may_run_on(agent)
            && waiter.accepts(self.allocation, agent, now)
            && self
                .timelines
                .get(self.allocation, waiter, agent, now)
                .capacity
                .contains(&class.amounts)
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
        fitting == needed || self.absent.can_take(waiter, needed - fitting)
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
        let mut needed = waiter.amounts(count);
        let vacant = allocation.waiting.vacancies.agents(waiter.workload.as_ref());
        needed.subtract(&vacancies::amounts_for(allocation, waiter, vacant));
        allocation
            .allocator
            .quota_after(waiter.framework_role, finite)
            .contains(&needed)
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

    fn add_hold(&mut self, waiter: Waiter, choice: Choice, is_entitled: bool) {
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
        let mut earlier = EarlierSites::default();
        let mut lent = backfill::preemptible_resources(self.allocation, agent);
        for (position, hold) in holds.iter_mut().enumerate() {
            let Some(site) = hold.sites.get_mut(&agent) else {
                continue;
            };
            self.timelines.work += SITE_WORK;
            if self.must_yield(&hold.waiter, agent, position, hold.is_entitled) {
                site.has_progress = false;
            } else {
                let expected = self.expected(&hold.waiter, site, agent, &earlier);
                site.fill(self.allocation, &hold.waiter, agent, &expected, &mut lent);
            }
            earlier.needed.add(&site.amounts(&hold.waiter));
            if let Some(held) = site.held(self.allocation) {
                earlier.held.add(&self.allocation.allocator.amounts(held));
            }
        }
        self.holds = holds;
    }

    /// Returns the amounts that a site need not hold, because running tasks free them before its members can start.
    fn expected(&mut self, waiter: &Waiter, site: &Site, agent: AgentSlot, earlier: &EarlierSites) -> ResourceVector {
        let now = self.step.now;
        let start_by = site.start_by.filter(|time| *time > now);
        if start_by.is_some() && earlier.needed.is_zero() {
            return self
                .timelines
                .get(self.allocation, waiter, agent, now)
                .freed_by(start_by);
        }
        let class = &waiter.classes[0];
        if !self
            .allocation
            .allocator
            .free(agent)
            .is_some_and(|free| class.shape.has_every_kind(free))
        {
            return ResourceVector::default();
        }

        let timeline = self.timelines.get(self.allocation, waiter, agent, now);
        let all = site.amounts(waiter);
        let beyond_need_of = |members: &ResourceVector| {
            let mut to_hold = earlier.needed.clone();
            to_hold.add(members);
            to_hold.subtract(&timeline.surely_freed(&to_hold));
            to_hold.subtract(&earlier.held);
            let mut rest = all.clone();
            rest.subtract(&to_hold);
            rest
        };
        match waiter.minimum {
            Some(_) => beyond_need_of(&all),
            // The first of several single tasks must not wait for what only the later ones need.
            None => beyond_need_of(&all).elementwise_min(&beyond_need_of(&class.amounts)),
        }
    }
}

/// The sums of the sites on one agent that come before another.
#[derive(Default)]
struct EarlierSites {
    needed: ResourceVector,
    held: ResourceVector,
}

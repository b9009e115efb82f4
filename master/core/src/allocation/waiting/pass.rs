//! A pass over all waiters. It releases all holds, starts the waiters that fit, and gives holds to some that do not.
//!
//! 1. The roles below their fair share are served by seniority. Each gets holds for as many waiters as its share has
//!    room for, and for at least one.
//! 2. All roles are served in allocation order. Each that has no hold yet gets one for its first waiter that does not
//!    fit. Its later waiters start if they fit beside the holds, or finish before them (EASY backfilling).
//!
//! The holds of a pass have a total order, and an earlier one takes what a later one had. So they cannot deadlock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proffer_proto::resources::Resources;

use super::dedicated_offers::{self, DedicatedOffers};
use super::elastic::Surplus;
use super::hold::Hold;
use super::queues::{self, Queues};
use super::sites::{Choice, Search};
use super::timeline::Timelines;
use super::waiter::{Waiter, WaiterId};
use super::{backfill, gangs, placement};
use crate::allocation::Allocation;
use crate::allocation::allocator::{FairShare, ResourceVector};
use crate::state::config::PlantedBug;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;

/// The maximum number of tasks of one request that a pass starts, or holds resources for.
const TASKS_MAX: usize = 256;
/// The maximum number of requests for which a pass searches sites.
const SEARCHES_MAX: usize = 64;
/// The maximum number of such searches for one framework role.
const ROLE_SEARCHES_MAX: usize = 16;
/// The work of withholding and releasing resources, in visits of an agent.
const SITE_WORK: usize = 20;

pub(super) struct Pass<'a, 'b> {
    pub(super) allocation: &'a mut Allocation,
    pub(super) step: &'a mut Step<'b>,
    pub(super) holds: Vec<Hold>,
    pub(super) timelines: Timelines,
    pub(super) offers: DedicatedOffers,
    /// The holds of the previous pass that have not had their turn yet.
    previous: Vec<Hold>,
    /// The amounts that `holds` need on each agent.
    committed: BTreeMap<AgentSlot, ResourceVector>,
    /// The agents whose free resources are left for an ordinary offer to a plain request.
    left_for_offers: BTreeSet<AgentSlot>,
    /// The framework roles that have their turn in this pass.
    queued: Vec<FrameworkRoleSlot>,
    surplus: Surplus,
    agents: Vec<AgentSlot>,
    searches: BTreeMap<FrameworkRoleSlot, usize>,
    /// The gangs that do not fit into the cluster, beside the holds before them.
    oversized: Vec<Waiter>,
    /// The amounts that each framework role will free, computed on first use.
    finite: Option<BTreeMap<FrameworkRoleSlot, ResourceVector>>,
}

impl<'a, 'b> Pass<'a, 'b> {
    /// Takes the holds out of the allocation. [`finish`](Self::finish) puts them back.
    pub(super) fn new(allocation: &'a mut Allocation, step: &'a mut Step<'b>) -> Self {
        allocation.waiting.is_placing = true;
        Pass {
            holds: std::mem::take(&mut allocation.waiting.holds),
            allocation,
            step,
            timelines: Timelines::default(),
            offers: DedicatedOffers::default(),
            previous: Vec::new(),
            committed: BTreeMap::new(),
            left_for_offers: BTreeSet::new(),
            queued: Vec::new(),
            surplus: Surplus::default(),
            agents: Vec::new(),
            searches: BTreeMap::new(),
            oversized: Vec::new(),
            finite: None,
        }
    }

    /// Returns the offers that the pass has made, and its work.
    pub(super) fn finish(self) -> (DedicatedOffers, usize) {
        self.allocation.waiting.holds = self.holds;
        self.allocation.waiting.is_placing = false;
        (self.offers, self.timelines.work)
    }

    pub(super) fn run(&mut self) {
        self.previous = std::mem::take(&mut self.holds);
        for hold in &mut self.previous {
            hold.release(self.allocation);
        }
        let mut queues = queues::collect(self.allocation, Some(self.step.now));
        self.timelines.work += queues.values().map(|queue| 4 * queue.len()).sum::<usize>();
        self.timelines.work += self.allocation.waiting.declaring.len();
        if !queues::need_holds(self.allocation, &queues) {
            return self.allocation.waiting.seniority = Default::default();
        }
        let has_requests = queues.values().flatten().any(|waiter| waiter.request().is_some());
        let shares = queues::fair_shares(self.allocation, &queues);
        self.timelines.work += SITE_WORK * shares.len();
        self.surplus = Surplus::new(self.allocation, &shares);
        self.agents = self.allocation.agents.keys();
        self.agents.sort_unstable();
        self.queued = self
            .allocation
            .allocator
            .in_allocation_order(queues.keys().copied().collect());
        self.allocation.waiting.seniority.update(&self.queued, &shares);
        self.serve_all(&mut queues, &shares);
        // Such a gang may be waiting for more agents. It must not keep resources from work that could run.
        for waiter in std::mem::take(&mut self.oversized)
            .into_iter()
            .filter(|_| !has_requests)
        {
            let choice = self.search(&waiter, waiter.count(), &self.agents.clone(), None, false);
            self.add_hold(waiter, choice, false);
        }
    }

    fn serve_all(&mut self, queues: &mut Queues, shares: &BTreeMap<FrameworkRoleSlot, FairShare>) {
        for framework_role in self.allocation.waiting.seniority.order() {
            if let (Some(queue), Some(share)) = (queues.get_mut(&framework_role), shares.get(&framework_role)) {
                self.serve_share(queue, share.target.saturating_sub(share.current).max(1));
            }
        }
        self.previous.iter_mut().for_each(|hold| hold.is_entitled = false);
        for framework_role in self.queued.clone() {
            self.serve_rest(queues.remove(&framework_role).unwrap_or_default());
        }
    }

    /// Serves the first waiters of a role, until they add up to `room`, the unused part of its fair share.
    fn serve_share(&mut self, queue: &mut VecDeque<Waiter>, mut room: u64) {
        let mut is_first = true;
        while room > 0
            && let Some(mut waiter) = queue.pop_front()
        {
            let unit = waiter.amounts(waiter.minimum.unwrap_or(1));
            let unit = self.allocation.allocator.dominant_share(&unit).max(1);
            if !is_first && unit > room {
                return queue.push_front(waiter);
            }
            let fitting = usize::try_from(room.div_ceil(unit)).unwrap_or(usize::MAX);
            let wanted = waiter
                .minimum
                .map_or(fitting.min(TASKS_MAX).min(waiter.count()), |_| waiter.count());
            // Only a role's first gang takes what a junior role has accumulated.
            let claimed = if is_first && waiter.minimum.is_some() {
                BTreeSet::new()
            } else {
                self.claimed(&waiter)
            };
            let started = self.try_start(&waiter, wanted, &claimed, true);
            if started > 0 && is_first {
                self.allocation.waiting.seniority.forget(waiter.framework_role);
            }
            let is_blocked = started < waiter.minimum.unwrap_or(wanted);
            let missing = waiter.minimum.unwrap_or(wanted - started);
            if is_blocked && !self.reserve(waiter.clone(), missing, Some(&claimed), started > 0) && started == 0 {
                continue;
            }
            is_first = false;
            room = room.saturating_sub(unit.saturating_mul(waiter.minimum.map_or(wanted as u64, |_| 1)));
            if !is_blocked && waiter.minimum.is_none() && started < waiter.count() {
                waiter.classes[0].count -= started;
                return queue.push_front(waiter);
            }
        }
    }

    /// Serves the waiters of a role that exceed its fair share.
    fn serve_rest(&mut self, queue: VecDeque<Waiter>) {
        for waiter in queue {
            let wanted = waiter.minimum.map_or(waiter.count().min(TASKS_MAX), |_| waiter.count());
            let started = self.try_start(&waiter, wanted, &BTreeSet::new(), false);
            if started < waiter.minimum.unwrap_or(wanted) {
                let is_own = |hold: &Hold| {
                    hold.waiter.framework_role == waiter.framework_role && hold.waiter.request().is_some()
                };
                if waiter.gang().is_some() || !self.holds.iter().any(is_own) {
                    let wanted = waiter.minimum.unwrap_or(1);
                    self.reserve(waiter, wanted, None, started > 0);
                }
            } else if waiter.minimum.is_none() && started < waiter.count() {
                // Resources are plentiful, so ordinary offers serve the rest of the queue in its order.
                return;
            }
        }
    }

    fn previous_hold(&self, waiter: &Waiter) -> Option<&Hold> {
        self.previous.iter().find(|hold| hold.waiter.is_same(waiter))
    }

    /// Returns the agents on which only other roles below their share, which come later, have accumulated resources.
    fn claimed(&self, waiter: &Waiter) -> BTreeSet<AgentSlot> {
        let others = self
            .previous
            .iter()
            .filter(|hold| hold.is_entitled && hold.waiter.framework_role != waiter.framework_role);
        let sites = others
            .flat_map(|hold| &hold.sites)
            .filter(|(_, site)| site.has_progress);
        let own = self.previous_hold(waiter);
        let is_own = |agent: &AgentSlot| {
            own.and_then(|hold| hold.sites.get(agent))
                .is_some_and(|site| site.has_progress)
        };
        sites.map(|(agent, _)| *agent).filter(|agent| !is_own(agent)).collect()
    }

    /// Returns true if the agent's free resources are due to another framework role, in an ordinary offer.
    fn must_yield(&mut self, waiter: &Waiter, agent: AgentSlot, is_entitled: bool) -> bool {
        self.left_for_offers.contains(&agent)
            || (!is_entitled
                && waiter.request().is_some()
                && self
                    .allocation
                    .allocator
                    .prefers_another(waiter.framework_role, agent, &self.queued))
    }

    /// Starts up to `wanted` members on free or borrowed resources outside `claimed`, and returns their number.
    fn try_start(&mut self, waiter: &Waiter, wanted: usize, claimed: &BTreeSet<AgentSlot>, is_entitled: bool) -> usize {
        if waiter.request().is_some() && self.step.config.has_planted_bug(PlantedBug::HeldForever) {
            return 0;
        }
        let now = self.step.now;
        let lendable = backfill::lendable(self.allocation, &self.holds, waiter.time_limit, now);
        let has_site = |agent: &AgentSlot| {
            self.previous_hold(waiter)
                .is_some_and(|hold| hold.sites.contains_key(agent))
        };
        let mut candidates = Vec::new();
        for agent in self.agents.iter().copied().filter(|agent| !claimed.contains(agent)) {
            let Some(mut amounts) = self.allocation.allocator.free_amounts(agent).cloned() else {
                continue;
            };
            lendable.get(&agent).into_iter().for_each(|lent| amounts.add(lent));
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
        if fitting < waiter.minimum.unwrap_or(0) {
            return 0;
        }
        candidates.sort_unstable();
        candidates.retain(|(.., agent, _)| waiter.is_plain() || !self.must_yield(waiter, *agent, is_entitled));
        let (direct, ordinary) = candidates.split_at(candidates.partition_point(|(is_ordinary, ..)| !is_ordinary));
        let mut direct: Vec<AgentSlot> = direct.iter().map(|(.., agent, _)| *agent).collect();
        direct.retain(|agent| !waiter.is_plain() || !self.must_yield(waiter, *agent, is_entitled));
        let lenders = self.borrow(waiter, &direct, &lendable);
        let mut started = self.start(waiter, &direct, wanted, &lendable);
        for agent in lenders {
            self.refill(agent);
        }
        if waiter.is_plain() {
            let ordinary: Vec<AgentSlot> = ordinary.iter().map(|(.., agent, _)| *agent).collect();
            started += self.leave_for_offers(waiter, &ordinary, wanted - started);
        }
        started
    }

    /// Releases the sites on these agents that the waiter may borrow, and returns their agents.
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
                self.offers.create(
                    self.allocation,
                    self.step,
                    (waiter.framework_role, request),
                    placements,
                    is_lent,
                );
            }
        }
        count
    }

    /// Counts the tasks of a plain request that fit into its outstanding offers, or into the ordinary offers that it is
    /// about to get for these agents. Later waiters leave those agents alone.
    fn leave_for_offers(&mut self, waiter: &Waiter, agents: &[AgentSlot], wanted: usize) -> usize {
        let (allocator, class) = (&self.allocation.allocator, &waiter.classes[0]);
        let fitting = |resources: &Resources| allocator.amounts(resources).quotient(&class.amounts).min(wanted);
        let offers = self.allocation.offers_to(waiter.framework).filter(|offer| {
            offer.framework_role == waiter.framework_role && offer.dedication.is_none() && class.may_run_on(offer.agent)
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
            self.left_for_offers.extend((more > 0).then_some(*agent));
            count += more;
        }
        count.min(wanted)
    }

    /// Gives the waiter a hold for `wanted` members, if the tasks in its way will finish. `claimed` is set if it is
    /// within its role's fair share.
    fn reserve(
        &mut self,
        waiter: Waiter,
        wanted: usize,
        claimed: Option<&BTreeSet<AgentSlot>>,
        has_started: bool,
    ) -> bool {
        if !self.may_search(&waiter) {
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
        if choice.assigned < needed {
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
            let surplus = std::mem::take(&mut self.surplus);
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
            .filter(|agent| waiter.accepts(allocation, *agent, now))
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
        let since = previous.map_or(self.step.now, |index| self.previous.swap_remove(index).since);
        for (agent, site) in &choice.sites {
            self.committed.entry(*agent).or_default().add(&site.amounts(&waiter));
        }
        let agents: Vec<AgentSlot> = choice.sites.keys().copied().collect();
        self.holds.push(Hold {
            waiter,
            sites: choice.sites,
            is_entitled,
            since,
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
        for hold in &mut holds {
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
            if self.must_yield(&hold.waiter, agent, hold.is_entitled) {
                site.has_progress = false;
            } else {
                site.fill(self.allocation, (&hold.waiter, agent), expected.as_ref(), &mut lent);
            }
        }
        self.holds = holds;
    }
}

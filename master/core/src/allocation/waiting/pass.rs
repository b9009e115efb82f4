//! A pass over all waiters. It releases all holds, starts the waiters that fit, and gives holds to some that do not.
//!
//! 1. [Successors](super::successors) start on the vacancies of their workloads.
//! 2. The roles below their fair share are served by seniority, after those with long-running work and an unused
//!    guarantee. Each gets holds for as many waiters as its share has room for, and for at least one.
//! 3. All roles are served in allocation order. For each set of agents, a role's first waiter that does not fit gets a
//!    hold. Its later waiters start if they fit beside the holds, or finish before them (EASY backfilling).
//! 4. The waiters whose holds have [expired](super::expiry) in favour of another role are served in the same way, each
//!    with the waiters that must not pass it.
//!
//! The holds of a pass have a total order, and an earlier one takes what a later one had. So they cannot deadlock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::absent_agents::AbsentAgents;
use super::dedicated_offers::DedicatedOffers;
use super::elastic::Surplus;
use super::expiry;
use super::guarantee_preemption::is_guaranteed;
use super::hold::Hold;
use super::queues::{self, Queues};
use super::successors::IdleVacancy;
use super::timeline::Timelines;
use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::allocator::{FairShare, ResourceVector};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;

/// The maximum number of tasks of one request that a pass starts, or holds resources for.
const TASKS_MAX: usize = 256;
/// The work after which a pass serves no further requests, so that it cannot block the master for long.
const WORK_MAX: usize = 1_000_000;
/// The work of withholding and releasing resources, in visits of an agent.
pub(super) const SITE_WORK: usize = 20;

pub(super) struct Pass<'a, 'b> {
    pub(super) allocation: &'a mut Allocation,
    pub(super) step: &'a mut Step<'b>,
    pub(super) holds: Vec<Hold>,
    pub(super) timelines: Timelines,
    pub(super) offers: DedicatedOffers,
    /// The holds of the previous pass that have not had their turn yet.
    pub(super) previous: Vec<Hold>,
    /// The amounts that `holds` need on each agent.
    pub(super) committed: BTreeMap<AgentSlot, ResourceVector>,
    /// The agents whose free resources are left for an ordinary offer to a plain request, each with the number of
    /// holds that come before that request.
    pub(super) left_for_offers: BTreeMap<AgentSlot, usize>,
    /// The framework roles that have their turn in this pass.
    queued: Vec<FrameworkRoleSlot>,
    pub(super) surplus: Surplus,
    pub(super) agents: Vec<AgentSlot>,
    pub(super) absent: AbsentAgents,
    pub(super) idle_vacancies: Vec<IdleVacancy>,
    pub(super) searches: BTreeMap<FrameworkRoleSlot, usize>,
    /// The gangs that do not fit into the cluster, beside the holds before them.
    pub(super) oversized: Vec<Waiter>,
    /// For each framework role whose requests have a hold, the agents that none of those could use.
    pub(super) uncovered: BTreeMap<FrameworkRoleSlot, Vec<AgentSlot>>,
    /// The amounts that each framework role will free, computed on first use.
    pub(super) finite: Option<BTreeMap<FrameworkRoleSlot, ResourceVector>>,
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
            left_for_offers: BTreeMap::new(),
            queued: Vec::new(),
            surplus: Surplus::default(),
            agents: Vec::new(),
            absent: AbsentAgents::default(),
            idle_vacancies: Vec::new(),
            searches: BTreeMap::new(),
            uncovered: BTreeMap::new(),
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
        // The holds are still in place, so a successor that has grown cannot take what they have accumulated.
        self.serve_successors();
        self.previous = std::mem::take(&mut self.holds);
        for hold in &mut self.previous {
            hold.release(self.allocation);
        }
        self.timelines.work += queues::request_count(self.allocation);
        if !queues::need_holds(self.allocation) {
            return self.allocation.waiting.seniority = Default::default();
        }
        let mut queues = queues::collect(self.allocation, Some(self.step.now));
        self.timelines.work += queues.values().map(|queue| 3 * queue.len()).sum::<usize>();
        self.agents = self.allocation.agents.keys();
        self.agents.sort_unstable();
        self.absent = AbsentAgents::new(self.allocation, self.step.now);
        for waiter in queues.values_mut().flatten() {
            waiter.expired = expiry::expired_agents(self.allocation, waiter);
            // Half of the work remains for the holds.
            waiter.is_possible = self.timelines.work > WORK_MAX / 2 || self.is_possible(waiter);
        }
        let mut demoted: Vec<_> = queues.values_mut().map(|queue| self.demote(queue)).collect();
        demoted.retain(|queue| !queue.is_empty());
        let has_requests = queues
            .values()
            .flatten()
            .any(|waiter| waiter.is_possible && waiter.request().is_some());
        let shares = queues::fair_shares(self.allocation, &queues);
        self.timelines.work += SITE_WORK * shares.len();
        let waiting = queues.iter().filter_map(|(framework_role, waiters)| {
            let possible = waiters.iter().filter(|waiter| waiter.is_possible);
            Some((
                *framework_role,
                possible.map(|waiter| waiter.time_limit.is_some()).min()?,
            ))
        });
        let undeclared = self
            .allocation
            .allocator
            .undeclared()
            .map(|framework_role| (framework_role, false));
        self.allocation.waiting.expiry.waiting = waiting.chain(undeclared).collect();
        self.allocation.waiting.expiry.shares.clone_from(&shares);
        self.surplus = Surplus::new(self.allocation, &shares);
        self.queued = self
            .allocation
            .allocator
            .in_allocation_order(queues.keys().copied().collect());
        self.allocation.waiting.seniority.update(&self.queued, &shares);
        self.serve_all(&mut queues, &shares);
        for queue in demoted {
            // A demoted waiter may need the whole cluster, and holds only what the earlier holds leave.
            self.committed.clear();
            self.serve_rest(queue);
        }
        if !has_requests {
            self.hold_unwanted();
        }
    }

    /// Takes out the first waiter that has yielded its only possible sites to another role, and the later ones that could
    /// delay it. A framework without declared demand is served only after the pass, so nothing can come after it.
    fn demote(&mut self, queue: &mut VecDeque<Waiter>) -> VecDeque<Waiter> {
        let now = self.step.now;
        for index in 0..queue.len() {
            let yielded = (!queue[index].is_possible).then(|| expiry::yielded(self.allocation, &queue[index]));
            let Some(yielded) = yielded.flatten() else { continue };
            let mut waiter = queue[index].clone();
            waiter.expired.retain(|agent| !yielded.agents.contains(agent));
            if self.allocation.allocator.undeclared().next().is_some() || !self.is_possible(&waiter) {
                continue;
            }
            (waiter.is_possible, waiter.is_demoted) = (true, true);
            let is_in_time = |later: &Waiter| {
                let times = later.time_limit.zip(yielded.until);
                times.is_some_and(|(limit, until)| now.plus(limit) <= until)
            };
            let previous = self.previous.iter_mut().filter(|hold| hold.waiter.is_same(&waiter));
            previous.for_each(|hold| hold.is_entitled = false);
            let later = queue.split_off(index).into_iter().skip(1);
            let (in_time, mut demoted): (VecDeque<_>, VecDeque<_>) = later.partition(is_in_time);
            queue.extend(in_time);
            demoted.push_front(waiter);
            return demoted;
        }
        VecDeque::new()
    }

    /// Returns true if a request must wait for a later pass. The most senior role is always served.
    fn is_exhausted(&self, waiter: &Waiter) -> bool {
        self.timelines.work > WORK_MAX && waiter.request().is_some() && !self.holds.is_empty()
    }

    fn serve_all(&mut self, queues: &mut Queues, shares: &BTreeMap<FrameworkRoleSlot, FairShare>) {
        let mut order = self.allocation.waiting.seniority.order(shares);
        order.sort_by_cached_key(|framework_role| !is_guaranteed(self.allocation, *framework_role));
        for framework_role in order {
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
            && !self.is_exhausted(&waiter)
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
            let claimed = self.claimed(&waiter, is_first && waiter.minimum.is_some());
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
            if self.is_exhausted(&waiter) {
                return;
            }
            let wanted = waiter.minimum.map_or(waiter.count().min(TASKS_MAX), |_| waiter.count());
            let started = self.try_start(&waiter, wanted, &BTreeSet::new(), false);
            if started < waiter.minimum.unwrap_or(wanted) {
                let wanted = waiter.minimum.unwrap_or(1);
                self.reserve(waiter, wanted, None, started > 0);
            } else if waiter.minimum.is_none() && started < waiter.count() {
                // Resources are plentiful, so ordinary offers serve the rest of the queue in its order.
                return;
            }
        }
    }

    pub(super) fn previous_hold(&self, waiter: &Waiter) -> Option<&Hold> {
        self.previous.iter().find(|hold| hold.waiter.is_same(waiter))
    }

    /// Returns the agents on which only other roles below their share, which come later, have accumulated resources.
    ///
    /// A role's first gang takes those too, except from the single tasks of a role that uses less. A stream of gangs
    /// would otherwise take each agent that such a role has half emptied.
    fn claimed(&self, waiter: &Waiter, is_first_gang: bool) -> BTreeSet<AgentSlot> {
        if is_guaranteed(self.allocation, waiter.framework_role) {
            return BTreeSet::new();
        }
        let shares = &self.allocation.waiting.expiry.shares;
        let used = |waiter: &Waiter| shares.get(&waiter.framework_role).map_or(0, |share| share.current);
        let is_protected = |other: &Waiter| !is_first_gang || (other.minimum.is_none() && used(other) < used(waiter));
        let others = self.previous.iter().filter(|hold| {
            hold.is_entitled && hold.waiter.framework_role != waiter.framework_role && is_protected(&hold.waiter)
        });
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
    /// `position` is the number of holds before the waiter.
    pub(super) fn must_yield(&mut self, waiter: &Waiter, agent: AgentSlot, position: usize, is_entitled: bool) -> bool {
        self.left_for_offers
            .get(&agent)
            .is_some_and(|earlier| *earlier <= position)
            || (!is_entitled
                && waiter.request().is_some()
                && self
                    .allocation
                    .allocator
                    .prefers_another(waiter.framework_role, agent, &self.queued))
    }
}

//! The pacing of passes, and the updates of holds between them. It runs at the end of every step of the master, before
//! ordinary offers are made.
//!
//! A small cluster has a pass after every change. The work of a pass grows with the cluster, so a budget limits their
//! rate. Between passes, the holds keep their sites, and only changed agents are visited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::hold::Site;
use super::pass::Pass;
use super::{backfill, elastic, expiry, gangs, guarantee_pieces, rescind, stalls, vacancies};
use crate::allocation::Allocation;
use crate::allocation::offers::NewOffers;
use crate::state::config::PlantedBug;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// The interval of timed scans while work waits. Limits, constraints and filters can change without freeing resources.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The work that passes may do in a millisecond. A unit is about the visit of one agent or task.
const WORK_PER_MILLISECOND: usize = 200;
/// The time for which passes may run ahead of that budget.
const BURST: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// True if something has changed since the last pass.
    pub(super) is_stale: bool,
    /// The time at which the budget has paid for all passes so far.
    paid_at: Timestamp,
    /// The work that is not in `paid_at` yet.
    unpaid: usize,
    next_scan: Option<Timestamp>,
}

impl Pacing {
    fn next_pass(&self) -> Timestamp {
        self.paid_at.minus(BURST)
    }

    fn pay(&mut self, now: Timestamp, work: usize) {
        self.unpaid += work;
        self.paid_at = Timestamp(self.paid_at.max(now).0 + (self.unpaid / WORK_PER_MILLISECOND) as u64);
        self.unpaid %= WORK_PER_MILLISECOND;
    }
}

/// Asks for a pass.
pub(crate) fn request_scan(allocation: &mut Allocation) {
    allocation.waiting.mark_stale();
}

/// Gives freed resources to the waiters, and starts those that are ready.
pub(crate) fn schedule(allocation: &mut Allocation, step: &mut Step<'_>, new_offers: &mut NewOffers) {
    elastic::kill_overdue(allocation, step);
    if allocation.waiting.pacing.next_scan.is_some_and(|time| time <= step.now) {
        allocation.waiting.vacancies.mark_all_changed();
    }
    vacancies::update(allocation, step);
    guarantee_pieces::update(allocation, step);
    // A wall clock that steps back must not stop the passes.
    let pacing = &mut allocation.waiting.pacing;
    pacing.paid_at = pacing.paid_at.min(step.now.plus(10 * SCAN_INTERVAL));
    let next_pass = pacing.next_pass();
    gangs::finishing::update(allocation, step.now, next_pass);
    let waiting = &mut allocation.waiting;
    waiting.declines.record_unused(step.now);
    let changed = std::mem::take(&mut waiting.changed);
    if waiting.is_empty() {
        if waiting.pacing.next_scan.take().is_some() {
            (waiting.seniority, waiting.stalls, waiting.expiry) = Default::default();
            backfill::rescind_unbacked(allocation, step);
        }
        return set_timer(allocation, None);
    }
    let next_scan = waiting
        .pacing
        .next_scan
        .unwrap_or(Timestamp(u64::MAX))
        .min(step.now.plus(SCAN_INTERVAL));
    let is_scan = next_scan <= step.now;
    waiting.pacing.next_scan = Some(if is_scan {
        step.now.plus(SCAN_INTERVAL)
    } else {
        next_scan
    });
    waiting.pacing.is_stale |= is_scan || !changed.is_empty();
    if waiting.pacing.is_stale && next_pass <= step.now {
        run(allocation, step, None, new_offers);
    } else if !changed.is_empty() && !waiting.holds.is_empty() {
        run(allocation, step, Some(changed), new_offers);
    }
    if is_scan {
        rescind::rescind_blocking_offers(allocation, step);
        expiry::expire(allocation, step);
        stalls::detect(allocation, step);
    }
    // Rescinded offers have freed resources for the waiters.
    if !allocation.waiting.changed.is_empty() {
        vacancies::update(allocation, step);
        allocation.waiting.changed.clear();
        run(allocation, step, None, new_offers);
    }
    let pacing = &allocation.waiting.pacing;
    let next_pass = pacing
        .is_stale
        .then(|| pacing.next_pass().max(Timestamp(step.now.0 + 1)));
    set_timer(allocation, next_pass.into_iter().chain(pacing.next_scan).min());
}

fn set_timer(allocation: &mut Allocation, at: Option<Timestamp>) {
    let waiting = &allocation.waiting;
    let deadlines = [
        at,
        waiting.elastic.next_deadline(),
        waiting.gangs.finishing.next_deadline(waiting.pacing.next_pass()),
    ];
    match deadlines.into_iter().flatten().min() {
        at if at == allocation.timers.at(Timer::WaitingScan) => {}
        Some(at) => allocation.timers.set(Timer::WaitingScan, at),
        None => allocation.timers.cancel(Timer::WaitingScan),
    }
}

/// Runs a pass, or updates the holds on the `changed` agents.
fn run(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    changed: Option<BTreeSet<AgentSlot>>,
    new_offers: &mut NewOffers,
) {
    let mut pass = Pass::new(allocation, step);
    match &changed {
        None => pass.run(),
        Some(changed) => {
            for agent in changed {
                if pass.allocation.agents.get(*agent).is_some() {
                    update_agent(&mut pass, *agent);
                }
            }
        }
    }
    start_ready(&mut pass);
    backfill::lend(&mut pass, changed.as_ref(), new_offers);
    let (offers, work) = pass.finish();
    offers.announce(allocation, step, new_offers);
    vacancies::update(allocation, step);
    allocation.waiting.changed.clear();
    gangs::record_progress(allocation);
    if changed.is_none() {
        allocation.waiting.pacing.is_stale = false;
        allocation
            .waiting
            .pacing
            .pay(step.now, work + allocation.offers.len() / 4);
        backfill::rescind_unbacked(allocation, step);
    }
    backfill::preempt(allocation, step);
}

/// Gives an agent's free resources to the holds with a site there. Then gangs whose start is unknown move members to it
/// that fit, so they need not wait for the tasks of certain agents.
fn update_agent(pass: &mut Pass<'_, '_>, agent: AgentSlot) {
    if pass.holds.iter().any(|hold| hold.sites.contains_key(&agent)) {
        pass.refill(agent);
    }
    for index in 0..pass.holds.len() {
        while let Some(origin) = move_member(pass, index, agent) {
            pass.refill(origin);
            pass.refill(agent);
        }
    }
}

/// Moves an unplaced member of a gang to the agent, and returns its former agent. The member must fit there, and no role
/// with a lower share may want the resources.
fn move_member(pass: &mut Pass<'_, '_>, index: usize, agent: AgentSlot) -> Option<AgentSlot> {
    let (hold, allocation) = (&mut pass.holds[index], &mut *pass.allocation);
    let ([class], Some(_)) = (hold.waiter.classes.as_slice(), hold.waiter.minimum) else {
        return None;
    };
    let is_complete = |site: &Site| site.placed + site.placed_on_lent >= site.members.len();
    let fits = allocation.allocator.free_amounts(agent)?.contains(&class.amounts)
        && class.may_run_on(agent)
        && !hold.waiter.is_one_per_host()
        && hold.sites.get(&agent).is_none_or(is_complete)
        && hold.waiter.accepts(allocation, agent, pass.step.now)
        && !allocation
            .allocator
            .prefers_another(hold.waiter.framework_role, agent, &[]);
    let mut unplaced = hold
        .sites
        .iter_mut()
        .filter(|(_, site)| fits && site.start_by.is_none() && !is_complete(site));
    let (origin, site) = unplaced.next_back()?;
    let origin = *origin;
    site.members.pop();
    if site.members.is_empty() {
        hold.sites.remove(&origin)?.release(allocation);
    }
    hold.sites.entry(agent).or_default().members.push(0);
    Some(origin)
}

/// Starts the waiters whose sites have enough resources.
fn start_ready(pass: &mut Pass<'_, '_>) {
    for index in 0..pass.holds.len() {
        let hold = &mut pass.holds[index];
        let is_stuck = hold.waiter.request().is_some() && pass.step.config.has_planted_bug(PlantedBug::HeldForever);
        if hold.placed() < hold.needed() || is_stuck {
            continue;
        }
        let (waiter, wanted) = (
            hold.waiter.clone(),
            hold.waiter.minimum.map_or(hold.placed(), |_| usize::MAX),
        );
        let ready = hold.sites.iter().filter(|(_, site)| site.placed > 0);
        let agents: Vec<AgentSlot> = ready.map(|(agent, _)| *agent).collect();
        hold.sites
            .values_mut()
            .filter(|site| site.placed > 0)
            .for_each(|site| site.release(pass.allocation));
        // The framework may have withdrawn the request, or used ordinary offers for it, since the last pass.
        let wanted = wanted.min(super::queues::remaining(pass.allocation, &waiter, pass.step.now));
        let started = pass.start(&waiter, &agents, wanted, &BTreeMap::new());
        let hold = &mut pass.holds[index];
        if started > 0 {
            (hold.since, hold.has_spares) = (pass.step.now, false);
            pass.allocation.waiting.seniority.forget(waiter.framework_role);
        }
        if wanted == 0 || (started > 0 && waiter.minimum.is_some()) {
            hold.release(pass.allocation);
            hold.sites.clear();
        } else if waiter.minimum.is_none() {
            hold.sites.retain(|agent, _| !agents.contains(agent));
        }
        for agent in agents {
            pass.refill(agent);
        }
    }
    pass.holds.retain(|hold| !hold.sites.is_empty());
}

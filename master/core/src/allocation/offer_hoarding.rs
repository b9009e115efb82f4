//! Offer hoarding: rescinds contended offers that are held too long, and penalizes the frameworks that hold them.
//!
//! A responsive scheduler answers an offer within milliseconds. After `contended_offer_timeout`, an offer is rescinded
//! as soon as another framework waits for it. A framework *waits* if the allocator would grant it the offer's
//! resources, it is not penalized, and it hoards no offer itself. An offer for which no framework waits lasts until its
//! deadline. The holder's weight, quota and fair share do not protect its offer, but the offer stays if quotas prevent
//! all other frameworks from getting the resources.
//!
//! A framework whose offer is rescinded this way is penalized: it is served last, and gets only what no other framework
//! wants.
//!
//! ```text
//! Trusted --rescinded early--> Penalized --30 x time held-----> Trial --answers in time--> Trusted
//!                                ^------- rescinded, or answered late --+
//! ```
//!
//! After the penalty comes a *trial*: the framework is offered one contended agent at regular priority. Each failed
//! trial doubles the time allowed to answer in the next one, up to 32 times the timeout. The next penalty lasts 30
//! times as long as that allowed time. So a hoarding framework blocks one agent for less than 1/30 of the time, while a
//! scheduler that is merely slow still gets offers. Trials are also rate-limited, so that all trials together block
//! less than 1/30 of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use proffer_proto::resources::Resources;

use crate::allocation::allocator::OfferPriority;
use crate::allocation::offers::{self, Offer};
use crate::allocation::{Allocation, offer_clock, optimistic};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// The length of a penalty, as a multiple of the time for which the contended offer was held.
const PENALTY_FACTOR: u32 = 30;
/// The maximum number of *strikes*, which are offers rescinded for hoarding. It limits how often the time allowed in a
/// trial doubles.
const STRIKES_MAX: u32 = 6;
/// A framework's strikes are reset once it has been trusted for this long.
const STRIKE_RESET_AFTER: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct Hoarding {
    /// All offers up to this number are *aged*: older than the contended offer timeout.
    newest_aged: OfferNumber,
    /// Demand may have grown since the last scan.
    demand_changed: bool,
    /// The earliest time of the next scan for changed demand.
    next_scan: Timestamp,
    /// The earliest end of a trial whose offer is older than the timeout.
    next_trial_end: Option<Timestamp>,
    /// The earliest start of the next trial.
    next_trial: Timestamp,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct HoardingRecord {
    penalty: PenaltyState,
    /// The number of consecutive offers that were rescinded for hoarding.
    strikes: u32,
    /// The time at which the framework last became trusted.
    trusted_since: Timestamp,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum PenaltyState {
    #[default]
    Trusted,
    /// Served last until this time.
    Penalized(Timestamp),
    /// The framework gets one offer at regular priority. The value is the number of that offer, once it is made.
    Trial(Option<OfferNumber>),
}

impl HoardingRecord {
    /// Returns the end of the framework's penalty, if it has one.
    pub(crate) fn penalized_until(&self) -> Option<Timestamp> {
        match self.penalty {
            PenaltyState::Penalized(until) => Some(until),
            PenaltyState::Trusted | PenaltyState::Trial(_) => None,
        }
    }

    fn priority(&self) -> OfferPriority {
        match self.penalty {
            PenaltyState::Trusted => OfferPriority::Regular,
            PenaltyState::Trial(None) => OfferPriority::Trial,
            PenaltyState::Penalized(_) | PenaltyState::Trial(Some(_)) => OfferPriority::Penalized,
        }
    }

    /// Returns how long the framework may hold a trial offer.
    fn response_timeout(&self, timeout: Duration) -> Duration {
        timeout * (1 << self.strikes.saturating_sub(1).min(STRIKES_MAX - 1))
    }
}

/// Sets the priority of the framework's roles in the allocator.
pub(crate) fn update_priority(allocation: &mut Allocation, slot: FrameworkSlot) {
    let priority = allocation.framework_allocations[slot].hoarding.priority();
    for framework_role in allocation.base.frameworks[slot].framework_roles.values() {
        allocation.allocator.set_priority(*framework_role, priority);
    }
}

/// Records a new offer, and returns how long the framework may hold it under contention. `is_trial` is true if this is
/// the one offer of the framework's trial.
pub(crate) fn on_created(
    allocation: &mut Allocation,
    step: &Step<'_>,
    slot: FrameworkSlot,
    number: OfferNumber,
    is_trial: bool,
) -> Option<Duration> {
    let timeout = step.config.contended_offer_timeout?;
    let hoarding = &mut allocation.framework_allocations[slot].hoarding;
    if !is_trial || hoarding.penalty != PenaltyState::Trial(None) {
        return Some(timeout);
    }
    hoarding.penalty = PenaltyState::Trial(Some(number));
    let response_timeout = hoarding.response_timeout(timeout);
    update_priority(allocation, slot);
    Some(response_timeout)
}

/// Handles an accepted or declined offer.
pub(crate) fn on_answered(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber, offer: &Offer) {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return;
    };
    if allocation.framework_allocations[offer.framework].hoarding.penalty != PenaltyState::Trial(Some(number)) {
        return;
    }
    if step.now > offer.created_at.plus(timeout) && offers::is_held_for(allocation, step, offer, timeout) {
        return penalize_trial(allocation, step, offer, timeout);
    }
    let hoarding = &mut allocation.framework_allocations[offer.framework].hoarding;
    hoarding.penalty = PenaltyState::Trusted;
    hoarding.trusted_since = step.now;
    allocation.hoarding.next_trial = step.now;
    update_priority(allocation, offer.framework);
}

/// Handles an offer that ended unanswered.
pub(crate) fn on_unanswered(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber, offer: &Offer) {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return;
    };
    if allocation.framework_allocations[offer.framework].hoarding.penalty == PenaltyState::Trial(Some(number)) {
        penalize_trial(allocation, step, offer, timeout);
    }
}

/// Handles an offer that reached its deadline. If another framework waits for it, this counts as a strike.
pub(crate) fn on_expired(allocation: &mut Allocation, step: &Step<'_>, number: OfferNumber) {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return;
    };
    let offer = &allocation.offers[&number];
    let (slot, agent) = (offer.framework, offer.agent);
    let framework_roles: Vec<FrameworkRoleSlot> =
        allocation.frameworks[slot].framework_roles.values().copied().collect();
    let hoarded = [(offer.framework_role, &offer.resources)];
    if allocation.allocator.is_contended(agent, &hoarded, &framework_roles) {
        record_strike(allocation, step, slot, number, timeout);
    }
}

/// Penalizes a framework for a failed trial.
fn penalize_trial(allocation: &mut Allocation, step: &mut Step<'_>, offer: &Offer, timeout: Duration) {
    let hoarded = Duration::from_millis(step.now.0.saturating_sub(offer.created_at.0));
    let hoarded = hoarded.min(
        allocation.framework_allocations[offer.framework]
            .hoarding
            .response_timeout(timeout),
    );
    penalize(allocation, offer.framework, step.now.plus(hoarded * PENALTY_FACTOR));
}

/// Records a strike for an offer that is rescinded early.
fn record_strike(
    allocation: &mut Allocation,
    step: &Step<'_>,
    slot: FrameworkSlot,
    number: OfferNumber,
    timeout: Duration,
) {
    let hoarding = &mut allocation.framework_allocations[slot].hoarding;
    match hoarding.penalty {
        PenaltyState::Trusted if step.now >= hoarding.trusted_since.plus(STRIKE_RESET_AFTER) => hoarding.strikes = 0,
        PenaltyState::Trusted => {}
        PenaltyState::Trial(Some(trial_offer)) if trial_offer == number => {}
        // The offer was uncontended when it was made, so it does not count.
        PenaltyState::Penalized(_) | PenaltyState::Trial(_) => return,
    }
    hoarding.strikes = (hoarding.strikes + 1).min(STRIKES_MAX);
    let until = step.now.plus(hoarding.response_timeout(timeout) * PENALTY_FACTOR);
    penalize(allocation, slot, until);
}

fn penalize(allocation: &mut Allocation, slot: FrameworkSlot, until: Timestamp) {
    allocation.framework_allocations[slot].hoarding.penalty = PenaltyState::Penalized(until);
    allocation.timers.set(Timer::HoardingPenalty(slot), until);
    update_priority(allocation, slot);
}

/// Ends a framework's penalty and starts its trial.
pub(crate) fn start_trial(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return;
    };
    if allocation.frameworks.get(slot).is_none() {
        return;
    }
    let hoarding = &mut allocation.framework_allocations[slot].hoarding;
    let next_trial = allocation.hoarding.next_trial;
    if step.now < next_trial {
        hoarding.penalty = PenaltyState::Penalized(next_trial);
        return allocation.timers.set(Timer::HoardingPenalty(slot), next_trial);
    }
    hoarding.penalty = PenaltyState::Trial(None);
    let trial_cost = hoarding.response_timeout(timeout) * PENALTY_FACTOR;
    let agents = u32::try_from(allocation.agents.iter().count()).unwrap_or(u32::MAX);
    allocation.hoarding.next_trial = step.now.plus(trial_cost / agents.max(1));
    update_priority(allocation, slot);
}

/// Returns the time of the next check: the first offer deadline, or the next timeout of an offer that may be contended.
pub(crate) fn next_check(allocation: &Allocation, step: &Step<'_>) -> Option<Timestamp> {
    let (first, offer) = allocation.offers.first_key_value()?;
    let deadline = offer
        .deadline
        .into_iter()
        .chain(optimistic::next_scan(allocation))
        .min();
    let hoarding = &allocation.hoarding;
    let timeout = step.config.contended_offer_timeout;
    let Some(timeout) = timeout.filter(|_| is_contended(allocation)) else {
        return deadline;
    };
    // Once that time has passed, only the offer clock has yet to catch up. Each of its probes causes a step, so no
    // timer is needed.
    let oldest_unaged = oldest_unaged(allocation).map(|(_, offer)| offer.created_at.plus(timeout));
    let oldest_unaged = oldest_unaged.filter(|time| *time > step.now);
    let demand_changed = (hoarding.demand_changed && *first <= hoarding.newest_aged).then_some(hoarding.next_scan);
    let deadlines = [deadline, oldest_unaged, demand_changed, hoarding.next_trial_end];
    deadlines.into_iter().flatten().min()
}

/// Returns true if a framework may be waiting for another's offer. The holder need not be active: it may have
/// suppressed offers, or be reading too slowly.
fn is_contended(allocation: &Allocation) -> bool {
    match allocation.allocator.only_active_framework_role() {
        Some(framework_role) => {
            allocation.framework_allocations[allocation.framework_roles[framework_role].framework]
                .offers
                .len()
                < allocation.offers.len()
        }
        None => allocation.allocator.active_framework_roles() > 1,
    }
}

/// Returns the oldest offer that has not reached the contended offer timeout.
fn oldest_unaged(allocation: &Allocation) -> Option<(&OfferNumber, &Offer)> {
    let after = (Bound::Excluded(allocation.hoarding.newest_aged), Bound::Unbounded);
    allocation.offers.range(after).next()
}

#[derive(Debug, Default)]
pub(super) struct HoardedOffers {
    by_agent: BTreeMap<AgentSlot, Vec<OfferNumber>>,
    /// The framework roles of the holders, which do not count as waiting.
    holders: Vec<FrameworkRoleSlot>,
}

/// Finds the hoarded offers, if they or the demand may have changed.
pub(super) fn find_hoarded(allocation: &mut Allocation, step: &Step<'_>, demand_changed: bool) -> HoardedOffers {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return HoardedOffers::default();
    };
    allocation.hoarding.demand_changed |= demand_changed;
    if !is_contended(allocation) {
        return HoardedOffers::default();
    }
    let mut newly_aged = BTreeSet::new();
    while let Some((number, offer)) = oldest_unaged(allocation)
        && offers::is_held_for(allocation, step, offer, timeout)
    {
        newly_aged.insert(offer.agent);
        allocation.hoarding.newest_aged = *number;
    }
    let hoarding = &mut allocation.hoarding;
    let first = allocation.offers.first_key_value().map(|(number, _)| *number);
    if first.is_none_or(|first| first > hoarding.newest_aged) {
        hoarding.demand_changed = false;
        hoarding.next_trial_end = None;
        return HoardedOffers::default();
    }
    let trial_ended = hoarding.next_trial_end.is_some_and(|time| time <= step.now);
    if trial_ended || (hoarding.demand_changed && step.now >= hoarding.next_scan) {
        hoarding.demand_changed = false;
        hoarding.next_scan = step.now.plus(timeout / 4);
        hoarding.next_trial_end = None;
        let aged = allocation.offers.range(..=hoarding.newest_aged);
        let agents = aged.map(|(_, offer)| offer.agent).collect();
        return collect_hoarded(allocation, step, &agents);
    }
    // Older offers were uncontended at the last scan, and stay so until demand changes.
    collect_hoarded(allocation, step, &newly_aged)
}

/// Collects the hoarded offers on these agents.
fn collect_hoarded(allocation: &mut Allocation, step: &Step<'_>, agents: &BTreeSet<AgentSlot>) -> HoardedOffers {
    if agents.is_empty() {
        return HoardedOffers::default();
    }
    let aged = ..=allocation.hoarding.newest_aged;
    let mut by_agent: BTreeMap<AgentSlot, Vec<OfferNumber>> = BTreeMap::new();
    let mut next_trial_end = allocation.hoarding.next_trial_end;
    for agent in agents {
        for number in allocation.agent_usage[*agent].offers.range(aged) {
            let offer = &allocation.offers[number];
            if is_hoarded(allocation, step, offer) {
                by_agent.entry(*agent).or_default().push(*number);
            } else if let Some(until) = offer.rescindable_after.filter(|_| offer.backfill.is_none()) {
                let until = match until > step.now {
                    true => until,
                    false => offer_clock::next_reading(step.config, step.now),
                };
                next_trial_end = Some(next_trial_end.map_or(until, |first| first.min(until)));
            }
        }
    }
    allocation.hoarding.next_trial_end = next_trial_end;
    let holders = allocation.frameworks.iter().filter(|(slot, _)| {
        let mut numbers = allocation.framework_allocations[*slot].offers.range(aged);
        numbers.any(|number| is_hoarded(allocation, step, &allocation.offers[number]))
    });
    let holders = holders.flat_map(|(_, framework)| framework.framework_roles.values().copied());
    HoardedOffers {
        by_agent,
        holders: holders.collect(),
    }
}

/// Returns true if an aged offer is hoarded. A trial offer may be held longer, and a backfill offer is preempted by its
/// gang.
fn is_hoarded(allocation: &Allocation, step: &Step<'_>, offer: &Offer) -> bool {
    let is_over = |until: Timestamp| offers::is_held_for(allocation, step, offer, until.since(offer.created_at));
    offer.backfill.is_none() && offer.rescindable_after.is_none_or(is_over)
}

/// Rescinds the hoarded offers of the next contended agent. Returns false if there is none.
pub(super) fn rescind_next(allocation: &mut Allocation, step: &mut Step<'_>, hoarded: &mut HoardedOffers) -> bool {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return false;
    };
    while let Some((agent, mut numbers)) = hoarded.by_agent.pop_first() {
        // A gang may have had some of them rescinded already.
        numbers.retain(|number| allocation.offers.contains_key(number));
        let viewers = numbers
            .iter()
            .flat_map(|number| optimistic::copy_holders(allocation, *number));
        let except: Vec<FrameworkRoleSlot> = hoarded.holders.iter().copied().chain(viewers).collect();
        let offers: Vec<(FrameworkRoleSlot, &Resources)> = numbers
            .iter()
            .map(|number| &allocation.offers[number])
            .map(|offer| (offer.framework_role, &offer.resources))
            .collect();
        if !allocation.allocator.is_contended(agent, &offers, &except) {
            continue;
        }
        for number in numbers {
            let slot = allocation.offers[&number].framework;
            record_strike(allocation, step, slot, number, timeout);
            offers::rescind(allocation, step, number);
        }
        return true;
    }
    false
}

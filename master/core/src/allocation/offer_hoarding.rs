//! Offer hoarding: rescinds contended offers that are held too long, and penalizes the frameworks that hold them.
//!
//! A responsive scheduler answers within milliseconds. After `contended_offer_timeout`, an offer is rescinded as soon
//! as another framework waits for it. A framework *waits* if it would be granted the offer's resources, is not
//! penalized, and hoards no offer itself. An uncontended offer lasts until its deadline. Weights, guarantees and shares
//! do not protect an unanswered offer. Quota that keeps the resources from other frameworks does, because those do not
//! wait.
//!
//! A framework whose offer is rescinded this way is penalized: it is served last, and gets only what no other framework
//! wants.
//!
//! ```text
//! Trusted --rescinded early--> Last --30 x the time it held---> Trial --answers in time--> Trusted
//!                                ^------- rescinded, or answered late --+
//! ```
//!
//! On trial, the framework is offered one contended agent at regular priority. Each failed trial doubles the time
//! allowed for the next, up to 32 times the timeout, and the penalty is 30 times that allowance. So a hoarder costs the
//! others less than 1/30 of *one agent*, while a slow scheduler still gets offers. Trials are also rate-limited, so
//! that together they cost less than 1/30 of the cluster.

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
/// The cap on strikes, which limits how often a trial's allowance doubles.
const STRIKES_MAX: u32 = 6;
/// A framework's strikes are reset once it has been trusted for this long.
const STRIKE_RESET_AFTER: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct Hoarding {
    /// All offers up to this number are older than the contended offer timeout.
    aged: OfferNumber,
    /// Demand may have grown since the last scan.
    demand_changed: bool,
    /// The earliest time of the next scan for changed demand.
    next: Timestamp,
    /// The earliest end of a trial whose offer is older than the timeout.
    trial_ends: Option<Timestamp>,
    /// The earliest start of the next trial.
    next_trial: Timestamp,
}

/// A framework's hoarding record.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trust {
    level: TrustLevel,
    /// The number of consecutive early rescinds.
    strikes: u32,
    /// The time at which the framework last became trusted.
    restored: Timestamp,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum TrustLevel {
    #[default]
    Trusted,
    /// Served last until this time.
    Last(Timestamp),
    /// Offered one agent at regular priority. Holds the offer once it is made.
    Trial(Option<OfferNumber>),
}

impl Trust {
    /// Returns the end of the framework's penalty, if it has one.
    pub(crate) fn last_until(&self) -> Option<Timestamp> {
        match self.level {
            TrustLevel::Last(until) => Some(until),
            TrustLevel::Trusted | TrustLevel::Trial(_) => None,
        }
    }

    fn priority(&self) -> OfferPriority {
        match self.level {
            TrustLevel::Trusted => OfferPriority::Regular,
            TrustLevel::Trial(None) => OfferPriority::Once,
            TrustLevel::Last(_) | TrustLevel::Trial(Some(_)) => OfferPriority::Last,
        }
    }

    /// Returns how long the framework may hold a trial offer.
    fn allowance(&self, timeout: Duration) -> Duration {
        timeout * (1 << self.strikes.saturating_sub(1).min(STRIKES_MAX - 1))
    }
}

/// Sets the priority of the framework's roles in the allocator.
pub(crate) fn apply(allocation: &mut Allocation, slot: FrameworkSlot) {
    let priority = allocation.framework_allocations[slot].trust.priority();
    for framework_role in allocation.base.frameworks[slot].framework_roles.values() {
        allocation.allocator.set_priority(*framework_role, priority);
    }
}

/// Records a new offer, and returns how long it may be held under contention. `in_turn` is true if the offer used up a
/// trial.
pub(crate) fn made(
    allocation: &mut Allocation,
    step: &Step<'_>,
    slot: FrameworkSlot,
    number: OfferNumber,
    in_turn: bool,
) -> Option<Duration> {
    let timeout = step.config.contended_offer_timeout?;
    let trust = &mut allocation.framework_allocations[slot].trust;
    if !in_turn || trust.level != TrustLevel::Trial(None) {
        return Some(timeout);
    }
    trust.level = TrustLevel::Trial(Some(number));
    let allowance = trust.allowance(timeout);
    apply(allocation, slot);
    Some(allowance)
}

/// Handles an accepted or declined offer.
pub(crate) fn answered(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber, offer: &Offer) {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return;
    };
    if allocation.framework_allocations[offer.framework].trust.level != TrustLevel::Trial(Some(number)) {
        return;
    }
    if step.now > offer.made.plus(timeout) && offers::is_held_for(allocation, step, offer, timeout) {
        return penalize_trial(allocation, step, offer, timeout);
    }
    let trust = &mut allocation.framework_allocations[offer.framework].trust;
    trust.level = TrustLevel::Trusted;
    trust.restored = step.now;
    allocation.hoarding.next_trial = step.now;
    apply(allocation, offer.framework);
}

/// Handles an offer that ended unanswered.
pub(crate) fn unanswered(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber, offer: &Offer) {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return;
    };
    if allocation.framework_allocations[offer.framework].trust.level == TrustLevel::Trial(Some(number)) {
        penalize_trial(allocation, step, offer, timeout);
    }
}

/// Handles an offer that reached its deadline. If another framework waits for it, this counts as a strike.
pub(crate) fn expired(allocation: &mut Allocation, step: &Step<'_>, number: OfferNumber) {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return;
    };
    let offer = &allocation.offers[&number];
    let (slot, agent) = (offer.framework, offer.agent);
    let framework_roles: Vec<FrameworkRoleSlot> =
        allocation.frameworks[slot].framework_roles.values().copied().collect();
    let held = [(offer.framework_role, &offer.resources)];
    if allocation.allocator.is_contended(agent, &held, &framework_roles) {
        strike(allocation, step, slot, number, timeout);
    }
}

/// Penalizes a framework for a failed trial.
fn penalize_trial(allocation: &mut Allocation, step: &mut Step<'_>, offer: &Offer, timeout: Duration) {
    let held = Duration::from_millis(step.now.0.saturating_sub(offer.made.0));
    let held = held.min(
        allocation.framework_allocations[offer.framework]
            .trust
            .allowance(timeout),
    );
    penalize(allocation, offer.framework, step.now.plus(held * PENALTY_FACTOR));
}

/// Records a strike for an offer that is rescinded early.
fn strike(allocation: &mut Allocation, step: &Step<'_>, slot: FrameworkSlot, number: OfferNumber, timeout: Duration) {
    let trust = &mut allocation.framework_allocations[slot].trust;
    match trust.level {
        TrustLevel::Trusted if step.now >= trust.restored.plus(STRIKE_RESET_AFTER) => trust.strikes = 0,
        TrustLevel::Trusted => {}
        TrustLevel::Trial(Some(own)) if own == number => {}
        // The offer was uncontended when it was made, so it does not count.
        TrustLevel::Last(_) | TrustLevel::Trial(_) => return,
    }
    trust.strikes = (trust.strikes + 1).min(STRIKES_MAX);
    let until = step.now.plus(trust.allowance(timeout) * PENALTY_FACTOR);
    penalize(allocation, slot, until);
}

fn penalize(allocation: &mut Allocation, slot: FrameworkSlot, until: Timestamp) {
    allocation.framework_allocations[slot].trust.level = TrustLevel::Last(until);
    allocation.timers.set(Timer::Trust(slot), until);
    apply(allocation, slot);
}

/// Ends a framework's penalty and starts its trial.
pub(crate) fn start_trial(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return;
    };
    if allocation.frameworks.get(slot).is_none() {
        return;
    }
    let trust = &mut allocation.framework_allocations[slot].trust;
    let next_trial = allocation.hoarding.next_trial;
    if step.now < next_trial {
        trust.level = TrustLevel::Last(next_trial);
        return allocation.timers.set(Timer::Trust(slot), next_trial);
    }
    trust.level = TrustLevel::Trial(None);
    let price = trust.allowance(timeout) * PENALTY_FACTOR;
    let agents = u32::try_from(allocation.agents.iter().count()).unwrap_or(u32::MAX);
    allocation.hoarding.next_trial = step.now.plus(price / agents.max(1));
    apply(allocation, slot);
}

/// Returns the time of the next check: the first offer deadline, or the next timeout of an offer that may be contended.
pub(crate) fn due(allocation: &Allocation, step: &Step<'_>) -> Option<Timestamp> {
    let (first, offer) = allocation.offers.first_key_value()?;
    let deadline = offer.deadline.into_iter().chain(optimistic::due(allocation)).min();
    let hoarding = &allocation.hoarding;
    let timeout = step.config.contended_offer_timeout;
    let Some(timeout) = timeout.filter(|_| is_contended(allocation)) else {
        return deadline;
    };
    // Past that time the offer waits for probes, and every probe causes a step.
    let oldest_unaged = oldest_unaged(allocation).map(|(_, offer)| offer.made.plus(timeout));
    let oldest_unaged = oldest_unaged.filter(|at| *at > step.now);
    let demand_changed = (hoarding.demand_changed && *first <= hoarding.aged).then_some(hoarding.next);
    let all = [deadline, oldest_unaged, demand_changed, hoarding.trial_ends];
    all.into_iter().flatten().min()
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
    let after = (Bound::Excluded(allocation.hoarding.aged), Bound::Unbounded);
    allocation.offers.range(after).next()
}

#[derive(Debug, Default)]
pub(super) struct HoardedOffers {
    by_agent: BTreeMap<AgentSlot, Vec<OfferNumber>>,
    /// The framework roles of the holders, which do not count as waiting.
    holders: Vec<FrameworkRoleSlot>,
}

/// Finds the hoarded offers, if they or the demand may have changed.
pub(super) fn find(allocation: &mut Allocation, step: &Step<'_>, demand_changed: bool) -> HoardedOffers {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return HoardedOffers::default();
    };
    allocation.hoarding.demand_changed |= demand_changed;
    if !is_contended(allocation) {
        return HoardedOffers::default();
    }
    let mut aged = false;
    while let Some((number, offer)) = oldest_unaged(allocation)
        && offers::is_held_for(allocation, step, offer, timeout)
    {
        allocation.hoarding.aged = *number;
        aged = true;
    }
    let hoarding = &mut allocation.hoarding;
    let first = allocation.offers.first_key_value().map(|(number, _)| *number);
    if first.is_none_or(|first| first > hoarding.aged) {
        hoarding.demand_changed = false;
        hoarding.trial_ends = None;
        return HoardedOffers::default();
    }
    let trial_ended = hoarding.trial_ends.is_some_and(|at| at <= step.now);
    if !aged && !trial_ended && (!hoarding.demand_changed || step.now < hoarding.next) {
        return HoardedOffers::default();
    }
    hoarding.demand_changed = false;
    hoarding.next = step.now.plus(timeout / 4);
    list(allocation, step)
}

fn list(allocation: &mut Allocation, step: &Step<'_>) -> HoardedOffers {
    let mut by_agent: BTreeMap<AgentSlot, Vec<OfferNumber>> = BTreeMap::new();
    let mut holders: BTreeSet<FrameworkSlot> = BTreeSet::new();
    let mut trial_ends: Option<Timestamp> = None;
    for (number, offer) in allocation.offers.range(..=allocation.hoarding.aged) {
        match offer.patient_until {
            // Backfill offers are preempted by their gang.
            _ if offer.backfill.is_some() => {}
            Some(until) if !offers::is_held_for(allocation, step, offer, until.since(offer.made)) => {
                let until = match until > step.now {
                    true => until,
                    false => offer_clock::next_reading(step.config, step.now),
                };
                trial_ends = Some(trial_ends.map_or(until, |first| first.min(until)));
            }
            _ => {
                by_agent.entry(offer.agent).or_default().push(*number);
                holders.insert(offer.framework);
            }
        }
    }
    allocation.hoarding.trial_ends = trial_ends;
    let framework_roles = |slot: &FrameworkSlot| allocation.frameworks[*slot].framework_roles.values().copied();
    let holders = holders.iter().flat_map(framework_roles).collect();
    HoardedOffers { by_agent, holders }
}

/// Rescinds the hoarded offers of the next contended agent. Returns false if there is none.
pub(super) fn rescind_next(allocation: &mut Allocation, step: &mut Step<'_>, held: &mut HoardedOffers) -> bool {
    let Some(timeout) = step.config.contended_offer_timeout else {
        return false;
    };
    while let Some((agent, mut numbers)) = held.by_agent.pop_first() {
        // A gang may have had some of them rescinded already.
        numbers.retain(|number| allocation.offers.contains_key(number));
        let viewers = numbers
            .iter()
            .flat_map(|number| optimistic::viewers(allocation, *number));
        let except: Vec<FrameworkRoleSlot> = held.holders.iter().copied().chain(viewers).collect();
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
            strike(allocation, step, slot, number, timeout);
            offers::rescind(allocation, step, number);
        }
        return true;
    }
    false
}

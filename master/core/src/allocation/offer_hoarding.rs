//! Offers that are held too long, and what who holds them is trusted with.
//!
//! An offer is held *patiently* for a short time, `offer_patience`: who answers does so in milliseconds. After that it is
//! rescinded as soon as a framework waits for it that does answer: one that would be given what is in the offer if it were
//! free, that is served in its turn, and that holds no such offer itself. Where nobody waits nothing is rescinded before
//! its deadline. What a framework has of weights, guarantees or shares does not protect an offer that it does not answer;
//! what quota keeps from the others does, because then they do not wait.
//!
//! Who let an offer be rescinded in this way comes last from then on: it is offered what no other wants.
//!
//! ```text
//! Trusted --rescinded early--> Last --30 times what it held--> Trial --answers in time--> Trusted
//!                                ^------- rescinded, or answered late --+
//! ```
//!
//! On trial it is offered one agent in its turn. Each time it fails there it is given twice the time for the next trial,
//! up to 32 times the patience, and pays thirty times as much: so it costs others less than one part in thirty of *one
//! agent*, and still a framework that needs long to decide gets its turns. All trials together cost less than one part in
//! thirty of the cluster: they begin only so often.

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

/// A framework comes last for so many times as long as it held what others waited for.
const PRICE: u32 = 30;
/// The time of a trial is doubled up to this many times.
const STRIKES_MAX: u32 = 6;
/// So long after it was last trusted again, what a framework did before is forgotten.
const FORGIVEN: Duration = Duration::from_secs(600);

/// What is known of offers that are held long.
#[derive(Debug)]
pub(crate) struct Hoarding {
    /// Offers up to this one have been held for the patience, or a trial's part of it.
    aged: OfferNumber,
    /// Somebody may wait for them since they were looked at.
    demand_changed: bool,
    /// They are not looked at again before this for that.
    next: Timestamp,
    /// The first trial that is held longer than the patience ends then.
    trial_ends: Option<Timestamp>,
    /// No trial begins before this.
    next_trial: Timestamp,
}

impl Default for Hoarding {
    fn default() -> Self {
        Hoarding {
            aged: OfferNumber(0),
            demand_changed: false,
            next: Timestamp::default(),
            trial_ends: None,
            next_trial: Timestamp::default(),
        }
    }
}

/// What a framework is trusted with, where others want the same.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trust {
    standing: Standing,
    /// How often in a row it let an offer be rescinded.
    strikes: u32,
    /// When it was trusted again.
    restored: Timestamp,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Standing {
    #[default]
    Trusted,
    /// It comes after all others, until then.
    Last(Timestamp),
    /// It is offered one agent in its turn; here the offer, once it is made.
    Trial(Option<OfferNumber>),
}

impl Trust {
    /// Until when the framework is offered only what no other wants.
    pub(crate) fn last_until(&self) -> Option<Timestamp> {
        match self.standing {
            Standing::Last(until) => Some(until),
            Standing::Trusted | Standing::Trial(_) => None,
        }
    }

    fn turn(&self) -> OfferPriority {
        match self.standing {
            Standing::Trusted => OfferPriority::Regular,
            Standing::Trial(None) => OfferPriority::Once,
            Standing::Last(_) | Standing::Trial(Some(_)) => OfferPriority::Last,
        }
    }

    /// For how long it may hold the offer of a trial.
    fn allowance(&self, patience: Duration) -> Duration {
        patience * (1 << self.strikes.saturating_sub(1).min(STRIKES_MAX - 1))
    }
}

/// Tells the allocator when the framework's claims are served.
pub(crate) fn apply(allocation: &mut Allocation, slot: FrameworkSlot) {
    let turn = allocation.framework_allocations[slot].trust.turn();
    for framework_role in allocation.base.frameworks[slot].framework_roles.values() {
        allocation.allocator.set_priority(*framework_role, turn);
    }
}

/// An offer is made, of what another would have taken where it is the framework's turn; returns how long it may be held.
pub(crate) fn made(
    allocation: &mut Allocation,
    step: &Step<'_>,
    slot: FrameworkSlot,
    number: OfferNumber,
    in_turn: bool,
) -> Option<Duration> {
    let patience = step.config.offer_patience?;
    let trust = &mut allocation.framework_allocations[slot].trust;
    if !in_turn || trust.standing != Standing::Trial(None) {
        return Some(patience);
    }
    trust.standing = Standing::Trial(Some(number));
    let allowance = trust.allowance(patience);
    apply(allocation, slot);
    Some(allowance)
}

/// The framework accepted or declined an offer.
pub(crate) fn answered(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber, offer: &Offer) {
    let Some(patience) = step.config.offer_patience else {
        return;
    };
    if allocation.framework_allocations[offer.framework].trust.standing != Standing::Trial(Some(number)) {
        return;
    }
    if step.now > offer.made.plus(patience) && offers::is_held_for(allocation, step, offer, patience) {
        return pay(allocation, step, offer, patience);
    }
    let trust = &mut allocation.framework_allocations[offer.framework].trust;
    trust.standing = Standing::Trusted;
    trust.restored = step.now;
    allocation.hoarding.next_trial = step.now;
    apply(allocation, offer.framework);
}

/// An offer ended without an answer of the framework.
pub(crate) fn unanswered(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber, offer: &Offer) {
    let Some(patience) = step.config.offer_patience else {
        return;
    };
    if allocation.framework_allocations[offer.framework].trust.standing == Standing::Trial(Some(number)) {
        pay(allocation, step, offer, patience);
    }
}

/// The deadline of an offer is over: that is early where the patience is longer, and somebody waits.
pub(crate) fn expired(allocation: &mut Allocation, step: &Step<'_>, number: OfferNumber) {
    let Some(patience) = step.config.offer_patience else {
        return;
    };
    let offer = &allocation.offers[&number];
    let (slot, agent) = (offer.framework, offer.agent);
    let framework_roles: Vec<FrameworkRoleSlot> =
        allocation.frameworks[slot].framework_roles.values().copied().collect();
    let held = [(offer.framework_role, &offer.resources)];
    if allocation.allocator.is_wanted(agent, &held, &framework_roles) {
        strike(allocation, step, slot, number, patience);
    }
}

/// The offer of a trial was held for longer than the patience.
fn pay(allocation: &mut Allocation, step: &mut Step<'_>, offer: &Offer, patience: Duration) {
    let held = Duration::from_millis(step.now.0.saturating_sub(offer.made.0));
    let held = held.min(
        allocation.framework_allocations[offer.framework]
            .trust
            .allowance(patience),
    );
    come_last(allocation, offer.framework, step.now.plus(held * PRICE));
}

/// An offer of the framework is rescinded early.
fn strike(allocation: &mut Allocation, step: &Step<'_>, slot: FrameworkSlot, number: OfferNumber, patience: Duration) {
    let trust = &mut allocation.framework_allocations[slot].trust;
    match trust.standing {
        Standing::Trusted if step.now >= trust.restored.plus(FORGIVEN) => trust.strikes = 0,
        Standing::Trusted => {}
        Standing::Trial(Some(own)) if own == number => {}
        // What it holds was offered to it because no other wanted it then.
        Standing::Last(_) | Standing::Trial(_) => return,
    }
    trust.strikes = (trust.strikes + 1).min(STRIKES_MAX);
    let until = step.now.plus(trust.allowance(patience) * PRICE);
    come_last(allocation, slot, until);
}

fn come_last(allocation: &mut Allocation, slot: FrameworkSlot, until: Timestamp) {
    allocation.framework_allocations[slot].trust.standing = Standing::Last(until);
    allocation.timers.set(Timer::Trust(slot), until);
    apply(allocation, slot);
}

/// A framework has come last for long enough.
pub(crate) fn try_again(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    let Some(patience) = step.config.offer_patience else {
        return;
    };
    if allocation.frameworks.get(slot).is_none() {
        return;
    }
    let trust = &mut allocation.framework_allocations[slot].trust;
    let next_trial = allocation.hoarding.next_trial;
    if step.now < next_trial {
        trust.standing = Standing::Last(next_trial);
        return allocation.timers.set(Timer::Trust(slot), next_trial);
    }
    trust.standing = Standing::Trial(None);
    let price = trust.allowance(patience) * PRICE;
    let agents = u32::try_from(allocation.agents.iter().count()).unwrap_or(u32::MAX);
    allocation.hoarding.next_trial = step.now.plus(price / agents.max(1));
    apply(allocation, slot);
}

/// When offers are to be looked at next: the first deadline, or the end of a patience that somebody may wait for.
pub(crate) fn due(allocation: &Allocation, step: &Step<'_>) -> Option<Timestamp> {
    let (first, offer) = allocation.offers.first_key_value()?;
    let deadline = offer.deadline.into_iter().chain(optimistic::due(allocation)).min();
    let hoarding = &allocation.hoarding;
    let patience = step.config.offer_patience;
    let Some(patience) = patience.filter(|_| is_contended(allocation)) else {
        return deadline;
    };
    // After that time the offer waits for probes, and each of those is a step.
    let young = young(allocation).map(|(_, offer)| offer.made.plus(patience));
    let young = young.filter(|at| *at > step.now);
    let demand_changed = (hoarding.demand_changed && *first <= hoarding.aged).then_some(hoarding.next);
    let all = [deadline, young, demand_changed, hoarding.trial_ends];
    all.into_iter().flatten().min()
}

/// Returns whether a framework may be waiting for another's offer. The holder need not want offers itself: it may have suppressed
/// them, or be reading too slowly.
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

/// The first offer that has not been held for the patience.
fn young(allocation: &Allocation) -> Option<(&OfferNumber, &Offer)> {
    let after = (Bound::Excluded(allocation.hoarding.aged), Bound::Unbounded);
    allocation.offers.range(after).next()
}

/// Offers that are held too long.
#[derive(Debug, Default)]
pub(super) struct Held {
    by_agent: BTreeMap<AgentSlot, Vec<OfferNumber>>,
    /// The claims of those who hold them: they wait for nothing.
    holders: Vec<FrameworkRoleSlot>,
}

/// Finds the offers that are held too long, where that may have changed.
pub(super) fn find(allocation: &mut Allocation, step: &Step<'_>, demand_changed: bool) -> Held {
    let Some(patience) = step.config.offer_patience else {
        return Held::default();
    };
    allocation.hoarding.demand_changed |= demand_changed;
    if !is_contended(allocation) {
        return Held::default();
    }
    let mut aged = false;
    while let Some((number, offer)) = young(allocation)
        && offers::is_held_for(allocation, step, offer, patience)
    {
        allocation.hoarding.aged = *number;
        aged = true;
    }
    let hoarding = &mut allocation.hoarding;
    let first = allocation.offers.first_key_value().map(|(number, _)| *number);
    if first.is_none_or(|first| first > hoarding.aged) {
        hoarding.demand_changed = false;
        hoarding.trial_ends = None;
        return Held::default();
    }
    let trial_ended = hoarding.trial_ends.is_some_and(|at| at <= step.now);
    if !aged && !trial_ended && (!hoarding.demand_changed || step.now < hoarding.next) {
        return Held::default();
    }
    hoarding.demand_changed = false;
    hoarding.next = step.now.plus(patience / 4);
    list(allocation, step)
}

fn list(allocation: &mut Allocation, step: &Step<'_>) -> Held {
    let mut by_agent: BTreeMap<AgentSlot, Vec<OfferNumber>> = BTreeMap::new();
    let mut holders: BTreeSet<FrameworkSlot> = BTreeSet::new();
    let mut trial_ends: Option<Timestamp> = None;
    for (number, offer) in allocation.offers.range(..=allocation.hoarding.aged) {
        match offer.patient_until {
            // What is lent is called back by whose it is.
            _ if offer.loan.is_some() => {}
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
    Held { by_agent, holders }
}

/// Takes the offers back on the next agent where somebody waits for what is in them; says whether there was one.
pub(super) fn take_back(allocation: &mut Allocation, step: &mut Step<'_>, held: &mut Held) -> bool {
    let Some(patience) = step.config.offer_patience else {
        return false;
    };
    while let Some((agent, mut numbers)) = held.by_agent.pop_first() {
        // A gang may have had some of them taken back.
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
        if !allocation.allocator.is_wanted(agent, &offers, &except) {
            continue;
        }
        for number in numbers {
            let slot = allocation.offers[&number].framework;
            strike(allocation, step, slot, number, patience);
            offers::rescind(allocation, step, number);
        }
        return true;
    }
    false
}

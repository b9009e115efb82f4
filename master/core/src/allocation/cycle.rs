//! What the market does at the end of each step: everything that is free goes to whom it is due, and what others wait for is
//! taken back.
//!
//! No policy offers what it took back: each says whether something is free now, and it is offered here.

use crate::allocation::allocator::Decision;
use crate::allocation::offers::{self, Made};
use crate::allocation::{Allocation, evacuation, gangs, offer_hoarding, optimistic, quota, revocable};
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

/// More offers than these come in several events: a message has a limit at the reader.
const OFFERS_IN_EVENT_MAX: usize = 512;

/// Gangs come first, then everybody in the order of the policy; then what is held in vain, or lent, goes to those who wait for it.
pub(crate) fn review(allocation: &mut Allocation, step: &mut Step<'_>) {
    evacuation::review(allocation, step);
    quota::review(allocation, step);
    revocable::prepare(allocation, step);
    gangs::review(allocation, step);
    let mut made = Made::new();
    offer(allocation, step, &mut made);
    let stirred = allocation.allocator.take_demand_changed();
    let mut held = offer_hoarding::find(allocation, step, stirred);
    while offer_hoarding::take_back(allocation, step, &mut held) {
        gangs::review(allocation, step);
        offer(allocation, step, &mut made);
    }
    optimistic::review(allocation, step, stirred, &mut made);
    if let Some(look) = revocable::begin(allocation, step, stirred) {
        if revocable::free(allocation, step, &look) {
            offer(allocation, step, &mut made);
        }
        if revocable::take_back(allocation, step, &look) {
            offer(allocation, step, &mut made);
        }
        if revocable::lend(allocation, step, &look, &mut made) {
            // What others are cut to may be other numbers and strings now, which they did not refuse.
            offer(allocation, step, &mut made);
        }
        revocable::end(allocation, step);
    }
    tell(allocation, step, made);
}

/// Makes offers of what the allocator decides.
fn offer(allocation: &mut Allocation, step: &mut Step<'_>, made: &mut Made) {
    let mut decisions = std::mem::take(&mut allocation.decisions);
    allocation.allocator.allocate(&mut decisions);
    for decision in decisions.drain(..) {
        let Decision {
            agent, framework_role, ..
        } = decision;
        let number = offers::make(
            allocation,
            step,
            framework_role,
            agent,
            decision.resources,
            decision.used_up,
        );
        let offer = &allocation.offers[&number];
        made.entry(offer.framework)
            .or_default()
            .push(offers::wire(allocation, number, offer));
        optimistic::share(allocation, step, number, made);
    }
    allocation.decisions = decisions;
}

fn tell(allocation: &Allocation, step: &mut Step<'_>, made: Made) {
    for (framework, mut offers) in made {
        while !offers.is_empty() {
            let rest = offers.split_off(offers.len().min(OFFERS_IN_EVENT_MAX));
            send::event(allocation, step, framework, scheduler_events::offers(offers));
            offers = rest;
        }
    }
}

/// Sets the timers for what has to be looked at again.
pub(crate) fn set_timers(allocation: &mut Allocation, step: &Step<'_>) {
    match allocation.allocator.next_expiry() {
        Some(at) if allocation.timers.at(Timer::Filters) != Some(at) => allocation.timers.set(Timer::Filters, at),
        Some(_) => {}
        None => allocation.timers.cancel(Timer::Filters),
    }
    if let Some(at) = offer_hoarding::due(allocation, step)
        && allocation.timers.at(Timer::Offers).is_none_or(|set| at < set)
    {
        allocation.timers.set(Timer::Offers, at);
    }
}

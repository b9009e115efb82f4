//! The allocation cycle, which runs at the end of every step: offer free resources, rescind hoarded offers and preempt.
//!
//! A policy never offers the resources that it frees. It returns true, and this module offers them.

use crate::allocation::allocator::Decision;
use crate::allocation::offers::{self, NewOffers};
use crate::allocation::{Allocation, evacuation, gangs, offer_hoarding, optimistic, quota, revocable};
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

/// Larger batches are split into several events, because schedulers limit the message size.
const OFFERS_IN_EVENT_MAX: usize = 512;

/// Serves gangs first, then all frameworks in policy order. Then reassigns hoarded and lent resources to the frameworks
/// that wait for them.
pub(crate) fn review(allocation: &mut Allocation, step: &mut Step<'_>) {
    evacuation::review(allocation, step);
    quota::review(allocation, step);
    revocable::prepare(allocation, step);
    gangs::review(allocation, step);
    let mut made = NewOffers::new();
    offer(allocation, step, &mut made);
    let demand_changed = allocation.allocator.take_demand_changed();
    let mut held = offer_hoarding::find(allocation, step, demand_changed);
    while offer_hoarding::rescind_next(allocation, step, &mut held) {
        gangs::review(allocation, step);
        offer(allocation, step, &mut made);
    }
    optimistic::review(allocation, step, demand_changed, &mut made);
    if let Some(scan) = revocable::begin(allocation, step, demand_changed) {
        if revocable::free(allocation, step, &scan) {
            offer(allocation, step, &mut made);
        }
        if revocable::preempt(allocation, step, &scan) {
            offer(allocation, step, &mut made);
        }
        if revocable::lend(allocation, step, &scan, &mut made) {
            // Quota may now cut other ports or set items for the other frameworks, which their filters do not cover.
            offer(allocation, step, &mut made);
        }
        revocable::end(allocation, step);
    }
    send_offers(allocation, step, made);
}

/// Turns the allocator's decisions into offers.
fn offer(allocation: &mut Allocation, step: &mut Step<'_>, made: &mut NewOffers) {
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
            decision.consumed_priority,
        );
        let offer = &allocation.offers[&number];
        made.entry(offer.framework)
            .or_default()
            .push(offers::wire(allocation, number, offer));
        optimistic::share(allocation, step, number, made);
    }
    allocation.decisions = decisions;
}

fn send_offers(allocation: &Allocation, step: &mut Step<'_>, made: NewOffers) {
    for (framework, mut offers) in made {
        while !offers.is_empty() {
            let rest = offers.split_off(offers.len().min(OFFERS_IN_EVENT_MAX));
            send::event(allocation, step, framework, scheduler_events::offers(offers));
            offers = rest;
        }
    }
}

/// Sets the timers for filter expiry and for offer deadlines.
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

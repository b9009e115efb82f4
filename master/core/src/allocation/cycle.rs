//! The allocation cycle, which runs after each input or batch of inputs to the master. It offers free resources,
//! rescinds offers that a framework holds for too long (*hoarded* offers), and preempts revocable resources.
//!
//! Rescinding and preempting do not create offers. Those functions return true if they released resources, and this
//! module then offers the resources again.

use crate::allocation::offers::{self, NewOffers};
use crate::allocation::{Allocation, admission, evacuation, offer_hoarding, optimistic, quota, revocable, waiting};
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

/// Larger batches are split into several events, because schedulers limit the message size.
const OFFERS_IN_EVENT_MAX: usize = 512;

/// Returns true if more inputs may be handled before the next cycle.
pub(crate) fn may_postpone(allocation: &Allocation) -> bool {
    // An optimistic offer is copied to several frameworks. A copy whose original has ended is *detached*: the cycle
    // must revalidate or rescind it before the next ACCEPT.
    !optimistic::has_detached_copies(allocation)
}

/// Serves the work that resources are held for first, then all frameworks in policy order. Then reassigns
/// hoarded and revocable resources to the frameworks that wait for them.
pub(crate) fn run(allocation: &mut Allocation, step: &mut Step<'_>) {
    admission::resume_frameworks(allocation, step);
    evacuation::update_inverse_offers(allocation, step);
    quota::relax_limits(allocation, step);
    revocable::prepare(allocation, step);
    let mut new_offers = NewOffers::new();
    waiting::schedule(allocation, step, &mut new_offers);
    make_offers(allocation, step, &mut new_offers);
    let demand_changed = allocation.allocator.take_demand_changed();
    let mut hoarded = offer_hoarding::find_hoarded(allocation, step, demand_changed);
    while offer_hoarding::rescind_next(allocation, step, &mut hoarded) {
        waiting::schedule(allocation, step, &mut new_offers);
        make_offers(allocation, step, &mut new_offers);
    }
    optimistic::update_copies(allocation, step, demand_changed, &mut new_offers);
    if let Some(scan) = revocable::begin_scan(allocation, step, demand_changed) {
        if revocable::release_unused(allocation, step, &scan) {
            make_offers(allocation, step, &mut new_offers);
        }
        if revocable::preempt(allocation, step, &scan) {
            make_offers(allocation, step, &mut new_offers);
        }
        if revocable::lend(allocation, step, &scan, &mut new_offers) {
            // Lending resources as revocable changes which ports and set items are free. An offer that is trimmed to a
            // quota limit may now pick different ones, which no existing offer filter covers. So allocate again.
            make_offers(allocation, step, &mut new_offers);
        }
        revocable::end_scan(allocation, step);
    }
    send_offers(allocation, step, new_offers);
}

/// Turns the allocator's decisions into offers.
fn make_offers(allocation: &mut Allocation, step: &mut Step<'_>, new_offers: &mut NewOffers) {
    let mut decisions = std::mem::take(&mut allocation.decisions);
    let sequences = admission::allocate(allocation, step, &mut decisions);
    for (decision, sequence) in decisions.drain(..).zip(sequences) {
        let (recipient, agent, is_trial) = (decision.framework_role, decision.agent, decision.is_trial);
        let number = offers::create(allocation, step, recipient, agent, decision.resources, is_trial);
        allocation
            .offers
            .entry(number)
            .and_modify(|offer| offer.sequence = sequence);
        offers::announce(allocation, number, &allocation.offers[&number], new_offers);
        optimistic::share(allocation, step, number, new_offers);
    }
    allocation.decisions = decisions;
}

fn send_offers(allocation: &Allocation, step: &mut Step<'_>, new_offers: NewOffers) {
    for (framework, offers) in new_offers {
        let mut offers = offers.into_iter();
        while offers.len() > OFFERS_IN_EVENT_MAX {
            let part = offers.by_ref().take(OFFERS_IN_EVENT_MAX).collect();
            send::event(allocation, step, framework, scheduler_events::offers(part));
        }
        send::event(allocation, step, framework, scheduler_events::offers(offers.collect()));
    }
}

/// Sets the timers for filter expiry, offer deadlines and admission control.
pub(crate) fn set_timers(allocation: &mut Allocation, step: &Step<'_>) {
    match allocation.allocator.next_expiry() {
        Some(deadline) if allocation.timers.at(Timer::Filters) != Some(deadline) => {
            allocation.timers.set(Timer::Filters, deadline)
        }
        Some(_) => {}
        None => allocation.timers.cancel(Timer::Filters),
    }
    if let Some(deadline) = offer_hoarding::next_check(allocation, step) {
        allocation.timers.set_if_earlier(Timer::Offers, deadline);
    }
    admission::set_timer(allocation, step);
}

//! The rescinding of unanswered offers that block a waiter.

use proffer_proto::resources::Resources;

use super::hold::Hold;
use crate::allocation::{Allocation, offer_clock, offers};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// Rescinds old offers whose resources would fit an unplaced member, on one agent for each member that is missing.
pub(super) fn rescind_blocking_offers(allocation: &mut Allocation, step: &mut Step<'_>) {
    let holds = allocation.waiting.holds.iter();
    let mut blocking = Vec::new();
    for hold in holds.filter(|hold| hold.is_entitled || hold.waiter.gang().is_some()) {
        let agents = allocation.agents.keys().into_iter();
        let aged = agents.map(|agent| (agent, aged_offers(allocation, step, agent)));
        let useful = aged.filter(|(agent, aged)| !aged.is_empty() && would_fit(allocation, step, hold, *agent, aged));
        let missing = hold.needed().saturating_sub(hold.placed_with_lent());
        blocking.extend(useful.take(missing).flat_map(|(_, aged)| aged));
    }
    for number in blocking {
        offers::rescind(allocation, step, number);
    }
}

/// Returns the agent's offers that are older than `AGE_MIN`. Backfill offers are preempted separately.
fn aged_offers(allocation: &Allocation, step: &Step<'_>, agent: AgentSlot) -> Vec<OfferNumber> {
    let offers = allocation.agent_usage[agent].offers.iter();
    let is_old = |number: &&OfferNumber| {
        let offer = &allocation.offers[number];
        offer.backfill.is_none() && offers::is_held_for(allocation, step, offer, offer_clock::AGE_MIN)
    };
    offers.filter(is_old).copied().collect()
}

/// Returns true if rescinding these offers would make room for one more member.
fn would_fit(allocation: &Allocation, step: &Step<'_>, hold: &Hold, agent: AgentSlot, offers: &[OfferNumber]) -> bool {
    let (waiter, site) = (&hold.waiter, hold.sites.get(&agent));
    let mut free: Resources = offers.iter().map(|number| &allocation.offers[number].resources).sum();
    free += allocation.allocator.free(agent).cloned().unwrap_or_default();
    free += site.and_then(|site| site.held(allocation)).cloned().unwrap_or_default();
    let mut available = free.available_to(&allocation.framework_roles[waiter.framework_role].role);
    let mut placed = 0;
    for class in waiter.classes.iter().filter(|class| class.may_run_on(agent)) {
        for _ in 0..class.count {
            let Some(resources) = class.shape.select_from(&available) else {
                break;
            };
            available = available.without(&resources);
            placed += 1;
        }
    }
    placed > site.map_or(0, |site| site.placed) && waiter.accepts(allocation, agent, step.now)
}

//! Takes offers back that nobody answers where a gang has no other place.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use super::{GangNumber, review};
use crate::ground::numbers::OfferNumber;
use crate::ground::slots::AgentSlot;
use crate::ground::step::Step;
use crate::market::{Market, offer_clock, offers};

/// Rescinds offers that would give a place to a member that has none.
pub(super) fn rescind(market: &mut Market, step: &mut Step<'_>) {
    let numbers: Vec<GangNumber> = market.gangs.waiting.keys().copied().collect();
    for number in numbers {
        let gang = &market.gangs.waiting[&number];
        let missing = gang.minimum.saturating_sub(gang.placed().0);
        if missing > 0 && !review::rests(market, number, step.now) {
            rescind_for(market, step, number, missing);
        }
    }
}

/// Does so for a gang that needs so many more places, on as many agents at most.
fn rescind_for(market: &mut Market, step: &mut Step<'_>, number: GangNumber, mut missing: usize) {
    for agent in market.agents.keys() {
        if missing == 0 {
            return;
        }
        let old = unanswered(market, step, agent);
        if !old.is_empty() && would_fit(market, number, agent, &old) {
            missing -= 1;
            for number in old {
                offers::rescind(market, step, number);
            }
        }
    }
}

/// The offers on an agent that were made a while ago; what is lent is called back in another way.
fn unanswered(market: &Market, step: &Step<'_>, agent: AgentSlot) -> Vec<OfferNumber> {
    let offers = market.in_use[agent].offers.iter();
    let is_old = |number: &&OfferNumber| {
        let offer = &market.offers[number];
        offer.loan.is_none() && offers::is_held_for(market, step, offer, offer_clock::AGE_MIN)
    };
    offers.filter(is_old).copied().collect()
}

/// Whether a member without a place would have one if these offers were free.
fn would_fit(market: &Market, number: GangNumber, agent: AgentSlot, offers: &[OfferNumber]) -> bool {
    let gang = &market.gangs.waiting[&number];
    if !market.allocator.is_open(gang.claim, agent) {
        return false;
    }
    let offered: Resources = offers.iter().map(|number| &market.offers[number].resources).sum();
    let free = market.allocator.free(agent).cloned().unwrap_or_default() + &offered + &gathered(market, number, agent);
    let open = free.available_to(&market.claims[gang.claim].role);
    let mut seen = BTreeSet::new();
    let mut without = gang.members.iter().filter(|member| member.place.is_none());
    without.any(|member| {
        member.shape.agent.is_none_or(|at| at == agent) && seen.insert(member.alike) && member.shape.of(&open).is_some()
    })
}

/// What a gang holds on an agent for members without a place.
fn gathered(market: &Market, number: GangNumber, agent: AgentSlot) -> Resources {
    let gang = &market.gangs.waiting[&number];
    let parked = gang.parked.get(&agent).and_then(|parked| market.parked.get(parked));
    let held = parked.map(|parked| parked.resources.clone()).unwrap_or_default();
    let places = gang.members.iter().filter_map(|member| member.place.as_ref());
    let placed: Resources = places
        .filter(|place| place.agent == agent && place.held)
        .map(|place| &place.resources)
        .sum();
    held.without(&placed)
}

//! Rescinds unanswered offers that block a *gang* (tasks that are launched together or not at all).

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use super::{GangNumber, schedule};
use crate::allocation::{Allocation, offer_clock, offers};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// Rescinds offers whose resources would fit an unplaced member.
pub(super) fn rescind_blocking_offers(allocation: &mut Allocation, step: &mut Step<'_>) {
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in numbers {
        let gang = &allocation.gangs.waiting[&number];
        let missing = gang.minimum.saturating_sub(gang.placed_count());
        if missing > 0 && !schedule::in_cooldown(allocation, number, step.now) {
            rescind_for(allocation, step, number, missing);
        }
    }
}

/// Rescinds the offers that block one gang, on at most `missing` agents: one agent for each member that the gang still
/// needs.
fn rescind_for(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber, mut missing: usize) {
    for agent in allocation.agents.keys() {
        if missing == 0 {
            return;
        }
        let aged = aged_offers(allocation, step, agent);
        if !aged.is_empty() && would_fit(allocation, number, agent, &aged) {
            missing -= 1;
            for number in aged {
                offers::rescind(allocation, step, number);
            }
        }
    }
}

/// Returns the agent's offers that are older than `AGE_MIN`. Backfill offers (resources that a gang lends to
/// short tasks) are preempted separately.
fn aged_offers(allocation: &Allocation, step: &Step<'_>, agent: AgentSlot) -> Vec<OfferNumber> {
    let offers = allocation.agent_usage[agent].offers.iter();
    let is_old = |number: &&OfferNumber| {
        let offer = &allocation.offers[number];
        offer.backfill.is_none() && offers::is_held_for(allocation, step, offer, offer_clock::AGE_MIN)
    };
    offers.filter(is_old).copied().collect()
}

/// Returns true if rescinding these offers would make room for an unplaced member.
fn would_fit(allocation: &Allocation, number: GangNumber, agent: AgentSlot, offers: &[OfferNumber]) -> bool {
    let gang = &allocation.gangs.waiting[&number];
    if !allocation.allocator.is_agent_eligible(gang.framework_role, agent) {
        return false;
    }
    let offered: Resources = offers.iter().map(|number| &allocation.offers[number].resources).sum();
    let free = allocation.allocator.free(agent).cloned().unwrap_or_default()
        + &offered
        + &accumulated(allocation, number, agent);
    let usable = free.available_to(&allocation.framework_roles[gang.framework_role].role);
    let mut seen = BTreeSet::new();
    let mut unplaced = gang.members.iter().filter(|member| member.placement.is_none());
    unplaced.any(|member| {
        member.shape.agent.is_none_or(|pinned| pinned == agent)
            && seen.insert(member.shape_class)
            && member.shape.select_from(&usable).is_some()
    })
}

/// Returns the resources that a gang has accumulated on an agent for unplaced members.
fn accumulated(allocation: &Allocation, number: GangNumber, agent: AgentSlot) -> Resources {
    let gang = &allocation.gangs.waiting[&number];
    let held = super::placement::held_on(allocation, number, agent).unwrap_or_default();
    let placements = gang.placements();
    let placed: Resources = placements
        .filter(|placement| placement.agent == agent && placement.held)
        .map(|placement| &placement.resources)
        .sum();
    held.without(&placed)
}

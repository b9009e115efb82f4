//! Revocable offers: offers of idle reservations, and of unused quota guarantees, to frameworks that accept preemption.

use super::backing::{normalize, select_backing};
use crate::allocation::Allocation;
use crate::allocation::offers::{self, NewOffers};
use crate::state::framework::Phase;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;

/// The number of agents that one full scan searches for idle resources, besides those that have changed.
const AGENTS_PER_SCAN: usize = 1000;

/// Offers the idle resources of the agents in `scan` as revocable. A full scan also covers the next `AGENTS_PER_SCAN`
/// agents of the cluster. Returns true if an offer was made.
pub(crate) fn lend(
    allocation: &mut Allocation,
    step: &Step<'_>,
    scan: &super::Scan,
    new_offers: &mut NewOffers,
) -> bool {
    if !allocation.allocator.has_borrowers() {
        return false;
    }
    let mut agents = scan.agents.clone();
    if scan.is_full {
        agents.extend(next_agents(allocation));
    }
    if agents.is_empty() {
        return false;
    }
    let offers_before = allocation.revocable.totals.offers;
    let until = step.now.plus(step.config.idle_after);
    let paused = paused_roles(allocation, step);
    for agent in agents {
        if !allocation.revocable.preemptions.contains_key(&agent) {
            lend_on(allocation, step, agent, until, &paused, new_offers);
        }
    }
    allocation.revocable.totals.offers > offers_before
}

/// Returns the next batch of agents, and advances the cursor.
fn next_agents(allocation: &mut Allocation) -> Vec<AgentSlot> {
    let cursor = allocation.revocable.cursor.take();
    let slots = allocation.agents.iter().map(|(slot, _)| slot);
    let slots = slots.filter(|slot| cursor.is_none_or(|last| *slot > last));
    let next: Vec<AgentSlot> = slots.take(AGENTS_PER_SCAN).collect();
    if next.len() == AGENTS_PER_SCAN {
        allocation.revocable.cursor = next.last().copied();
        allocation.revocable.demand_changed = true;
    }
    next
}

/// Returns the roles of frameworks that are throttled or recently disconnected, and so may soon want their resources.
fn paused_roles(allocation: &Allocation, step: &Step<'_>) -> Vec<FrameworkRoleSlot> {
    let paused = allocation.frameworks.iter().filter(|(slot, framework)| {
        let disconnected_at = match framework.phase {
            Phase::Connected(_) => return allocation.throttled.contains(slot),
            Phase::Disconnected { recovered: true } => allocation.elected,
            Phase::Disconnected { recovered: false } => framework.disconnected_at,
        };
        !framework.removing && step.now < disconnected_at.plus(step.config.idle_after)
    });
    allocation.roles_wanting_offers(paused.map(|(_, framework)| framework))
}

/// Makes revocable offers on one agent until no idle resources or no borrowers remain. Resources are not idle if their
/// owner's offer filter expires before `until`, or if the owner is in `paused`.
fn lend_on(
    allocation: &mut Allocation,
    step: &Step<'_>,
    agent: AgentSlot,
    until: Timestamp,
    paused: &[FrameworkRoleSlot],
    new_offers: &mut NewOffers,
) {
    loop {
        let idle = allocation.allocator.lendable(agent, until, paused);
        if idle.is_empty() {
            return;
        }
        let revocable = normalize(&idle).to_revocable();
        let Some((framework_role, part)) = allocation.allocator.choose_borrower(agent, &revocable) else {
            return;
        };
        allocation.agent_usage[agent].backing += &select_backing(&idle, &part);
        allocation.allocator.charge(framework_role, &part);
        let is_trial = false;
        let number = offers::create(allocation, step, framework_role, agent, part, is_trial);
        allocation.revocable.totals.offers += 1;
        offers::announce(allocation, number, &allocation.offers[&number], new_offers);
    }
}

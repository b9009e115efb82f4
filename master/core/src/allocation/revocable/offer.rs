//! Offers of what is idle.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::backing::{bare, pick};
use crate::allocation::Allocation;
use crate::allocation::offers::{self, Made};
use crate::state::framework::Phase;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;

/// So many agents are looked at in one step, beside those at which something changed.
const AGENTS_IN_LOOK: usize = 1000;

/// Offers what is idle on these agents, and on the next of all where that is due; says whether there was any.
pub(super) fn lend(
    allocation: &mut Allocation,
    step: &Step<'_>,
    agents: &BTreeSet<AgentSlot>,
    all: bool,
    made: &mut Made,
) -> bool {
    if !allocation.allocator.has_borrowers() {
        return false;
    }
    let mut agents = agents.clone();
    if all {
        agents.extend(next_agents(allocation));
    }
    if agents.is_empty() {
        return false;
    }
    let before = allocation.revocable.totals.offers;
    let until = step.now.plus(step.config.idle_after);
    let returning = returning(allocation, step);
    for agent in agents {
        if !allocation.revocable.recalls.contains_key(&agent) {
            lend_on(allocation, step, agent, until, &returning, made);
        }
    }
    allocation.revocable.totals.offers > before
}

/// The agents that are looked at next; where some are left for later, that is remembered.
fn next_agents(allocation: &mut Allocation) -> Vec<AgentSlot> {
    let after = allocation
        .revocable
        .cursor
        .take()
        .map_or(Bound::Unbounded, Bound::Excluded);
    let beyond = |slot: &AgentSlot| match after {
        Bound::Excluded(last) => *slot > last,
        _ => true,
    };
    let slots = allocation.agents.iter().map(|(slot, _)| slot).filter(beyond);
    let next: Vec<AgentSlot> = slots.take(AGENTS_IN_LOOK).collect();
    if next.len() == AGENTS_IN_LOOK {
        allocation.revocable.cursor = next.last().copied();
        allocation.revocable.demand_changed = true;
    }
    next
}

/// The roles of frameworks whose schedulers have not been away for long: they may want what is theirs in a moment.
fn returning(allocation: &Allocation, step: &Step<'_>) -> Vec<FrameworkRoleSlot> {
    let frameworks = allocation.frameworks.iter().map(|(_, framework)| framework);
    let away = frameworks.filter(|framework| {
        let left = match framework.phase {
            Phase::Connected(_) => return false,
            Phase::Away { recovered: true } => allocation.elected,
            Phase::Away { recovered: false } => framework.left,
        };
        !framework.removing && step.now < left.plus(step.config.idle_after)
    });
    let framework_roles = away.flat_map(|framework| framework.framework_roles.values().copied());
    framework_roles
        .filter(|framework_role| {
            allocation.framework_roles[*framework_role].subscribed
                && !allocation.framework_roles[*framework_role].suppressed
        })
        .collect()
}

fn lend_on(
    allocation: &mut Allocation,
    step: &Step<'_>,
    agent: AgentSlot,
    until: Timestamp,
    returning: &[FrameworkRoleSlot],
    made: &mut Made,
) {
    loop {
        let idle = allocation.allocator.lendable(agent, until, returning);
        if idle.is_empty() {
            return;
        }
        let revocable = bare(&idle).to_revocable();
        let Some((framework_role, part)) = allocation.allocator.borrower(agent, &revocable) else {
            return;
        };
        allocation.agent_usage[agent].backing += &pick(&idle, &part);
        allocation.allocator.charge(framework_role, &part);
        let number = offers::make(allocation, step, framework_role, agent, part, false);
        allocation.revocable.totals.offers += 1;
        let offer = &allocation.offers[&number];
        made.entry(offer.framework)
            .or_default()
            .push(offers::wire(allocation, number, offer));
    }
}

//! Rate limiting for preemption.
//!
//! A framework that declared its demand with REQUEST may preempt as much as it requested. The needs of any other
//! framework are unknown, so such a framework starts with a limit of one agent at a time. The limit doubles each time
//! the framework uses the preempted resources. If the framework declines them, it may not preempt for a while, with
//! exponential backoff.

use std::collections::BTreeSet;

use crate::allocation::offers::Offer;
use crate::allocation::{Allocation, demand};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;

/// The maximum number of concurrent preemptions for a framework role without declared demand.
const CONCURRENCY_MAX: u32 = 1024;
/// The maximum number of times that the backoff doubles.
const BACKOFF_EXPONENT_MAX: u32 = 6;

/// The preemption rate limit of one framework role.
#[derive(Debug)]
pub(super) struct PreemptionRate {
    concurrency: u32,
    backoff_exponent: u32,
    not_before: Timestamp,
    /// Agents with a completed preemption whose offer the framework has not answered yet.
    unanswered_agents: BTreeSet<AgentSlot>,
}

impl Default for PreemptionRate {
    fn default() -> Self {
        PreemptionRate {
            concurrency: 1,
            backoff_exponent: 0,
            not_before: Timestamp::default(),
            unanswered_agents: BTreeSet::new(),
        }
    }
}

/// Returns true if the framework role may start another preemption. It may not while it has unanswered non-revocable
/// offers.
pub(super) fn may_preempt(allocation: &Allocation, now: Timestamp, framework_role: FrameworkRoleSlot) -> bool {
    let offers = &allocation.framework_allocations[allocation.framework_roles[framework_role].framework].offers;
    let is_non_revocable = |offer: &Offer| {
        offer.framework_role == framework_role && offer.resources.iter().any(|entry| !entry.key().is_revocable())
    };
    if offers.iter().any(|number| is_non_revocable(&allocation.offers[number])) {
        return false;
    }
    let preemptions = allocation.revocable.preemptions.values();
    let in_progress = preemptions
        .filter(|preemption| preemption.is_for(framework_role))
        .count() as u64;
    if let Some(shapes) = demand::unmet_shapes(allocation, framework_role) {
        return in_progress < shapes.iter().map(|shape| u64::from(shape.count)).sum();
    }
    match allocation.revocable.rates.get(&framework_role) {
        None => in_progress < 1,
        Some(rate) => in_progress < u64::from(rate.concurrency) && now >= rate.not_before,
    }
}

pub(super) fn on_completed(allocation: &mut Allocation, framework_role: FrameworkRoleSlot, agent: AgentSlot) {
    let rate = allocation.revocable.rates.entry(framework_role).or_default();
    rate.unanswered_agents.insert(agent);
}

/// Adjusts the rate limit when the framework answers an offer of the agent.
pub(crate) fn on_answered(
    allocation: &mut Allocation,
    step: &Step<'_>,
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
    used: bool,
) {
    let Some(rate) = allocation.revocable.rates.get_mut(&framework_role) else {
        return;
    };
    if !rate.unanswered_agents.remove(&agent) {
        return;
    }
    if used {
        *rate = PreemptionRate {
            concurrency: (rate.concurrency * 2).min(CONCURRENCY_MAX),
            unanswered_agents: std::mem::take(&mut rate.unanswered_agents),
            ..PreemptionRate::default()
        };
    } else {
        rate.concurrency = 1;
        rate.not_before = step.now.plus(step.config.idle_after * (1 << rate.backoff_exponent));
        rate.backoff_exponent = (rate.backoff_exponent + 1).min(BACKOFF_EXPONENT_MAX);
    }
}

//! What the allocator is told about quotas and weights.
//!
//! A new leader does not know what runs on agents that have not come back. A role could hold there everything that they
//! have. So this is subtracted from each limit, and no limit is exceeded when these agents return. The allocator is
//! told again when the amount falls by a tenth, so many returning agents cost little.

pub(crate) mod usage;

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::registry as wire;
use proffer_proto::resources::Scalar;

use usage::{and_above, is_plain, is_within};

use crate::allocation::allocator::Quota;
use crate::allocation::offers::{self, Offer};
use crate::allocation::{Allocation, gangs};
use crate::state::agent::Phase;
use crate::state::config::PlantedBug;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// What the agents have that were not heard of since the election.
#[derive(Debug, Default)]
pub(crate) struct Unheard {
    agents: BTreeMap<AgentSlot, usage::Amounts>,
    sum: usage::Amounts,
    /// What the allocator was told.
    told: usage::Amounts,
}

impl Unheard {
    /// Whether the allocator takes so much more away than it has to that it matters.
    fn is_stale(&self) -> bool {
        let mut all = self.told.iter();
        all.any(|(name, told)| match self.sum.get(name) {
            Some(sum) if *sum > 0 => *sum < told - told / 10,
            _ => *told > 0,
        })
    }
}

/// Tells the allocator at an election what the registry has.
pub(crate) fn recover(allocation: &mut Allocation, step: &mut Step<'_>) {
    let mut unheard = Unheard::default();
    for (slot, agent) in allocation.agents.iter() {
        if agent.phase == Phase::Recovered {
            let amounts = usage::plain(&agent.total);
            for (name, amount) in &amounts {
                let sum = unheard.sum.entry(name.clone()).or_default();
                *sum = sum.saturating_add(*amount);
            }
            unheard.agents.insert(slot, amounts);
        }
    }
    unheard.told = unheard.sum.clone();
    allocation.unheard = unheard;
    for weight in step.registry.roles.weights() {
        allocation.allocator.set_weight(&weight.role, Some(weight.thousandths));
    }
    for quota in step.registry.roles.quotas() {
        set_quota(allocation, quota);
    }
}

/// It is known what runs on the agent, or it is given up.
pub(crate) fn heard(allocation: &mut Allocation, slot: AgentSlot) {
    let unheard = &mut allocation.unheard;
    for (name, amount) in unheard.agents.remove(&slot).into_iter().flatten() {
        if let Some(sum) = unheard.sum.get_mut(&name) {
            *sum = sum.saturating_sub(amount);
        }
    }
    if unheard.agents.is_empty() {
        unheard.sum.clear();
    }
}

/// After each step: limits may leave more.
pub(crate) fn review(allocation: &mut Allocation, step: &mut Step<'_>) {
    if allocation.unheard.told.is_empty() || !allocation.unheard.is_stale() {
        return;
    }
    allocation.unheard.told = allocation.unheard.sum.clone();
    for quota in step.registry.roles.quotas().filter(|quota| !quota.limits.is_empty()) {
        set_quota(allocation, quota);
    }
}

/// Tells the allocator what the registry has of a role.
pub(crate) fn tell(allocation: &mut Allocation, step: &Step<'_>, role: &str) {
    let known = &step.registry.roles;
    allocation.allocator.set_weight(role, Some(known.weight(role)));
    match known.quota(role) {
        Some(quota) if step.config.plants(PlantedBug::LimitsIgnored) => {
            let limits = Default::default();
            set_quota(
                allocation,
                &wire::Quota {
                    limits,
                    ..quota.clone()
                },
            );
        }
        Some(quota) => set_quota(allocation, quota),
        None => allocation.allocator.set_quota(role, None),
    }
}

fn set_quota(allocation: &mut Allocation, quota: &wire::Quota) {
    let unheard = &allocation.unheard.told;
    let limit = |(name, limit): (&String, &u64)| {
        let away = unheard.get(name).copied().unwrap_or_default();
        (name.clone(), Scalar::from_thousandths(limit.saturating_sub(away)))
    };
    let guarantees = quota.guarantees.iter();
    let guarantees = guarantees.map(|(name, amount)| (name.clone(), Scalar::from_thousandths(*amount)));
    let told = Quota {
        guarantees: guarantees.collect(),
        limits: quota.limits.iter().map(limit).collect(),
    };
    allocation.allocator.set_quota(&quota.role, Some(told));
    gangs::request_full_scan(allocation);
}

/// It is known what runs on an agent, or something else is reserved there: a role may have more than its limit without having been
/// offered it. Then what it was offered is taken back.
pub(crate) fn weigh(allocation: &mut Allocation, step: &mut Step<'_>, slot: AgentSlot) {
    if step.registry.roles.quotas().next().is_none() {
        return;
    }
    let agent = &allocation.agents[slot];
    let tasks = agent.tasks.iter();
    let tasks = tasks.map(|task| {
        allocation.framework_roles[allocation.tasks[*task].framework_role]
            .role
            .as_str()
    });
    let executors = agent.executors.values().map(|executor| executor.role.as_str());
    let reserved = agent.total.iter().filter_map(|entry| entry.key().reservation_role());
    let mut roles: BTreeSet<String> = BTreeSet::new();
    for role in tasks.chain(executors).chain(reserved) {
        roles.extend(and_above(role).map(str::to_owned));
    }
    for role in roles {
        take_back(allocation, step, &role);
    }
}

/// Takes offers back as long as a role has more than its limit: the latest first.
pub(crate) fn take_back(allocation: &mut Allocation, step: &mut Step<'_>, role: &str) {
    let Some(quota) = step.registry.roles.quota(role) else {
        return;
    };
    let over = |allocation: &Allocation, resource: &str, limit: u64| {
        let consumed = allocation.allocator.consumed(role);
        consumed.get(resource).thousandths() > limit
    };
    for (resource, limit) in &quota.limits {
        if !over(allocation, resource, *limit) {
            continue;
        }
        for number in offers_with(allocation, role, resource) {
            offers::rescind(allocation, step, number);
            if !over(allocation, resource, *limit) {
                break;
            }
        }
    }
}

/// The offers that count for a role and have some unreserved part of a resource, the latest first.
fn offers_with(allocation: &Allocation, role: &str, resource: &str) -> Vec<OfferNumber> {
    let counts = |offer: &Offer| {
        let mut entries = offer.resources.iter();
        is_within(&allocation.framework_roles[offer.framework_role].role, role)
            && entries.any(|entry| entry.name() == resource && is_plain(entry))
    };
    let offers = allocation.offers.iter().rev();
    offers
        .filter(|(_, offer)| counts(offer))
        .map(|(number, _)| *number)
        .collect()
}

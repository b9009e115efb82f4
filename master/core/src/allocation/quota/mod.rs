//! Applies quotas and weights to the allocator, and enforces limits after a failover.
//!
//! A new leader does not know what runs on the agents that have not reregistered yet. Any role could be using all
//! resources of those agents. So their resources are subtracted from every quota limit, which ensures that no limit is
//! exceeded when the agents return. The limits in the allocator are raised only when the subtracted amount has fallen
//! by a tenth, which keeps the reregistration of many agents cheap.

pub(crate) mod usage;

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::registry as wire;
use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::roles::is_within;

use usage::{is_plain, self_and_ancestors};

use crate::allocation::allocator::Quota;
use crate::allocation::offers::{self, Offer};
use crate::allocation::{Allocation, waiting};
use crate::state::agent::Phase;
use crate::state::config::PlantedBug;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;

/// The resources of agents that have not reregistered since the election.
#[derive(Debug, Default)]
pub(crate) struct RecoveredCapacity {
    agents: BTreeMap<AgentSlot, usage::Amounts>,
    sum: usage::Amounts,
    /// The amounts currently subtracted from the allocator's limits.
    subtracted: usage::Amounts,
}

impl RecoveredCapacity {
    /// Returns true if `sum` has fallen more than a tenth below `subtracted`, so that the limits should be raised.
    fn is_stale(&self) -> bool {
        let mut amounts = self.subtracted.iter();
        amounts.any(|(name, subtracted)| match self.sum.get(name) {
            Some(sum) if *sum > 0 => *sum < subtracted - subtracted / 10,
            _ => *subtracted > 0,
        })
    }
}

/// Loads quotas and weights from the registry after an election.
pub(crate) fn recover(allocation: &mut Allocation, step: &mut Step<'_>) {
    let mut recovered = RecoveredCapacity::default();
    for (slot, agent) in allocation.agents.iter() {
        if agent.phase == Phase::Recovered {
            let amounts = usage::plain(&agent.total);
            for (name, amount) in &amounts {
                let sum = recovered.sum.entry(name.clone()).or_default();
                *sum = sum.saturating_add(*amount);
            }
            recovered.agents.insert(slot, amounts);
        }
    }
    recovered.subtracted = recovered.sum.clone();
    allocation.recovered_capacity = recovered;
    for weight in step.registry.roles.weights() {
        allocation.allocator.set_weight(&weight.role, Some(weight.thousandths));
    }
    for quota in step.registry.roles.quotas() {
        set_quota(allocation, quota);
    }
}

/// Stops subtracting an agent's resources from the limits, because the agent has reregistered or is unreachable or
/// gone.
pub(crate) fn agent_resolved(allocation: &mut Allocation, slot: AgentSlot) {
    let recovered = &mut allocation.recovered_capacity;
    for (name, amount) in recovered.agents.remove(&slot).into_iter().flatten() {
        if let Some(sum) = recovered.sum.get_mut(&name) {
            *sum = sum.saturating_sub(amount);
        }
    }
    if recovered.agents.is_empty() {
        recovered.sum.clear();
    }
}

/// Raises the allocator's limits towards the configured ones as agents reregister. Runs after every step.
pub(crate) fn relax_limits(allocation: &mut Allocation, step: &mut Step<'_>) {
    if allocation.recovered_capacity.subtracted.is_empty() || !allocation.recovered_capacity.is_stale() {
        return;
    }
    allocation.recovered_capacity.subtracted = allocation.recovered_capacity.sum.clone();
    for quota in step.registry.roles.quotas().filter(|quota| !quota.limits.is_empty()) {
        set_quota(allocation, quota);
    }
}

/// Copies a role's quota and weight from the registry to the allocator.
pub(crate) fn apply_role(allocation: &mut Allocation, step: &Step<'_>, role: &str) {
    allocation.waiting.vacancies.mark_all_changed();
    allocation.waiting.pieces.mark_stale();
    let roles = &step.registry.roles;
    allocation.allocator.set_weight(role, Some(roles.weight(role)));
    match roles.quota(role) {
        Some(quota) if step.config.has_planted_bug(PlantedBug::LimitsIgnored) => {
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
    let recovered = &allocation.recovered_capacity.subtracted;
    let limit = |(name, limit): (&String, &u64)| {
        let unaccounted = recovered.get(name).copied().unwrap_or_default();
        (
            name.clone(),
            Scalar::from_thousandths(limit.saturating_sub(unaccounted)),
        )
    };
    let guarantees = quota.guarantees.iter();
    let guarantees = guarantees.map(|(name, amount)| (name.clone(), Scalar::from_thousandths(*amount)));
    let subtracted = Quota {
        guarantees: guarantees.collect(),
        limits: quota.limits.iter().map(limit).collect(),
    };
    allocation.allocator.set_quota(&quota.role, Some(subtracted));
    waiting::request_scan(allocation);
}

/// Enforces limits after an agent reregistered or its reservations changed. Either event can take a role over its limit
/// without an offer, in which case the role's offers are rescinded.
pub(crate) fn enforce_limits(allocation: &mut Allocation, step: &mut Step<'_>, slot: AgentSlot) {
    if step.registry.roles.quotas().next().is_none() {
        return;
    }
    let agent = &allocation.agents[slot];
    let tasks = allocation
        .tasks_on(slot)
        .map(|task| allocation.framework_roles[task.framework_role].role.as_str());
    let executors = agent.executors.values().map(|executor| executor.role.as_str());
    let reserved = agent.total.iter().filter_map(|entry| entry.key().reservation_role());
    let mut roles: BTreeSet<String> = BTreeSet::new();
    for role in tasks.chain(executors).chain(reserved) {
        roles.extend(self_and_ancestors(role).map(str::to_owned));
    }
    for role in roles {
        rescind_over_limit(allocation, step, &role);
    }
}

/// Cuts resources to the room under a framework role's configured limits, which are not lowered after an election.
pub(crate) fn within_limits(
    allocation: &Allocation,
    step: &Step<'_>,
    framework_role: FrameworkRoleSlot,
    mut resources: Resources,
) -> Resources {
    let roles = self_and_ancestors(&allocation.framework_roles[framework_role].role);
    for quota in roles.filter_map(|role| step.registry.roles.quota(role)) {
        let consumed = allocation.allocator.consumed(&quota.role);
        resources = resources.bounded(|entry| {
            let limit = quota.limits.get(entry.name()).filter(|_| is_plain(entry))?;
            Some(limit.saturating_sub(consumed.get(entry.name()).thousandths()))
        });
    }
    resources
}

/// Rescinds a role's offers, newest first, until it is within its limits.
pub(crate) fn rescind_over_limit(allocation: &mut Allocation, step: &mut Step<'_>, role: &str) {
    let Some(quota) = step.registry.roles.quota(role) else {
        return;
    };
    let is_over_limit = |allocation: &Allocation, resource: &str, limit: u64| {
        let consumed = allocation.allocator.consumed(role);
        consumed.get(resource).thousandths() > limit
    };
    for (resource, limit) in &quota.limits {
        if !is_over_limit(allocation, resource, *limit) {
            continue;
        }
        allocation.waiting.vacancies.mark_all_changed();
        for number in offers_with(allocation, role, resource) {
            offers::rescind(allocation, step, number);
            if !is_over_limit(allocation, resource, *limit) {
                break;
            }
        }
    }
}

/// Returns the offers that count towards a role and contain an unreserved part of a resource, newest first.
pub(crate) fn offers_with(allocation: &Allocation, role: &str, resource: &str) -> Vec<OfferNumber> {
    let is_counted = |offer: &Offer| {
        let mut entries = offer.resources.iter();
        is_within(&allocation.framework_roles[offer.framework_role].role, role)
            && entries.any(|entry| entry.name() == resource && is_plain(entry))
    };
    let offers = allocation.offers.iter().rev();
    offers
        .filter(|(_, offer)| is_counted(offer))
        .map(|(number, _)| *number)
        .collect()
}

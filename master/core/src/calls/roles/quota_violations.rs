//! Validates a quota update against the other quotas and the cluster.
//!
//! A guarantee must never exceed its limit, and a role's guarantee must cover the sum of its children's guarantees.
//! Unless `force` is set, the guarantees must also fit the cluster's capacity, and a limit must not be lowered below
//! the current usage, because the master kills no tasks to enforce a limit.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::Rejection;
use proffer_proto::internal::registry as wire;
use proffer_proto::resources::Scalar;
use proffer_proto::v1::master::response::update_quota::Violation;

use super::quota_calls::RequestedQuota;
use crate::allocation::quota::usage;
use crate::allocation::quota::usage::Amounts;
use crate::calls::LeaderState;
use crate::state::step::Step;

pub(super) fn to_rejection(violation: &Violation) -> Rejection {
    Rejection::new(&violation.field, &violation.problem, &violation.accepted)
}

fn to_scalar(thousandths: u64) -> Scalar {
    Scalar::from_thousandths(thousandths)
}

fn amount_of(amounts: &Amounts, resource: &str) -> u64 {
    amounts.get(resource).copied().unwrap_or_default()
}

impl RequestedQuota {
    /// Builds a violation that `force` cannot override. `map` is `guarantees` or `limits`.
    fn violation(&self, map: &str, resource: &str, problem: String, accepted: String) -> Violation {
        Violation {
            role: self.quota.role.clone(),
            resource: Some(resource.to_owned()),
            field: format!("{}.{map}[{resource:?}]", self.path),
            problem,
            accepted,
            forcible: false,
        }
    }
}

/// The requested quotas on top of the existing ones.
struct QuotaPlan<'a> {
    existing: &'a crate::state::registry::Roles,
    requested: BTreeMap<&'a str, &'a RequestedQuota>,
}

impl<'a> QuotaPlan<'a> {
    /// Returns the role's quota after the update.
    fn updated(&self, role: &str) -> Option<&'a wire::Quota> {
        match self.requested.get(role) {
            Some(requested) => Some(&requested.quota),
            None => self.existing.quota(role),
        }
    }

    /// Returns all quotas as they will be after the update. A quota that the update removes is included, with no
    /// guarantees or limits.
    fn all(&self) -> impl Iterator<Item = &'a wire::Quota> {
        let unchanged = self.existing.quotas();
        unchanged
            .filter(|quota| !self.requested.contains_key(quota.role.as_str()))
            .chain(self.requested.values().map(|requested| &requested.quota))
    }
}

/// Returns all violations in call order, with those that `force` cannot override first.
pub(super) fn violations(leader: &LeaderState, step: &Step<'_>, requested: &[RequestedQuota]) -> Vec<Violation> {
    let plan = QuotaPlan {
        existing: &step.registry.roles,
        requested: requested
            .iter()
            .map(|requested| (requested.quota.role.as_str(), requested))
            .collect(),
    };
    let mut violations = Vec::new();
    requested
        .iter()
        .for_each(|requested| check_own_limit(requested, &mut violations));
    check_children(&plan, requested, &mut violations);
    check_capacity(&plan, leader, requested, &mut violations);
    check_usage(&plan, leader, requested, &mut violations);
    violations
}

fn check_own_limit(requested: &RequestedQuota, violations: &mut Vec<Violation>) {
    for (resource, guarantee) in &requested.quota.guarantees {
        let Some(limit) = requested.quota.limits.get(resource).filter(|limit| *limit < guarantee) else {
            continue;
        };
        let (guarantee, limit) = (to_scalar(*guarantee), to_scalar(*limit));
        let problem = format!("is {guarantee}, more than the limit of {limit}");
        let accepted = "a guarantee that is not above the limit of the same resource".to_owned();
        violations.push(requested.violation("guarantees", resource, problem, accepted));
    }
}

/// Checks that each role's guarantee covers its children's.
fn check_children(plan: &QuotaPlan<'_>, requested: &[RequestedQuota], violations: &mut Vec<Violation>) {
    let mut parents: BTreeSet<&str> = BTreeSet::new();
    for requested in requested {
        parents.insert(&requested.quota.role);
        parents.extend(usage::parent(&requested.quota.role));
    }
    let mut child_sums: BTreeMap<&str, Amounts> = BTreeMap::new();
    for quota in plan.all() {
        let Some(parent) = usage::parent(&quota.role).filter(|parent| parents.contains(parent)) else {
            continue;
        };
        let sums = child_sums.entry(parent).or_default();
        for (resource, guarantee) in &quota.guarantees {
            *sums.entry(resource.clone()).or_default() += guarantee;
        }
    }
    for (role, sums) in child_sums {
        let own_quota = plan.updated(role);
        for (resource, sum) in sums {
            let guarantee = own_quota.map_or(0, |quota| amount_of(&quota.guarantees, &resource));
            if guarantee < sum {
                violations.extend(attribute_violation(plan, requested, role, &resource, guarantee, sum));
            }
        }
    }
}

/// Attributes a too small parent guarantee to a field of the call.
fn attribute_violation(
    plan: &QuotaPlan<'_>,
    requested: &[RequestedQuota],
    role: &str,
    resource: &str,
    guarantee: u64,
    sum: u64,
) -> Option<Violation> {
    let (guarantee, sum) = (to_scalar(guarantee), to_scalar(sum));
    let accepted =
        format!("a {resource} guarantee of at least {sum} for {role:?}, or smaller guarantees for its child roles");
    if let Some(own_quota) = plan.requested.get(role) {
        let problem = format!("is {guarantee}, less than the {sum} guaranteed to the child roles of {role:?}");
        return Some(own_quota.violation("guarantees", resource, problem, accepted));
    }
    let child = requested.iter().find(|requested| {
        usage::parent(&requested.quota.role) == Some(role) && requested.quota.guarantees.contains_key(resource)
    })?;
    let amount = to_scalar(amount_of(&child.quota.guarantees, resource));
    let problem =
        format!("is {amount}, which brings the child roles of {role:?} to {sum}, but its own guarantee is {guarantee}");
    Some(child.violation("guarantees", resource, problem, accepted))
}

/// Checks that the guarantees of the top-level roles, which include all others, fit the cluster.
fn check_capacity(
    plan: &QuotaPlan<'_>,
    leader: &LeaderState,
    requested: &[RequestedQuota],
    violations: &mut Vec<Violation>,
) {
    let sum = |quotas: &mut dyn Iterator<Item = &wire::Quota>| {
        let mut sums = Amounts::new();
        for quota in quotas.filter(|quota| usage::parent(&quota.role).is_none()) {
            for (resource, guarantee) in &quota.guarantees {
                *sums.entry(resource.clone()).or_default() += guarantee;
            }
        }
        sums
    };
    let (before, updated) = (sum(&mut plan.existing.quotas()), sum(&mut plan.all()));
    let grown = |(resource, sum): &(&String, &u64)| **sum > amount_of(&before, resource);
    let grown: Vec<_> = updated.iter().filter(grown).collect();
    if grown.is_empty() {
        return;
    }
    let capacity = usage::capacity(leader);
    for (resource, sum) in grown {
        let available = amount_of(&capacity, resource);
        if *sum <= available {
            continue;
        }
        let raises_guarantee = |requested: &&RequestedQuota| {
            let existing = plan.existing.quota(&requested.quota.role);
            let before = existing.map_or(0, |quota| amount_of(&quota.guarantees, resource));
            usage::parent(&requested.quota.role).is_none() && amount_of(&requested.quota.guarantees, resource) > before
        };
        let Some(requested) = requested.iter().find(raises_guarantee) else {
            continue;
        };
        let (sum, available) = (to_scalar(*sum), to_scalar(available));
        let amount = to_scalar(amount_of(&requested.quota.guarantees, resource));
        let problem =
            format!("is {amount}, which brings all guarantees of {resource} to {sum}, but the cluster has {available}");
        let accepted = format!("{resource} guarantees of at most {available} in total");
        violations.push(Violation {
            forcible: true,
            ..requested.violation("guarantees", resource, problem, accepted)
        });
    }
}

/// Checks that no limit is lowered below current usage.
fn check_usage(
    plan: &QuotaPlan<'_>,
    leader: &LeaderState,
    requested: &[RequestedQuota],
    violations: &mut Vec<Violation>,
) {
    let mut lowered = Vec::new();
    for requested in requested {
        let existing = plan.existing.quota(&requested.quota.role);
        for (resource, limit) in &requested.quota.limits {
            let before = existing.and_then(|quota| quota.limits.get(resource));
            if before.is_none_or(|before| limit < before) {
                lowered.push((requested, resource, *limit));
            }
        }
    }
    let roles: BTreeSet<&str> = lowered
        .iter()
        .map(|(requested, ..)| requested.quota.role.as_str())
        .collect();
    let used = usage::for_roles(leader, &roles);
    for (requested, resource, limit) in lowered {
        let role = &requested.quota.role;
        let in_use = used.get(role.as_str()).map_or(0, |usage| usage.consumed(resource));
        if in_use <= limit {
            continue;
        }
        let (limit, in_use) = (to_scalar(limit), to_scalar(in_use));
        let problem = format!("is {limit}, less than the {in_use} in use or reserved");
        let accepted = format!("{in_use} or more, until tasks of {role:?} have ended");
        violations.push(Violation {
            forcible: true,
            ..requested.violation("limits", resource, problem, accepted)
        });
    }
}

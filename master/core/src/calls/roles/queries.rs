//! Role queries: GET_QUOTA, GET_WEIGHTS and GET_ROLES.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::registry as wire;
use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::v1::master::response::{GetQuota, GetWeights};
use proffer_proto::v1::quota::{QuotaConfig, QuotaInfo, QuotaStatus, QuotaUsage};
use proffer_proto::v1::{self, WeightInfo, value};

use crate::allocation::Allocation;
use crate::allocation::quota::usage;
use crate::cluster::executors;
use crate::state::registry::Roles;
use crate::state::slots::FrameworkRoleSlot;

fn amounts_to_wire(amounts: &BTreeMap<String, u64>) -> BTreeMap<String, value::Scalar> {
    let scalar = |amount: u64| value::Scalar::from(Scalar::from_thousandths(amount));
    amounts
        .iter()
        .map(|(name, amount)| (name.clone(), scalar(*amount)))
        .collect()
}

fn weight_to_wire(thousandths: u64) -> f64 {
    thousandths as f64 / 1000.0
}

/// Returns the quota and usage of every role that has a quota.
pub(crate) fn get_quota(allocation: &Allocation, roles: &Roles) -> GetQuota {
    let quotas = || roles.quotas();
    let names: BTreeSet<&str> = quotas().map(|quota| quota.role.as_str()).collect();
    let mut used = usage::for_roles(allocation, &names);
    let usage = |quota: &wire::Quota| {
        let used = used.remove(quota.role.as_str()).unwrap_or_default();
        QuotaUsage {
            role: quota.role.clone(),
            allocated: amounts_to_wire(&used.allocated),
            offered: amounts_to_wire(&used.offered),
            reserved: amounts_to_wire(&used.reserved),
        }
    };
    #[allow(deprecated)]
    let status = QuotaStatus {
        infos: quotas().map(to_legacy_info).collect(),
        configs: quotas().map(to_config).collect(),
        usage: quotas().map(usage).collect(),
    };
    GetQuota { status }
}

fn to_config(quota: &wire::Quota) -> QuotaConfig {
    QuotaConfig {
        role: quota.role.clone(),
        guarantees: amounts_to_wire(&quota.guarantees),
        limits: amounts_to_wire(&quota.limits),
    }
}

/// Converts to the deprecated format, which has only guarantees.
fn to_legacy_info(quota: &wire::Quota) -> QuotaInfo {
    let guarantee = |(name, amount): (&String, &u64)| v1::Resource {
        name: name.clone(),
        r#type: value::Type::Scalar as i32,
        scalar: Some(Scalar::from_thousandths(*amount).into()),
        ..v1::Resource::default()
    };
    QuotaInfo {
        role: Some(quota.role.clone()),
        principal: None,
        guarantee: quota.guarantees.iter().map(guarantee).collect(),
    }
}

/// Returns the weights that operators have set.
pub(crate) fn get_weights(roles: &Roles) -> GetWeights {
    let info = |weight: wire::Weight| WeightInfo {
        weight: weight_to_wire(weight.thousandths),
        role: Some(weight.role),
    };
    GetWeights {
        weight_infos: roles.weights().map(info).collect(),
    }
}

/// The frameworks and resources of one role.
#[derive(Default)]
struct RoleSummary<'a> {
    frameworks: BTreeSet<&'a v1::FrameworkId>,
    resources: Resources,
}

/// Lists every role that a framework has, or that has a quota or weight. `held` returns the resources of a framework
/// role's tasks.
pub(crate) fn list<'a>(
    allocation: &Allocation,
    registry: &Roles,
    held: impl Fn(FrameworkRoleSlot) -> &'a Resources,
) -> Vec<v1::Role> {
    let mut roles: BTreeMap<&str, RoleSummary<'_>> = BTreeMap::new();
    for role in registry.configured() {
        roles.entry(role).or_default();
    }
    for (slot, framework) in allocation.frameworks.iter() {
        for (role, framework_role) in &framework.framework_roles {
            if allocation.framework_roles[*framework_role].subscribed {
                roles.entry(role).or_default().frameworks.insert(&framework.id);
            }
            if !held(*framework_role).is_empty() {
                roles.entry(role).or_default().resources += held(*framework_role);
            }
        }
        for executor in executors::for_framework(allocation, &framework.id) {
            roles.entry(&executor.role).or_default().resources += &executor.resources;
        }
        for offer in allocation.offers_to(slot) {
            let role = allocation.framework_roles[offer.framework_role].role.as_str();
            roles.entry(role).or_default().resources += &offer.resources;
        }
    }
    let to_role = |(name, summary): (&str, RoleSummary<'_>)| v1::Role {
        name: name.to_owned(),
        weight: weight_to_wire(registry.weight(name)),
        frameworks: summary.frameworks.into_iter().cloned().collect(),
        resources: summary.resources.to_wire(),
    };
    roles.into_iter().map(to_role).collect()
}

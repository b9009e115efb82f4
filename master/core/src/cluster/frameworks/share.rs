//! Each team's share of the registered frameworks and their roles, which every master stores.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share};
use proffer_proto::v1::FrameworkInfo;
use prost::Message as _;

use crate::allocation::offer_preferences;
use crate::cluster::Cluster;
use crate::cluster::proposals::Proposal;
use crate::state::at_share::SharedLimit;
use crate::state::step::Step;

const FRAMEWORKS: SharedLimit = SharedLimit {
    name: "the frameworks and their roles",
    max: limit_for_share(10_000),
    remedy: "tear down frameworks that are not needed",
};
/// A `FrameworkInfo` counts once more for each multiple of this size.
const UNIT_BYTES: usize = 4 << 10;

/// Checks a new or changed framework against the share of its principal. One that does not grow is always accepted.
pub(super) fn check(cluster: &mut Cluster, step: &Step<'_>, info: &FrameworkInfo) -> Result<(), Rejection> {
    let access = &step.registry.access;
    let tenant = access.tenant_of(info.principal());
    if tenant == Tenant::System {
        return Ok(());
    }
    let added = growth(cluster, info);
    if added == 0 {
        return Ok(());
    }
    let registered = cluster.frameworks.iter().map(|(_, framework)| framework);
    let registered =
        registered.map(|framework| (&framework.info, cost(&framework.info, framework.framework_roles.len())));
    let proposed = cluster.proposals.values().filter_map(Proposal::framework_info);
    let mut by_principal: BTreeMap<&str, u64> = BTreeMap::new();
    for (info, cost) in registered.chain(proposed.map(|info| (info, growth(cluster, info)))) {
        *by_principal.entry(info.principal()).or_default() += cost;
    }
    let mut usage = Usage::default();
    for (principal, cost) in by_principal {
        match access.tenant_of(principal) {
            Tenant::System => {}
            tenant => usage.add(&tenant, cost),
        }
    }
    let checked = cluster.at_share.check(step.now, (FRAMEWORKS, &usage), &tenant, added);
    checked.map_err(|refusal| {
        let accepted =
            format!("a framework within the share; it counts once for each role and each {UNIT_BYTES} bytes");
        Rejection::new("framework_info", format!("exceeds a share: {refusal}"), accepted)
    })
}

fn cost(info: &FrameworkInfo, roles: usize) -> u64 {
    (roles.max(1) + info.encoded_len() / UNIT_BYTES) as u64
}

/// Returns the cost that a `FrameworkInfo` adds. The leader keeps the roles that a framework has left.
fn growth(cluster: &Cluster, info: &FrameworkInfo) -> u64 {
    let roles = offer_preferences::roles_of(info);
    let Some(slot) = info.id.as_ref().and_then(|id| cluster.framework_ids.get(id)) else {
        return cost(info, roles.len());
    };
    let framework = &cluster.frameworks[*slot];
    let known = &framework.framework_roles;
    let new_roles = roles.iter().filter(|role| !known.contains_key(*role)).count();
    cost(info, known.len() + new_roles).saturating_sub(cost(&framework.info, known.len()))
}

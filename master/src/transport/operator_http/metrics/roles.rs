//! Capacity and per-role metrics. Up to 100 roles have their own series, and the rest are aggregated.
//!
//! Amounts arrive in thousandths of a CPU, a GPU or a MiB.

use std::collections::BTreeMap;

use proffer_http::metrics::Page;
use proffer_master_core::metrics::{Amounts, ClusterMetrics, RoleMetrics};
use proffer_master_core::view::Visibility;

const ROLES_MAX: usize = 100;
/// The `role` label of the series that sums the remaining roles. It cannot collide with a role, because role names
/// contain no spaces.
const OTHERS: &str = "other roles";

/// For each resource: its metric suffix, its name, its label in help texts, and the factor to the metric's unit.
const KINDS: [(&str, &str, &str, f64); 4] = [
    ("cpus", "cpus", "CPUs", 1.0),
    ("gpus", "gpus", "GPUs", 1.0),
    ("memory_bytes", "mem", "Memory", 1_048_576.0),
    ("disk_bytes", "disk", "Disk space", 1_048_576.0),
];

type Selector = fn(&RoleMetrics) -> &Amounts;

/// The metrics of every role.
const USAGE_METRICS: [(&str, &str, Selector); 2] = [
    ("allocated", "in use by tasks of a role", |role| &role.allocated),
    ("offered", "in outstanding offers to a role", |role| &role.offered),
];
const QUOTA_METRICS: [(&str, &str, Selector); 3] = [
    (
        "quota_used",
        "counted against the quota of a role, including its child roles",
        |role| &role.consumed,
    ),
    ("guaranteed", "that the quota of a role guarantees", |role| {
        &role.guarantees
    }),
    ("limit", "to which the quota of a role limits it", |role| &role.limits),
];

pub(super) fn write(page: &mut Page, cluster: &ClusterMetrics, visibility: &Visibility) {
    let roles = top_roles(cluster.roles.iter().filter(|(role, _)| visibility.knows(role)));
    for (suffix, resource, label, unit) in KINDS {
        page.gauge(
            &format!("proffer_master_capacity_{suffix}"),
            &format!("{label} of all agents that are not unreachable"),
        )
        .is(amount(&cluster.capacity, resource, unit));
        let usage = USAGE_METRICS.map(|metric| (metric, true));
        let quota = QUOTA_METRICS.map(|metric| (metric, false));
        for ((name, help, part), is_always_listed) in usage.into_iter().chain(quota) {
            let name = format!("proffer_master_role_{name}_{suffix}");
            let help = format!("{label} {help}");
            let mut metric = page.gauge(&name, &help);
            for (role, metrics_of_role) in &roles {
                if is_always_listed || part(metrics_of_role).contains_key(resource) {
                    metric.by([("role", role)], amount(part(metrics_of_role), resource, unit));
                }
            }
        }
    }
    let mut waiting = page.gauge(
        "proffer_master_role_waiting_frameworks",
        "Number of frameworks that want offers in a role and have none",
    );
    for (role, metrics_of_role) in &roles {
        waiting.by([("role", role)], metrics_of_role.waiting);
    }
    let mut by_team: BTreeMap<String, u64> = BTreeMap::new();
    let reached = cluster.reached_shares.iter().map(|reached| &reached.tenant);
    for tenant in reached.filter(|tenant| visibility.knows_tenant(tenant)) {
        *by_team.entry(tenant.name()).or_default() += 1;
    }
    let mut shares = page.gauge(
        "proffer_master_team_shares_reached",
        "Number of shared limits at which a team was refused in the last five minutes",
    );
    if by_team.is_empty() {
        shares.by([("team", "")], 0u64);
    }
    for (team, count) in by_team {
        shares.by([("team", team.as_str())], count);
    }
}

fn amount(amounts: &Amounts, resource: &str, unit: f64) -> f64 {
    amounts.get(resource).copied().unwrap_or_default() as f64 * unit / 1000.0
}

/// Keeps the roles with a quota, then in turn those with the highest use in each team, and aggregates the rest.
fn top_roles<'a>(roles: impl Iterator<Item = (&'a String, &'a RoleMetrics)>) -> BTreeMap<&'a str, RoleMetrics> {
    let mut order: Vec<(&String, &RoleMetrics)> = roles.collect();
    let allocated_cpus = |role: &RoleMetrics| role.allocated.get("cpus").copied().unwrap_or_default();
    let has_quota = |role: &RoleMetrics| !role.guarantees.is_empty() || !role.limits.is_empty();
    order.sort_by_key(|(_, role)| std::cmp::Reverse((has_quota(role), allocated_cpus(role))));
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut ranks: BTreeMap<&String, usize> = BTreeMap::new();
    for &(name, _) in &order {
        let count = counts.entry(proffer_proto::roles::team(name)).or_default();
        *count += 1;
        ranks.insert(name, *count);
    }
    order.sort_by_key(|(name, role)| (!has_quota(role), ranks[name]));
    let rest = order.split_off(order.len().min(ROLES_MAX));
    let mut bounded: BTreeMap<&str, RoleMetrics> = BTreeMap::new();
    bounded.extend(order.into_iter().map(|(name, role)| (name.as_str(), role.clone())));
    if !rest.is_empty() {
        let mut others = RoleMetrics::default();
        for (_, role) in rest {
            add(&mut others.allocated, &role.allocated);
            add(&mut others.offered, &role.offered);
            others.waiting += role.waiting;
        }
        bounded.insert(OTHERS, others);
    }
    bounded
}

fn add(sums: &mut Amounts, amounts: &Amounts) {
    for (name, amount) in amounts {
        *sums.entry(name.clone()).or_default() += amount;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_roles_of_one_team_do_not_displace_those_of_another() {
        let names = (0..300).map(|index| format!("a/{index}")).chain(["b".to_owned()]);
        let roles: BTreeMap<String, RoleMetrics> = names.map(|name| (name, RoleMetrics::default())).collect();
        assert!(top_roles(roles.iter()).contains_key("b"));
    }

    #[test]
    fn many_roles_have_few_metrics() {
        let role = |index: u64| RoleMetrics {
            allocated: [("cpus".to_owned(), index * 1000)].into(),
            limits: if index == 7 {
                [("cpus".to_owned(), 1)].into()
            } else {
                Amounts::new()
            },
            waiting: 1,
            ..RoleMetrics::default()
        };
        let roles: BTreeMap<String, RoleMetrics> = (0..300).map(|index| (format!("r{index}"), role(index))).collect();
        let bounded = top_roles(roles.iter());
        assert_eq!(bounded.len(), ROLES_MAX + 1);
        assert!(bounded.contains_key("r7") && bounded.contains_key("r299") && !bounded.contains_key("r8"));
        assert_eq!(bounded[OTHERS].waiting, 200);
        let sum: u64 = bounded.values().map(|role| role.allocated["cpus"]).sum();
        assert_eq!(sum, (0..300).sum::<u64>() * 1000);
    }
}

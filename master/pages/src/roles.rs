//! The role hierarchy: totals that include child roles, fair shares, and the reasons why a role waits.
//!
//! Role names are paths such as `ads/web`. A role's fair share is the part of the cluster that its weight entitles it
//! to, in thousandths.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use proffer_proto::roles::is_below;

use crate::model::{AgentState, Amounts, Model, RESOURCE_KINDS, Role};
use crate::text;

/// The whole cluster, in thousandths.
const WHOLE_CLUSTER: u64 = 1000;

/// The number of holders of a resource that are named.
const HOLDERS_MAX: usize = 3;

/// Returns a role's parent.
pub fn parent(name: &str) -> Option<&str> {
    name.rsplit_once('/').map(|(parent, _)| parent)
}

/// Returns a role's depth; 0 at the top level.
pub fn depth(name: &str) -> usize {
    name.matches('/').count()
}

/// Adds missing ancestors, sums child roles into them, and computes fair shares.
pub(crate) fn aggregate_hierarchy(roles: &mut BTreeMap<String, Role>) {
    let direct: Vec<(String, Role)> = roles.iter().map(|(name, role)| (name.clone(), role.clone())).collect();
    for (name, role) in &direct {
        let mut ancestor = parent(name);
        while let Some(name) = ancestor {
            let entry = roles.entry(name.to_owned()).or_insert_with(|| Role {
                weight: WHOLE_CLUSTER,
                ..Role::default()
            });
            entry.allocated += role.allocated;
            entry.in_use += role.in_use;
            entry.offered += role.offered;
            entry.tasks += role.tasks;
            ancestor = parent(name);
        }
    }
    assign_fair_shares(roles);
}

/// Divides each role's fair share among its active children, by weight.
fn assign_fair_shares(roles: &mut BTreeMap<String, Role>) {
    let is_used = |name: &str, roles: &BTreeMap<String, Role>| {
        let prefix = format!("{name}/");
        let mut candidates = roles.range(name.to_owned()..);
        candidates.any(|(other, role)| (other == name || other.starts_with(&prefix)) && !role.frameworks.is_empty())
    };
    let mut sums: BTreeMap<Option<String>, u64> = BTreeMap::new();
    let used: Vec<String> = roles.keys().filter(|name| is_used(name, roles)).cloned().collect();
    for name in &used {
        *sums.entry(parent(name).map(str::to_owned)).or_default() += roles[name].weight.max(1);
    }
    // Parents sort before their children.
    for name in &used {
        let ancestor = parent(name).map(str::to_owned);
        let parent_share = ancestor
            .as_ref()
            .map_or(WHOLE_CLUSTER, |ancestor| roles[ancestor].fair_share.unwrap_or_default());
        let sum = sums.get(&ancestor).copied().unwrap_or(1).max(1);
        if let Some(role) = roles.get_mut(name) {
            role.fair_share = Some(parent_share * role.weight.max(1) / sum);
        }
    }
}

/// Returns a role and its descendants.
pub fn subtree<'a>(model: &'a Model, name: &'a str) -> impl Iterator<Item = (&'a str, &'a Role)> {
    let is_in_subtree = move |other: &str| other == name || is_below(other, name);
    let candidates = model
        .roles
        .range::<str, _>((Included(name), Unbounded))
        .take_while(move |(other, _)| other.starts_with(name));
    candidates
        .filter(move |(other, _)| is_in_subtree(other))
        .map(|(other, role)| (other.as_str(), role))
}

/// Returns what a role or one of its descendants is waiting for.
pub fn subtree_wait_reason(model: &Model, free: &Amounts, name: &str) -> WaitReason {
    let mut candidates = subtree(model, name).map(|(name, _)| wait_reason(model, free, name));
    candidates
        .find(|reason| *reason != WaitReason::NotWaiting)
        .unwrap_or(WaitReason::NotWaiting)
}

/// The reason why a role is waiting for resources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    NotWaiting,
    /// It has reached its limit for this resource.
    Limit(String),
    /// All of this resource is in use, offered, or [held](holders) for waiting tasks.
    InUse(&'static str),
    /// The role wants more resources for another reason, which the master's EXPLAIN call reports.
    Other,
}

/// Returns what a role is waiting for.
pub fn wait_reason(model: &Model, free: &Amounts, name: &str) -> WaitReason {
    if model.roles.get(name).is_none_or(|role| role.waiting == 0) {
        return WaitReason::NotWaiting;
    }
    // The limits of its ancestors also apply.
    let lineage = std::iter::successors(Some(name), |name| parent(name));
    for role in lineage.filter_map(|name| model.roles.get(name)) {
        let used = |resource: &String| role.used.get(resource).copied().unwrap_or_default();
        // A role counts as at its limit from 95 %.
        if let Some((resource, _)) = role
            .limits
            .iter()
            .find(|(resource, limit)| used(resource) * 20 >= **limit * 19)
        {
            return WaitReason::Limit(resource.clone());
        }
    }
    let capacity = model.capacity();
    let is_exhausted =
        |kind: &&(&str, &'static str)| capacity.get(kind.0) > 0 && free.get(kind.0) * 100 < capacity.get(kind.0);
    RESOURCE_KINDS
        .iter()
        .find(is_exhausted)
        .map_or(WaitReason::Other, |(_, label)| WaitReason::InUse(label))
}

/// Names the roles for which a resource is held, largest first, as in `3 held for waiting tasks of ads`. `label` is the
/// resource's display name.
pub(crate) fn holders(model: &Model, label: &str) -> Option<String> {
    let (kind, _) = RESOURCE_KINDS.iter().find(|(_, other)| *other == label)?;
    let held = model.held.iter().map(|(role, amounts)| (amounts.get(kind), role));
    let mut held: Vec<_> = held.filter(|(amount, _)| *amount > 0).collect();
    held.sort_by_key(|(amount, _)| Reverse(*amount));
    let name = |(_, role): &(u64, &Option<String>)| role.as_deref().map_or("another role".to_owned(), text::name);
    let mut names: Vec<String> = held.iter().take(HOLDERS_MAX).map(name).collect();
    names.extend((held.len() > HOLDERS_MAX).then(|| "others".to_owned()));
    let total = held.iter().map(|(amount, _)| amount).sum();
    let total = match *kind {
        "mem" | "disk" => text::mebibytes(total),
        _ => text::amount(total),
    };
    (!names.is_empty()).then(|| format!("{total} held for waiting tasks of {}", names.join(", ")))
}

/// Returns the resources of active agents that are neither allocated nor offered.
pub fn free(model: &Model) -> Amounts {
    let active = model.agents.iter().filter(|agent| agent.state == AgentState::Active);
    active
        .map(|agent| agent.total.saturating_sub(&(agent.allocated + agent.offered)))
        .sum()
}

/// Returns the display name of a resource.
pub fn display_name(resource: &str) -> &str {
    RESOURCE_KINDS
        .iter()
        .find(|(kind, _)| *kind == resource)
        .map_or(resource, |(_, label)| label)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(weight: u64, cpus: u64) -> Role {
        Role {
            weight,
            frameworks: vec!["f".into()],
            allocated: Amounts {
                cpus,
                ..Amounts::default()
            },
            ..Role::default()
        }
    }

    #[test]
    fn roles_above_have_what_those_below_them_have() {
        let mut roles = BTreeMap::from([
            ("ads/etl".to_owned(), role(1000, 3)),
            ("ads/web".to_owned(), role(3000, 5)),
            ("shop".to_owned(), role(3000, 7)),
        ]);
        aggregate_hierarchy(&mut roles);
        assert_eq!(roles["ads"].allocated.cpus, 8);
        let fair: Vec<u64> = roles.values().filter_map(|role| role.fair_share).collect();
        assert_eq!(fair, [250, 62, 187, 750], "ads, ads/etl, ads/web, shop");
    }

    #[test]
    fn a_role_waits_for_its_limit_or_for_what_is_in_use() {
        let agent = crate::model::Agent {
            total: Amounts {
                cpus: 10,
                gpus: 4,
                ..Amounts::default()
            },
            allocated: Amounts {
                cpus: 1,
                gpus: 4,
                ..Amounts::default()
            },
            ..Default::default()
        };
        let waiting = Role {
            waiting: 1,
            ..role(1000, 1)
        };
        let limited = Role {
            limits: [("cpus".to_owned(), 2)].into(),
            used: [("cpus".to_owned(), 2)].into(),
            ..waiting.clone()
        };
        let mut model = Model {
            agents: vec![agent],
            roles: [
                ("a".to_owned(), limited),
                ("a/b".to_owned(), waiting.clone()),
                ("c".to_owned(), waiting),
            ]
            .into(),
            ..Model::default()
        };
        let free = free(&model);
        assert_eq!(wait_reason(&model, &free, "a/b"), WaitReason::Limit("cpus".into()));
        assert_eq!(wait_reason(&model, &free, "c"), WaitReason::InUse("gpus"));
        model.agents[0].allocated.gpus = 0;
        assert_eq!(wait_reason(&model, &super::free(&model), "c"), WaitReason::Other);
        assert_eq!(wait_reason(&model, &free, "d"), WaitReason::NotWaiting);
    }
}

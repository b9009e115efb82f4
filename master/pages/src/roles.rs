//! The tree of roles: what each has with the roles below it, its fair part, and what it waits for.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use crate::model::{Amounts, KINDS, Model, Role};

/// The whole cluster, in thousandths.
const ALL: u64 = 1000;

/// The role above this one.
pub fn parent(name: &str) -> Option<&str> {
    name.rsplit_once('/').map(|(parent, _)| parent)
}

/// How far below the top a role is.
pub fn depth(name: &str) -> usize {
    name.matches('/').count()
}

/// Adds the roles above those that are there, and counts for each what those below it have.
pub(crate) fn complete(roles: &mut BTreeMap<String, Role>) {
    let own: Vec<(String, Role)> = roles.iter().map(|(name, role)| (name.clone(), role.clone())).collect();
    for (name, role) in &own {
        let mut above = parent(name);
        while let Some(name) = above {
            let known = roles.entry(name.to_owned()).or_insert_with(|| Role {
                weight: ALL,
                ..Role::default()
            });
            known.allocated += role.allocated;
            known.in_use += role.in_use;
            known.offered += role.offered;
            known.tasks += role.tasks;
            above = parent(name);
        }
    }
    share(roles);
}

/// Gives each role that is used its part of what the role above it has, by its weight.
fn share(roles: &mut BTreeMap<String, Role>) {
    let is_used = |name: &str, roles: &BTreeMap<String, Role>| {
        let below = format!("{name}/");
        let mut all = roles.range(name.to_owned()..);
        all.any(|(other, role)| (other == name || other.starts_with(&below)) && !role.frameworks.is_empty())
    };
    let mut sums: BTreeMap<Option<String>, u64> = BTreeMap::new();
    let used: Vec<String> = roles.keys().filter(|name| is_used(name, roles)).cloned().collect();
    for name in &used {
        *sums.entry(parent(name).map(str::to_owned)).or_default() += roles[name].weight.max(1);
    }
    // A role comes after the one above it.
    for name in &used {
        let above = parent(name).map(str::to_owned);
        let whole = above
            .as_ref()
            .map_or(ALL, |above| roles[above].fair.unwrap_or_default());
        let sum = sums.get(&above).copied().unwrap_or(1).max(1);
        if let Some(role) = roles.get_mut(name) {
            role.fair = Some(whole * role.weight.max(1) / sum);
        }
    }
}

/// The role itself and those below it, with their names.
pub fn tree<'a>(model: &'a Model, name: &'a str) -> impl Iterator<Item = (&'a str, &'a Role)> {
    let is_in = move |other: &str| {
        other
            .strip_prefix(name)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let all = model
        .roles
        .range::<str, _>((Included(name), Unbounded))
        .take_while(move |(other, _)| other.starts_with(name));
    all.filter(move |(other, _)| is_in(other))
        .map(|(other, role)| (other.as_str(), role))
}

/// What a role or one below it waits for.
pub fn wants_below(model: &Model, free: &Amounts, name: &str) -> Wants {
    let mut all = tree(model, name).map(|(name, _)| wants(model, free, name));
    all.find(|wants| *wants != Wants::Nothing).unwrap_or(Wants::Nothing)
}

/// What a role waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wants {
    /// It has what it wants.
    Nothing,
    /// Its own limit for this resource leaves no more.
    Limit(String),
    /// All of this resource is in use.
    InUse(&'static str),
    /// Something else, which EXPLAIN tells.
    More,
}

/// Tells what a role waits for.
pub fn wants(model: &Model, free: &Amounts, name: &str) -> Wants {
    if model.roles.get(name).is_none_or(|role| role.waiting == 0) {
        return Wants::Nothing;
    }
    // The limit of a role above it counts as well.
    let mut at = Some(name);
    while let Some(limited) = at {
        if let Some(known) = model.roles.get(limited) {
            let used = |resource: &String| known.used.get(resource).copied().unwrap_or_default();
            if let Some((resource, _)) = known
                .limits
                .iter()
                .find(|(resource, limit)| used(resource) * 20 >= **limit * 19)
            {
                return Wants::Limit(resource.clone());
            }
        }
        at = parent(limited);
    }
    let capacity = model.capacity();
    let taken =
        |kind: &&(&str, &'static str)| capacity.get(kind.0) > 0 && free.get(kind.0) * 100 < capacity.get(kind.0);
    KINDS
        .iter()
        .find(taken)
        .map_or(Wants::More, |(_, words)| Wants::InUse(words))
}

/// What no task has and no offer holds, on agents that are offered.
pub fn free(model: &Model) -> Amounts {
    use crate::model::AgentState::Works;
    let offered = model.agents.iter().filter(|agent| agent.state == Works);
    offered
        .map(|agent| agent.total.without(&agent.allocated).without(&agent.offered))
        .sum()
}

/// The name of a resource as people read it.
pub fn words(resource: &str) -> &str {
    KINDS
        .iter()
        .find(|(kind, _)| *kind == resource)
        .map_or(resource, |(_, words)| words)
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
        complete(&mut roles);
        assert_eq!(roles["ads"].allocated.cpus, 8);
        let fair: Vec<u64> = roles.values().filter_map(|role| role.fair).collect();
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
        assert_eq!(wants(&model, &free, "a/b"), Wants::Limit("cpus".into()));
        assert_eq!(wants(&model, &free, "c"), Wants::InUse("gpus"));
        model.agents[0].allocated.gpus = 0;
        assert_eq!(wants(&model, &super::free(&model), "c"), Wants::More);
        assert_eq!(wants(&model, &free, "d"), Wants::Nothing);
    }
}

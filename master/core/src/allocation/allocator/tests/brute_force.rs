//! A brute-force model of the allocator, written directly from the definitions.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::resources::{Entry, Kind, Resources};
use proffer_proto::roles::is_below;
use proffer_proto::v1;

use super::super::eligibility::Stage;
use super::super::{AgentDescription, OfferPreferences, Policy, Quota};
use super::agent;
use crate::state::time::Timestamp;

/// Thousandths by name.
pub(super) type Sum = BTreeMap<String, u64>;

pub(super) struct TwinAgent {
    pub(super) total: Resources,
    pub(super) free: Resources,
    pub(super) active: bool,
    pub(super) attributes: Vec<v1::Attribute>,
}

impl TwinAgent {
    pub(super) fn describe(&self) -> AgentDescription<'_> {
        AgentDescription {
            total: &self.total,
            hostname: "host",
            attributes: &self.attributes,
            domain: None,
        }
    }

    /// Returns the dominant share of the agent that is in use, scaled by 2^32.
    pub(super) fn used(&self) -> u64 {
        let total = sum([&self.total], |entry| entry.key().kind() == Kind::Scalar);
        let free = sum([&self.free], |entry| entry.key().kind() == Kind::Scalar);
        let used = |(name, total): (&String, &u64)| ((total - get(&free, name)) << 32) / total;
        total.iter().map(used).max().unwrap_or(0)
    }
}

pub(super) struct ReferenceFrameworkRole {
    pub(super) preferences: OfferPreferences,
    pub(super) active: bool,
    pub(super) held: Vec<Resources>,
}

#[derive(Default)]
pub(super) struct Twin {
    pub(super) policy: Policy,
    pub(super) agents: BTreeMap<u32, TwinAgent>,
    pub(super) framework_roles: BTreeMap<u32, ReferenceFrameworkRole>,
    pub(super) weights: BTreeMap<String, u64>,
    pub(super) quotas: BTreeMap<String, Quota>,
    pub(super) refused: Vec<(u32, u32, Resources, Timestamp)>,
    /// The framework roles with priority `Penalized`, and those with `Trial`.
    pub(super) last: BTreeSet<u32>,
    pub(super) once: BTreeSet<u32>,
}

fn get(sum: &Sum, name: &str) -> u64 {
    sum.get(name).copied().unwrap_or(0)
}

pub(super) fn sum<'a>(all: impl IntoIterator<Item = &'a Resources>, wanted: impl Fn(&Entry) -> bool) -> Sum {
    let mut sum = Sum::new();
    for entry in all.into_iter().flatten().filter(|entry| wanted(entry)) {
        *sum.entry(entry.name().to_owned()).or_default() += entry.thousandths();
    }
    sum
}

fn plain(entry: &Entry) -> bool {
    entry.key().reservation_role().is_none()
}

/// Returns true if `role` is `outer` or a descendant.
fn within(role: &str, outer: &str) -> bool {
    role == outer || is_below(role, outer)
}

/// `a`, `a/b`, `a/b/c`.
fn prefixes(role: &str) -> Vec<&str> {
    let slashes = role.match_indices('/').map(|(index, _)| &role[..index]);
    slashes.chain([role]).collect()
}

impl Twin {
    pub(super) fn consumed(&self, role: &str) -> Sum {
        let framework_roles = self
            .framework_roles
            .values()
            .filter(|framework_role| within(&framework_role.preferences.role, role));
        let mut consumed = sum(framework_roles.flat_map(|framework_role| &framework_role.held), plain);
        let totals = self.agents.values().map(|agent| &agent.total);
        let for_role = |entry: &Entry| entry.key().reservation_role().is_some_and(|of| within(of, role));
        for (name, amount) in sum(totals, for_role) {
            *consumed.entry(name).or_default() += amount;
        }
        consumed
    }

    fn missing(&self, role: &str, name: &str) -> u64 {
        let guarantee = self.quotas.get(role).and_then(|quota| quota.guarantees.get(name));
        let guarantee = guarantee.map_or(0, |guarantee| guarantee.thousandths());
        guarantee.saturating_sub(get(&self.consumed(role), name))
    }

    /// Returns the child roles that matter for quota, or the top-level ones for `None`.
    fn below(&self, role: Option<&str>) -> BTreeSet<&str> {
        let depth = role.map_or(0, |role| role.split('/').count());
        let all = self.quotas.keys().flat_map(|role| prefixes(role));
        all.filter(|other| other.split('/').count() == depth + 1 && role.is_none_or(|role| is_below(other, role)))
            .collect()
    }

    fn inner(&self, role: Option<&str>, name: &str) -> u64 {
        self.below(role).into_iter().map(|role| self.need(role, name)).sum()
    }

    fn need(&self, role: &str, name: &str) -> u64 {
        self.missing(role, name).max(self.inner(Some(role), name))
    }

    pub(super) fn required(&self, name: &str) -> u64 {
        self.inner(None, name)
    }

    pub(super) fn available(&self, name: &str) -> u64 {
        let active = self.agents.values().filter(|agent| agent.active);
        get(&sum(active.map(|agent| &agent.free), plain), name)
    }

    fn entitled(&self, role: &str, name: &str) -> u64 {
        let own = |role: &&str| self.missing(role, name).saturating_sub(self.inner(Some(role), name));
        prefixes(role).iter().map(own).sum()
    }

    /// Returns how much of an unreserved resource kind the role may be offered.
    fn bound(&self, role: &str, name: &str, stage: Stage) -> u64 {
        let quotas = || {
            prefixes(role)
                .into_iter()
                .filter_map(|role| Some((role, self.quotas.get(role)?)))
        };
        let left = quotas().filter_map(|(role, quota)| {
            let limit = quota.limits.get(name)?.thousandths();
            Some(limit.saturating_sub(get(&self.consumed(role), name)))
        });
        let guaranteed = quotas().any(|(_, quota)| quota.guarantees.contains_key(name));
        let surplus = self.available(name).saturating_sub(self.required(name));
        let entitled = self.entitled(role, name);
        let room = match stage {
            Stage::Guaranteed if guaranteed => entitled,
            _ => entitled + surplus,
        };
        left.min().map_or(room, |left| left.min(room))
    }

    /// Returns the part of the agent that the framework role may be offered.
    pub(super) fn part(&self, by: u32, on: u32, stage: Stage) -> Option<Resources> {
        let (framework_role, at) = (&self.framework_roles[&by], &self.agents[&on]);
        let preferences = &framework_role.preferences;
        let open = framework_role.active
            && at.active
            && (at.total.gpus().is_zero() || preferences.gpus)
            && preferences
                .constraints
                .as_ref()
                .is_none_or(|constraints| constraints.accept(&at.describe()));
        if !open {
            return None;
        }
        let quotas = !self.quotas.is_empty();
        let part = at.free.bounded(|entry| match entry.key().reservation_role() {
            Some(reserved) => (!within(&preferences.role, reserved)).then_some(0),
            None => quotas.then(|| self.bound(&preferences.role, entry.name(), stage)),
        });
        let amounts = sum([&part], |_| true);
        if stage == Stage::Guaranteed {
            let serves = |(name, amount): (&String, &u64)| *amount > 0 && self.entitled(&preferences.role, name) > 0;
            let mut plain = sum([&at.free], plain);
            for (name, amount) in &mut plain {
                *amount = (*amount).min(self.bound(&preferences.role, name, stage));
            }
            if !quotas || !plain.iter().any(serves) {
                return None;
            }
        }
        let has = |least: &super::Quantities| least.iter().all(|(name, amount)| get(&amounts, name) >= amount);
        let enough = match &preferences.minimum {
            None => get(&amounts, "cpus") >= 10 || get(&amounts, "mem") >= 32_000,
            Some(minimum) => !part.is_empty() && (minimum.is_empty() || minimum.iter().any(has)),
        };
        let fits = preferences.demand.as_ref().is_none_or(|shapes| {
            let mut shapes = shapes.iter().filter(|shape| shape.count > 0);
            shapes.any(|shape| shape.agent.is_none_or(|at| at == agent(on)) && has(&shape.resources))
        });
        let refused = |filter_duration: &(u32, u32, Resources, Timestamp)| {
            filter_duration.0 == by && filter_duration.1 == on && filter_duration.2.contains(&part)
        };
        (enough && fits && !self.refused.iter().any(refused)).then_some(part)
    }

    /// Returns the framework role's path from the root, with the rank of each node.
    fn path(&self, by: u32) -> Vec<(String, (u64, u64))> {
        let totals: Vec<&Resources> = self.agents.values().map(|agent| &agent.total).collect();
        let total = sum(totals, |entry| entry.key().kind() == Kind::Scalar);
        let rank = |held: Sum, weight: u64| {
            let shares = held.iter().filter(|(name, _)| get(&total, name) > 0);
            let share = shares.map(|(name, amount)| (u128::from(*amount) << 32) / u128::from(total[name]));
            let share = share.max().unwrap_or(0);
            match self.policy {
                Policy::Drf => (0, (share * 1000 / u128::from(weight)) as u64),
                Policy::Priority => (u64::MAX - weight, share as u64),
            }
        };
        let held = |wanted: &dyn Fn(&str, u32) -> bool| {
            let framework_roles = self
                .framework_roles
                .iter()
                .filter(|(by, framework_role)| wanted(&framework_role.preferences.role, **by));
            sum(
                framework_roles.flat_map(|(_, framework_role)| &framework_role.held),
                |_| true,
            )
        };
        let role = &self.framework_roles[&by].preferences.role;
        let mut path = Vec::new();
        for prefix in prefixes(role) {
            let weight = self.weights.get(prefix).copied().unwrap_or(1000);
            path.push((prefix.to_owned(), rank(held(&|role, _| within(role, prefix)), weight)));
        }
        path.push((format!("{role}/"), rank(held(&|other, _| other == role), 1000)));
        path.push((format!("{by}"), rank(held(&|_, other| other == by), 1000)));
        path
    }

    fn compare(&self, a: u32, b: u32) -> Ordering {
        let parted = self.path(a).into_iter().zip(self.path(b)).find(|(a, b)| a.0 != b.0);
        parted.map_or(Ordering::Equal, |(a, b)| a.1.cmp(&b.1))
    }

    /// Returns the framework roles that tie for first place on an agent, among those that `asked` selects.
    pub(super) fn best(&self, on: u32, stage: Stage, asked: impl Fn(u32) -> bool) -> Vec<u32> {
        let able = self
            .framework_roles
            .keys()
            .copied()
            .filter(|by| asked(*by) && self.part(*by, on, stage).is_some());
        let able: Vec<u32> = able.collect();
        let beaten = |by: &u32| able.iter().any(|other| self.compare(*other, *by) == Ordering::Less);
        able.iter().copied().filter(|by| !beaten(by)).collect()
    }
}

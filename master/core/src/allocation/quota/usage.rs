//! Quota usage of roles, including their descendants.
//!
//! A reservation counts for its role, whether or not it is used and regardless of who uses it. Revocable resources do
//! not count. Amounts are in thousandths; ranges and sets count their elements.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::resources::{Entry, Resources};

use crate::allocation::Allocation;
pub(crate) use crate::allocation::allocator::is_plain;
use crate::state::agent::Phase;

/// Thousandths by resource name.
pub(crate) type Amounts = BTreeMap<String, u64>;

#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// Unreserved resources of tasks and executors.
    pub(crate) allocated: Amounts,
    /// Unreserved resources in outstanding offers, or withheld for the role.
    pub(crate) offered: Amounts,
    pub(crate) reserved: Amounts,
}

impl Usage {
    /// Returns the usage that counts towards limits and cannot be rescinded.
    pub(crate) fn consumed(&self, resource: &str) -> u64 {
        let amount_in = |amounts: &Amounts| amounts.get(resource).copied().unwrap_or_default();
        amount_in(&self.allocated).saturating_add(amount_in(&self.reserved))
    }
}

fn add(amounts: &mut Amounts, entry: &Entry) {
    let sum = amounts.entry(entry.name().to_owned()).or_default();
    *sum = sum.saturating_add(entry.thousandths());
}

/// Returns the non-revocable resources of all agents that are not unreachable.
pub(crate) fn capacity(allocation: &Allocation) -> Amounts {
    let mut capacity = Amounts::new();
    for (_, agent) in allocation.agents.iter() {
        if !matches!(agent.phase, Phase::Unreachable { .. }) {
            let counted = agent.total.iter().filter(|entry| !entry.key().is_revocable());
            counted.for_each(|entry| add(&mut capacity, entry));
        }
    }
    capacity
}

/// Returns the usage of each of these roles, including its descendants.
pub(crate) fn for_roles<'a>(allocation: &Allocation, roles: &BTreeSet<&'a str>) -> BTreeMap<&'a str, Usage> {
    if roles.is_empty() {
        return BTreeMap::new();
    }
    let mut sums = UsageAccumulator {
        roles,
        usage_by_role: BTreeMap::new(),
    };
    for (slot, agent) in allocation.agents.iter() {
        for entry in &agent.total {
            if let Some(role) = entry.key().reservation_role() {
                sums.update_path(role, |usage| add(&mut usage.reserved, entry));
            }
        }
        for task in allocation.tasks_on(slot).filter(|task| task.holds_resources) {
            sums.allocated(&allocation.framework_roles[task.framework_role].role, &task.resources);
        }
        for executor in agent.executors.values() {
            sums.allocated(&executor.role, &executor.resources);
        }
        let offers = allocation
            .offers_on(slot)
            .map(|offer| (offer.framework_role, &offer.resources));
        let withheld = allocation.agent_usage[slot].withheld.iter().filter_map(|number| {
            let withheld = allocation.withheld.get(number)?;
            Some((withheld.owner?.1, &withheld.resources))
        });
        for (framework_role, resources) in offers.chain(withheld) {
            let role = &allocation.framework_roles[framework_role].role;
            let plain = resources.iter().filter(|entry| is_plain(entry));
            plain.for_each(|entry| sums.update_path(role, |usage| add(&mut usage.offered, entry)));
        }
    }
    sums.usage_by_role
}

/// Sums the resources that are neither reserved nor revocable.
pub(crate) fn plain(resources: &Resources) -> Amounts {
    let mut amounts = Amounts::new();
    let plain = resources.iter().filter(|entry| is_plain(entry));
    plain.for_each(|entry| add(&mut amounts, entry));
    amounts
}

struct UsageAccumulator<'a, 'b> {
    roles: &'b BTreeSet<&'a str>,
    usage_by_role: BTreeMap<&'a str, Usage>,
}

impl UsageAccumulator<'_, '_> {
    fn allocated(&mut self, role: &str, resources: &Resources) {
        let plain = resources.iter().filter(|entry| is_plain(entry));
        plain.for_each(|entry| self.update_path(role, |usage| add(&mut usage.allocated, entry)));
    }

    /// Updates the usage of a role and its ancestors.
    fn update_path(&mut self, role: &str, mut update: impl FnMut(&mut Usage)) {
        for role in self_and_ancestors(role) {
            if let Some(role) = self.roles.get(role) {
                update(self.usage_by_role.entry(role).or_default());
            }
        }
    }
}

pub(crate) fn parent(role: &str) -> Option<&str> {
    role.rsplit_once('/').map(|(parent, _)| parent)
}

pub(super) fn self_and_ancestors(role: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(role), |role| parent(role))
}

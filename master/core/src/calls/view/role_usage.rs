//! The offered and allocated resources of agents and frameworks, by role.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;

use crate::allocation::{Allocation, offers};
use crate::cluster::executors;
use crate::state::agent::Agent;
use crate::state::framework::Framework;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::task::Task;

/// Offered and allocated resources, each tagged with the role that it is allocated to.
#[derive(Default)]
pub(super) struct RoleUsage {
    pub(super) offered: Resources,
    pub(super) allocated: Resources,
}

impl RoleUsage {
    /// Sums the resources of an agent. `held` is the sum of the resources of its tasks, which the caller has computed.
    pub(super) fn for_agent(allocation: &Allocation, slot: AgentSlot, agent: &Agent, held: Resources) -> Self {
        let usage = &allocation.agent_usage[slot];
        let mut sums = RoleUsage::new(allocation, allocation.offers_on(slot), held);
        let withheld = usage
            .withheld
            .iter()
            .filter_map(|number| allocation.withheld.get(number));
        for (resources, owner) in withheld.map(|withheld| (withheld.resources.clone(), withheld.owner)) {
            sums.offered += match owner {
                Some((_, framework_role)) => resources.allocate(&allocation.framework_roles[framework_role].role),
                None => resources,
            };
        }
        for executor in agent.executors.values() {
            sums.allocated += executor.resources.clone().allocate(&executor.role);
        }
        for orphan in agent.orphans.values() {
            sums.allocated += orphan.resources.clone().allocate(&orphan.role);
        }
        sums
    }

    /// Sums the resources of a framework. `held` is the sum of the resources of its tasks, which the caller has
    /// computed.
    pub(super) fn for_framework(
        allocation: &Allocation,
        slot: FrameworkSlot,
        framework: &Framework,
        held: Resources,
    ) -> Self {
        let offers = allocation.offers_to(slot);
        let mut sums = RoleUsage::new(allocation, offers, held);
        for executor in executors::for_framework(allocation, &framework.id) {
            sums.allocated += executor.resources.clone().allocate(&executor.role);
        }
        sums
    }

    fn new<'a>(allocation: &Allocation, offers: impl Iterator<Item = &'a offers::Offer>, held: Resources) -> Self {
        RoleUsage {
            offered: sum_by_role(allocation, offers.map(|offer| (offer.framework_role, &offer.resources))),
            allocated: held,
        }
    }
}

/// Sums the resources that tasks hold, with their allocation roles.
pub(super) fn held_by<'a>(allocation: &Allocation, tasks: impl Iterator<Item = &'a Task>) -> Resources {
    let tasks = tasks.filter(|task| task.holds_resources);
    sum_by_role(allocation, tasks.map(|task| (task.framework_role, &task.resources)))
}

/// Sums resources, and tags them with their roles. Each role's sum is tagged once, rather than each item, because there
/// are many tasks and few roles.
pub(super) fn sum_by_role<'a>(
    allocation: &Allocation,
    all: impl Iterator<Item = (FrameworkRoleSlot, &'a Resources)>,
) -> Resources {
    let mut by_role: BTreeMap<&str, Resources> = BTreeMap::new();
    for (framework_role, resources) in all {
        *by_role
            .entry(&allocation.framework_roles[framework_role].role)
            .or_default() += resources;
    }
    let sums = by_role.into_iter();
    let sums = sums.map(|(role, resources)| resources.allocate(role));
    sums.reduce(|sum, next| sum + &next).unwrap_or_default()
}

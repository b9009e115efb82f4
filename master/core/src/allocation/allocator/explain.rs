//! Allocator queries for EXPLAIN, in addition to `verdict`. A *framework role* is one framework in one of its roles,
//! the recipient of offers.

use proffer_proto::resources::Resources;

use super::FrameworkRoleSlot;
use super::hierarchical::HierarchicalAllocator;
use super::resource_vector::ResourceVector;

impl HierarchicalAllocator {
    pub(super) fn amounts(&self, resources: &Resources) -> ResourceVector {
        let mut amounts = ResourceVector::default();
        for entry in resources {
            // No preference can mention an unknown resource kind.
            if let Some(kind) = self.kinds.find(entry.name()) {
                amounts.raise(kind, entry.thousandths());
            }
        }
        amounts
    }

    /// Returns true if these resources meet the framework role's minimum and declared demand, ignoring quota.
    pub fn meets_preferences(&self, framework_role: FrameworkRoleSlot, resources: &Resources) -> bool {
        let Some(framework_role) = self.framework_role(framework_role) else {
            return false;
        };
        let amounts = self.amounts(resources);
        let shapes = framework_role.shapes.as_ref();
        framework_role.meets_minimum(&amounts)
            && shapes.is_none_or(|shapes| shapes.iter().any(|(_, shape)| amounts.contains(shape)))
    }

    /// Returns true if the framework role declared demand and all of it is met.
    pub fn is_demand_met(&self, framework_role: FrameworkRoleSlot) -> bool {
        let framework_role = self.framework_role(framework_role);
        let shapes = framework_role.and_then(|framework_role| framework_role.shapes.as_ref());
        shapes.is_some_and(Vec::is_empty)
    }

    /// Returns the dominant share of these resources in the cluster, scaled by 2^32.
    pub fn share(&self, resources: &Resources) -> u64 {
        self.amounts(resources).dominant_share(self.total())
    }
}

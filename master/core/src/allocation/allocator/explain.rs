//! Allocator queries for the EXPLAIN call, which tells an operator why a framework gets no offers. A *framework role*
//! is one framework in one of its roles, the recipient of offers.

use proffer_proto::resources::Resources;

use super::FrameworkRoleSlot;
use super::hierarchical::HierarchicalAllocator;
use super::resource_vector::ResourceVector;

impl HierarchicalAllocator {
    pub(crate) fn amounts(&self, resources: &Resources) -> ResourceVector {
        let mut amounts = ResourceVector::default();
        for entry in resources {
            // Skip a resource kind that the allocator has never seen: no offer preference can mention it.
            if let Some(kind) = self.kinds.find(entry.name()) {
                amounts.increase(kind, entry.thousandths());
            }
        }
        amounts
    }

    /// Returns true if the resources meet the framework role's minimum offer size, and fit one of the task sizes
    /// (*shapes*) that it has requested. Ignores quota.
    pub fn meets_preferences(&self, framework_role: FrameworkRoleSlot, resources: &Resources) -> bool {
        let Some(framework_role) = self.framework_role(framework_role) else {
            return false;
        };
        let amounts = self.amounts(resources);
        let shapes = framework_role.shapes.as_ref();
        framework_role.meets_minimum(&amounts)
            && shapes.is_none_or(|shapes| shapes.iter().any(|(_, shape)| amounts.contains(shape)))
    }

    /// Returns true if the framework role has requested resources with REQUEST, and has launched all that it requested.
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

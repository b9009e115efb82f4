//! What explanations ask beside the verdict.

use proffer_proto::resources::Resources;

use super::hierarchical::HierarchicalAllocator;
use super::resource_vector::Amounts;
use super::{FrameworkRoleSlot, Slot};

impl HierarchicalAllocator {
    fn amounts(&self, resources: &Resources) -> Amounts {
        let mut amounts = Amounts::default();
        for entry in resources {
            // A kind that was never seen is in no wish.
            if let Some(kind) = self.kinds.find(entry.name()) {
                amounts.raise(kind, entry.thousandths());
            }
        }
        amounts
    }

    /// Whether these resources would be worth offering to the claim, were they free on some agent; quota aside.
    pub fn suffices(&self, framework_role: FrameworkRoleSlot, resources: &Resources) -> bool {
        let Some(framework_role) = self
            .framework_roles
            .get(framework_role.index())
            .and_then(Option::as_ref)
        else {
            return false;
        };
        let amounts = self.amounts(resources);
        let shapes = framework_role.shapes.as_ref();
        framework_role.is_enough(&amounts)
            && shapes.is_none_or(|shapes| shapes.iter().any(|(_, shape)| amounts.contains(shape)))
    }

    /// Whether the claim declared demand of which nothing is left.
    pub fn is_content(&self, framework_role: FrameworkRoleSlot) -> bool {
        let framework_role = self
            .framework_roles
            .get(framework_role.index())
            .and_then(Option::as_ref);
        let shapes = framework_role.and_then(|framework_role| framework_role.shapes.as_ref());
        shapes.is_some_and(Vec::is_empty)
    }

    /// The largest part that these resources are of what the cluster has of any kind, as a fraction of 2^32.
    pub fn share(&self, resources: &Resources) -> u64 {
        self.amounts(resources).dominant_share(self.total())
    }
}

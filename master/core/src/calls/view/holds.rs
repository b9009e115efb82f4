//! The resources that are held for waiting work, by role.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;

use super::View;

impl View {
    /// Returns the held resources of each role. Those of hidden roles are summed under `None`.
    pub fn held_resources(&self) -> BTreeMap<Option<&str>, Resources> {
        let (allocation, filter) = (&self.allocation, self.filter());
        let mut held = BTreeMap::<_, Resources>::new();
        for withheld in allocation.withheld.values().filter(|withheld| withheld.is_held) {
            let role = withheld.owner.and_then(|(framework, framework_role)| {
                let role = allocation.framework_roles[framework_role].role.as_str();
                filter
                    .is_role_visible(&allocation.frameworks[framework].id, role)
                    .then_some(role)
            });
            *held.entry(role).or_default() += &withheld.resources;
        }
        held
    }
}

//! Subscription to the roles that services use, through [`Roles`](proffer_sdk::Roles).

use std::collections::BTreeSet;

use proffer_sdk::{Context, Framework};

use super::{Message, Services};

impl Services {
    /// The scheduler's own role, and the roles of its services and obsolete volumes.
    pub(super) fn roles_in_use(&self) -> BTreeSet<String> {
        let default = self.roles.own();
        let services = self.plan.services().values().map(|service| self.role_of(service));
        let volumes = self.plan.volume_sets().obsolete().map(|set| set.role_or(default));
        let roles: BTreeSet<&str> = services.chain(volumes).chain([default]).collect();
        roles.into_iter().map(str::to_owned).collect()
    }

    /// The framework description for the first SUBSCRIBE call.
    pub(crate) fn framework_for_subscribe(&mut self) -> Framework {
        let in_use = self.roles_in_use();
        self.roles.reset(in_use.iter().map(String::as_str))
    }

    /// Subscribes to the roles that are in use and that the scheduler's credential permits.
    pub(super) async fn update_roles(&mut self, context: &mut Context<Message>) {
        let in_use = self.roles_in_use();
        if self.roles.sync(context, in_use).await {
            self.publish(context);
        }
    }
}

//! Subscription to the roles that services use, through [`Roles`](proffer_sdk::Roles).

use std::collections::BTreeSet;

use proffer_sdk::{Context, Forbidden, Framework};

use super::{Message, Services};

/// Formats the reason why the scheduler cannot launch tasks in a role. `forbidden` includes the command that grants the
/// missing permission.
pub(super) fn permission_message(forbidden: Forbidden) -> String {
    format!("the scheduler's credential lacks a permission: {forbidden}")
}

impl Services {
    /// The scheduler's own role, and the roles of its services and obsolete volumes.
    pub(super) fn roles_in_use(&self) -> BTreeSet<&str> {
        let default = self.roles.own();
        let services = self
            .plan
            .services()
            .values()
            .map(|service| service.spec.role_or(default));
        let volumes = self
            .plan
            .volume_sets()
            .obsolete()
            .map(|volume_set| volume_set.role_or(default));
        services.chain(volumes).chain([default]).collect()
    }

    fn owned_roles_in_use(&self) -> BTreeSet<String> {
        self.roles_in_use().into_iter().map(str::to_owned).collect()
    }

    /// The framework description for the next SUBSCRIBE call, with the roles in use.
    pub(crate) fn framework_for_subscribe(&mut self) -> Framework {
        let in_use = self.owned_roles_in_use();
        self.roles.reset(in_use.iter().map(String::as_str))
    }

    /// Prepares the next SUBSCRIBE after a disconnection.
    pub(super) fn reset_roles(&mut self, context: &mut Context<Message>) {
        let description = self.framework_for_subscribe();
        self.update_framework_info(context, description);
    }

    /// Subscribes to the roles that are in use and that the scheduler's credential permits, and unsubscribes from all
    /// others.
    pub(super) async fn update_roles(&mut self, context: &mut Context<Message>) {
        let in_use = self.owned_roles_in_use();
        if let Some(description) = self.roles.update(context, in_use).await {
            self.update_framework_info(context, description);
            self.request_offers(context);
            self.publish(context);
        }
    }

    fn update_framework_info(&mut self, context: &mut Context<Message>, description: Framework) {
        self.active_roles.retain(|role| self.roles.subscribed().contains(role));
        // The masters reject offer constraints for a role that the framework does not have.
        if self.constraints.take().is_some() {
            context.constrain(None);
        }
        context.update_framework(description);
    }
}

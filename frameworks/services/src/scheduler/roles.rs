//! The roles to which the framework subscribes: the scheduler's own and those in use, as far as its credential grants them.
//!
//! The masters close the subscription when one of its roles is revoked, and a refused SUBSCRIBE stops the scheduler. So while other
//! roles than its own are in use, it subscribes without any role, and adds the granted ones by UPDATE_FRAMEWORK, which may fail safely.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::access::{Grants, Right};
use proffer_proto::permissions::refusal;
use proffer_sdk::operator::{AccessClient, OperatorClient};
use proffer_sdk::{Context, Framework, Masters};
use tokio::time::Instant;

use super::{Message, Services};

/// The timeout of a question to the masters. The event loop waits for the answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The time between two checks for a role that is not granted, and between retries of a refused update.
const RETRY: Duration = Duration::from_secs(3);

/// The framework's roles, and what the scheduler's own credential allows.
#[derive(Debug)]
pub(crate) struct Roles {
    /// The role of services that name none.
    pub(super) default: String,
    pub(super) subscribed: BTreeSet<String>,
    /// The subscribed roles that are not suppressed.
    pub(super) active: BTreeSet<String>,
    /// Whether offer constraints are sent. They are only hints, so they are left out after a refused update.
    pub(super) constrains: bool,
    framework: Framework,
    masters: Masters,
    /// The name and the grants of the credential. `None`: no limit is known.
    credential: Option<(String, Grants)>,
    /// The framework's Unix user according to the masters, who fill it in and never change it.
    user: Option<String>,
    refreshed_at: Option<Instant>,
    is_update_refused: bool,
}

impl Roles {
    pub(crate) fn new(default: String, framework: Framework, masters: Masters) -> Self {
        Self {
            default,
            subscribed: BTreeSet::new(),
            active: BTreeSet::new(),
            constrains: true,
            framework,
            masters,
            credential: None,
            user: None,
            refreshed_at: None,
            is_update_refused: false,
        }
    }

    /// The reason why the scheduler cannot launch tasks in a role, with the command that grants it.
    pub(super) fn role_refusal(&self, role: &str) -> Option<String> {
        let (name, grants) = self.credential.as_ref()?;
        let refused = || {
            format!(
                "the scheduler's credential lacks the role: {}",
                refusal(name, Right::Run, Some(role))
            )
        };
        (!grants.may(Right::Run, role)).then(refused)
    }

    /// The same for a Unix user.
    pub(super) fn user_refusal(&self, user: &str) -> Option<String> {
        let (name, grants) = self.credential.as_ref()?;
        let refused = || {
            format!(
                "the scheduler's credential lacks the user: {}",
                grants.user_refusal(name, "user", user)
            )
        };
        (!grants.may_run_as(user)).then(refused)
    }

    /// Asks the masters for the credential's grants. Without an answer the last ones stay.
    pub(super) async fn refresh(&mut self) {
        self.refreshed_at = Some(Instant::now());
        if !matches!(self.masters.credential(), Ok(Some(_))) {
            return;
        }
        match AccessClient::new(self.masters.clone()).timeout(TIMEOUT).whoami().await {
            Ok(me) => self.credential = me.name.map(|name| (name, me.grants)),
            Err(error) => tracing::debug!(%error, "cannot read the scheduler's permissions"),
        }
    }

    /// The framework's Unix user; `None` while the masters do not answer.
    pub(super) async fn user(&mut self, context: &mut Context<Message>) -> Option<String> {
        if self.user.is_none() && context.is_connected() {
            let mut operator = OperatorClient::new(self.masters.clone()).timeout(TIMEOUT);
            let frameworks = operator.get_frameworks().await.ok()?.frameworks;
            let mut infos = frameworks.into_iter().map(|framework| framework.framework_info);
            let own = infos.find(|info| info.id.as_ref() == context.framework_id());
            self.user = own.map(|info| info.user);
        }
        self.user.clone()
    }

    /// Takes these roles, and returns the framework's description with them.
    fn describe(&mut self, roles: BTreeSet<String>) -> Framework {
        self.active.retain(|role| roles.contains(role));
        self.subscribed = roles;
        let framework = self.framework.clone().roles(self.subscribed.iter().cloned());
        match &self.user {
            Some(user) => framework.user(user),
            None => framework,
        }
    }
}

impl Services {
    /// The scheduler's own role, those of its services, and those of volumes that it has yet to destroy.
    pub(super) fn roles_in_use(&self) -> BTreeSet<&str> {
        let default = self.roles.default.as_str();
        let services = self
            .plan
            .services()
            .values()
            .map(|service| service.spec.role_or(default));
        let volumes = self.plan.homes().doomed().map(|home| home.role_or(default));
        services.chain(volumes).chain([default]).collect()
    }

    /// The description for a SUBSCRIBE.
    pub(crate) fn description(&mut self) -> Framework {
        let own = (self.roles_in_use().len() == 1).then(|| self.roles.default.clone());
        self.roles.describe(own.into_iter().collect())
    }

    /// Prepares the next SUBSCRIBE after a disconnection.
    pub(super) fn reset_roles(&mut self, context: &mut Context<Message>) {
        self.drop_constraints(context);
        context.update_framework(self.description());
    }

    /// The masters refuse offer constraints for a role that the framework does not have.
    fn drop_constraints(&mut self, context: &mut Context<Message>) {
        if self.constraints.take().is_some() {
            context.constrain(None);
        }
    }

    /// Adds the roles in use to a new subscription.
    pub(super) async fn restore_roles(&mut self, context: &mut Context<Message>) {
        if self.roles.subscribed.is_empty() {
            self.roles.refresh().await;
        }
        self.update_roles(context).await;
    }

    /// Subscribes to the granted roles in use, and drops the others.
    pub(super) async fn update_roles(&mut self, context: &mut Context<Message>) {
        let roles = self.granted_roles();
        if context.is_connected() && roles != self.roles.subscribed {
            self.send_roles(context, roles).await;
        }
    }

    /// Follows grants that were missing, retries a refused update, and drops roles that are no longer in use.
    pub(super) async fn check_roles(&mut self, context: &mut Context<Message>) {
        let is_due = self.roles.refreshed_at.is_none_or(|at| at.elapsed() >= RETRY);
        let is_missing = self.granted_roles().len() < self.roles_in_use().len();
        if context.is_connected() && is_due && (is_missing || self.roles.is_update_refused) {
            self.roles.refresh().await;
            if std::mem::take(&mut self.roles.is_update_refused) {
                let roles = self.granted_roles();
                self.send_roles(context, roles).await;
            }
        }
        self.update_roles(context).await;
    }

    /// Notes that the masters refused an UPDATE_FRAMEWORK, so that they still have the roles from before.
    pub(super) fn update_refused(&mut self) {
        self.roles.is_update_refused = true;
        self.roles.constrains = false;
    }

    fn granted_roles(&self) -> BTreeSet<String> {
        let roles = self.roles_in_use().into_iter();
        let granted = roles.filter(|role| self.roles.role_refusal(role).is_none());
        granted.map(str::to_owned).collect()
    }

    async fn send_roles(&mut self, context: &mut Context<Message>, roles: BTreeSet<String>) {
        for reason in self
            .roles_in_use()
            .into_iter()
            .filter_map(|role| self.roles.role_refusal(role))
        {
            tracing::warn!(reason, "instances of a role cannot start");
        }
        // Older masters refuse an update that does not repeat the user.
        self.roles.user(context).await;
        self.drop_constraints(context);
        context.update_framework(self.roles.describe(roles));
        self.ask(context);
        self.publish(context);
    }
}

//! Role management for a scheduler that serves several roles. It subscribes to its default role, and to each role that
//! its workloads use and that its credential permits.
//!
//! The masters close a subscription when the permission for one of its roles is revoked, and a rejected SUBSCRIBE call
//! stops the scheduler. If workloads use roles other than the default, the scheduler therefore subscribes with no role
//! at all. It then adds the permitted roles with UPDATE_FRAMEWORK, whose rejection is harmless.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::v1::scheduler::Call;
use tokio::time::Instant;

use crate::operator::{AccessClient, OperatorClient};
use crate::{CallError, Caller, Context, Forbidden, Framework, Masters};

/// The timeout for requests to the masters. It is short, because the scheduler's event loop blocks on them.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How often to check whether a missing permission has been granted, and to retry a rejected UPDATE_FRAMEWORK.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The roles and the Unix user of a framework that [serves several roles](Framework::shared), and the permissions of
/// its scheduler's credential.
///
/// ```
/// use proffer_sdk::{Framework, Roles};
///
/// let mut roles = Roles::new("base", Framework::new("services"), "127.0.0.1:5050".parse()?);
/// let _for_subscribe = roles.reset(["base"]);
/// assert!(roles.subscribed().contains("base"));
/// let _for_subscribe = roles.reset(["web"]);
/// assert!(roles.subscribed().is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Roles {
    default_role: String,
    subscribed: BTreeSet<String>,
    framework: Framework,
    masters: Masters,
    /// The permissions of the scheduler's own credential, in the form of a [`Caller`] to reuse its checks. They count
    /// as unrestricted until the masters respond.
    permissions: Caller,
    /// The framework's Unix user. The masters fill it in and never change it.
    user: Option<String>,
    refreshed_at: Option<Instant>,
    is_update_rejected: bool,
}

impl Roles {
    /// Creates the roles of an unsubscribed framework. `default_role` is for workloads that name no role.
    pub fn new(default_role: impl Into<String>, framework: Framework, masters: Masters) -> Self {
        Self {
            default_role: default_role.into(),
            subscribed: BTreeSet::new(),
            framework: framework.gpus(),
            masters,
            permissions: Caller::unrestricted(),
            user: None,
            refreshed_at: None,
            is_update_rejected: false,
        }
    }

    /// Returns the default role for workloads. It always counts as in use.
    pub fn own(&self) -> &str {
        &self.default_role
    }

    /// Returns the subscribed roles, as last set by [`Self::reset`] or [`Self::update`].
    pub fn subscribed(&self) -> &BTreeSet<String> {
        &self.subscribed
    }

    /// Checks a role against the last known permissions of the credential.
    ///
    /// # Errors
    /// Fails if the role is not granted.
    pub fn check(&self, role: &str) -> Result<(), Forbidden> {
        self.permissions.run_as(role, None, None).map(drop)
    }

    /// Returns why no task can start in a role, with the command that grants the missing permission.
    pub fn missing_permission(&self, role: &str) -> Option<String> {
        self.check(role).err().map(|forbidden| Self::describe(&forbidden))
    }

    /// Describes an error of [`Self::check`] or [`Self::authorize`] for a user of the scheduler.
    pub fn describe(forbidden: &Forbidden) -> String {
        format!("the scheduler's credential lacks a permission: {forbidden}")
    }

    /// Checks that the scheduler may launch tasks in a role and, if `user` is given, as that Unix user. Asks the
    /// masters, unless no user is given and the framework is already subscribed to the role.
    ///
    /// # Errors
    /// Fails if the role or the user is not granted.
    pub async fn authorize(&mut self, role: &str, user: Option<&str>) -> Result<(), Forbidden> {
        if user.is_none() && self.subscribed.contains(role) {
            return Ok(());
        }
        self.refresh().await;
        self.permissions.run_as(role, user, user).map(drop)
    }

    /// Returns the framework's Unix user, which is fetched from the masters once.
    ///
    /// # Errors
    /// Fails if the user is not cached, and the framework is not subscribed or no master responds.
    pub async fn user<M>(&mut self, context: &mut Context<M>) -> Result<String, CallError> {
        if self.user.is_none() && context.is_connected() {
            let mut operator = OperatorClient::new(self.masters.clone()).timeout(TIMEOUT);
            let frameworks = operator.get_frameworks().await?.frameworks;
            let mut infos = frameworks.into_iter().map(|framework| framework.framework_info);
            let framework_info = infos.find(|info| info.id.as_ref() == context.framework_id());
            self.user = framework_info.map(|info| info.user);
        }
        let unknown = || CallError::NotSubscribed("the framework is not subscribed".to_owned());
        self.user.clone().ok_or_else(unknown)
    }

    /// Returns the framework for the next SUBSCRIBE. Call this at start-up and after a disconnection.
    pub fn reset<'a>(&mut self, in_use: impl IntoIterator<Item = &'a str>) -> Framework {
        let only_default = in_use.into_iter().all(|role| role == self.default_role);
        self.refreshed_at = None;
        self.build_framework(only_default.then(|| self.default_role.clone()).into_iter().collect())
    }

    /// Returns the framework for an UPDATE_FRAMEWORK, if the granted roles in use differ from the subscribed ones or
    /// the last update was rejected. Call this after subscribing, when the roles in use change, and periodically to
    /// pick up new grants.
    pub async fn update<M>(&mut self, context: &mut Context<M>, mut in_use: BTreeSet<String>) -> Option<Framework> {
        if !context.is_connected() {
            return None;
        }
        in_use.insert(self.default_role.clone());
        let is_due = self.refreshed_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL);
        let is_retry = is_due && std::mem::take(&mut self.is_update_rejected);
        if is_retry || is_due && !in_use.is_subset(&self.subscribed) {
            self.refresh().await;
        }
        let granted: BTreeSet<String> = in_use.iter().filter(|role| self.check(role).is_ok()).cloned().collect();
        if granted == self.subscribed && !is_retry {
            return None;
        }
        for reason in in_use.iter().filter_map(|role| self.check(role).err()) {
            tracing::warn!(%reason, "tasks cannot start in a role that the scheduler's credential does not grant");
        }
        // Older masters reject an update that omits the user.
        if let Err(error) = self.user(context).await {
            tracing::debug!(%error, "failed to read the framework's user");
        }
        Some(self.build_framework(granted))
    }

    /// Subscribes to the granted roles in use, and unsubscribes from all others. Returns true if it sent an update. Call
    /// it at the same times as [`Self::update`]. The demand of a role is declared as soon as it is subscribed.
    pub async fn sync<M>(&mut self, context: &mut Context<M>, in_use: BTreeSet<String>) -> bool {
        let framework = self.update(context, in_use).await;
        framework.map(|framework| context.update_framework(framework)).is_some()
    }

    /// Prepares the next SUBSCRIBE. Call it from [`Scheduler::disconnected`](crate::Scheduler::disconnected).
    pub fn disconnected<M>(&mut self, context: &mut Context<M>, in_use: &BTreeSet<String>) {
        context.update_framework(self.reset(in_use.iter().map(String::as_str)));
    }

    /// Schedules a retry if the call was an UPDATE_FRAMEWORK. Call it from
    /// [`Scheduler::rejected`](crate::Scheduler::rejected).
    pub fn rejected(&mut self, call: &Call) {
        self.is_update_rejected |= call.update_framework.is_some();
    }

    /// Records that the masters rejected an UPDATE_FRAMEWORK and still have the previous roles.
    pub fn update_refused(&mut self) {
        self.is_update_rejected = true;
    }

    /// Fetches the credential's permissions, and keeps the old ones on failure.
    async fn refresh(&mut self) {
        self.refreshed_at = Some(Instant::now());
        if !matches!(self.masters.credential(), Ok(Some(_))) {
            return;
        }
        match AccessClient::new(self.masters.clone()).timeout(TIMEOUT).whoami().await {
            Ok(me) => {
                self.permissions = me
                    .name
                    .map_or_else(Caller::unrestricted, |name| Caller::new(name, me.grants))
            }
            Err(error) => tracing::debug!(%error, "failed to read the scheduler's permissions"),
        }
    }

    fn build_framework(&mut self, roles: BTreeSet<String>) -> Framework {
        self.subscribed = roles;
        let framework = self.framework.clone().roles(self.subscribed.iter().cloned());
        match &self.user {
            Some(user) => framework.user(user),
            None => framework,
        }
    }
}

//! Authorization of changes to services. It runs in the event loop, so a service cannot change between the check and
//! the write.
//!
//! The masters see only the scheduler's credential, not the caller's. So the scheduler itself checks that the caller
//! may use the service's role and Unix user, after it has filled in their defaults.

use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_proto::permissions::ROOT;
use proffer_sdk::{Caller, Context};

use super::errors::{Transient, conflict, unknown_service};
use super::installation_names::check_installation_rollback;
use super::{Message, RequestError, Services};
use crate::spec::{AffinityTo, ServiceSpec, marathon};
use crate::versions::{Change, Version, Versions};

impl Services {
    /// The role that owns a service id. That is the role of the service, even while it is being removed, or else the
    /// role of the persistent volumes that it left behind.
    pub(super) fn owner(&self, id: &str) -> Option<&str> {
        let default = self.roles.own();
        let service = self
            .plan
            .services()
            .get(id)
            .map(|service| service.spec.role_or(default));
        service.or_else(|| {
            self.plan
                .volume_sets()
                .of_service(id)
                .next()
                .map(|volume_set| volume_set.role_or(default))
        })
    }

    /// Checks that the caller may change or remove an existing service. A service that the caller may not list is
    /// reported as unknown.
    pub(super) fn require_run(&self, caller: &Caller, id: &str) -> Result<(), RequestError> {
        self.require(caller, Right::Run, id)
    }

    pub(super) fn require(&self, caller: &Caller, right: Right, id: &str) -> Result<(), RequestError> {
        let role = self
            .owner(id)
            .filter(|role| self.versions.contains_key(id) && caller.lists_in(role));
        let role = role.ok_or_else(|| unknown_service(id))?;
        caller.record_change(id, role);
        Ok(caller.require(right, role)?)
    }

    /// Authorizes a change. Returns the change with its defaults filled in, and the service's stored versions, if it
    /// exists.
    pub(super) async fn authorize(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        id: &str,
        mut change: Change,
    ) -> Result<(Change, Option<Versions>), RequestError> {
        let mut stored = self.versions.get(id).cloned();
        if let Change::Spec(spec) = &mut change {
            self.fill_in_role(caller, spec)?;
            spec.keep_autoscaled_count(stored.as_ref().map(|stored| &stored.current.spec));
            self.check_role(caller, spec)?;
            self.fill_in_user(context, caller, spec).await?;
            self.check_affinities(caller, spec)?;
            self.generated_values(id).check(&spec.generated)?;
            spec.check_expansion()?;
            if let Some(stored) = &mut stored {
                marathon::same_application(&stored.current.spec, spec)?;
                check_image_user(caller, stored, spec)?;
                if spec.role.is_some() {
                    stored.pin_role(self.roles.own());
                }
            }
            self.check_shares(context, caller, spec)?;
            self.check_claims(caller, spec)?;
            self.check_credential(spec).await?;
            return Ok((change, stored));
        }
        self.require_run(caller, id)?;
        if let (Change::Scale(_), Some(stored)) = (&change, &stored) {
            stored.current.spec.check_fixed_count()?;
        }
        // If the version to roll back to does not exist, a later step fails with a list of the available versions.
        if let Some(current) = &stored
            && let Some(after) = current.with_change(change.clone(), u64::MAX, 0)
        {
            let spec = &after.current.spec;
            self.check_role(caller, spec)?;
            if let Some(user) = self.host_user(context, caller, spec).await? {
                caller.run_as(spec.role_or(self.roles.own()), Some(&user), Some(&user))?;
            }
            self.check_rollback(caller, current, &change)?;
            if matches!(change, Change::Rollback(_)) {
                check_installation_rollback(&current.current.spec, spec)?;
            }
            // An automatic rollback must go ahead. A claim that it loses is shown to the owner.
            if matches!(change, Change::Scale(instances) if instances > current.current.spec.instances)
                || matches!(change, Change::Rollback(_))
            {
                self.check_shares(context, caller, spec)?;
                self.check_claims(caller, spec)?;
            }
            if spec.instances > current.current.spec.instances {
                spec.check_expansion()?;
            }
            // Scaling down launches nothing.
            if !matches!(change, Change::Scale(instances) if instances <= current.current.spec.instances) {
                self.check_credential(spec).await?;
            }
        }
        Ok((change, stored))
    }

    /// Fills in the service's role. The scheduler's own role is stored only if the user named it, so that older
    /// schedulers can read the service.
    pub(super) fn fill_in_role(&self, caller: &Caller, spec: &mut ServiceSpec) -> Result<(), RequestError> {
        let default = self.roles.own();
        let owner = self.owner(&spec.id);
        let visible = owner.filter(|role| caller.lists_in(role));
        let role = spec
            .role
            .as_deref()
            .or(visible)
            .unwrap_or_else(|| caller.default_role(default));
        caller.record_change(&spec.id, role);
        caller.require(Right::Run, role)?;
        if owner != visible {
            let message = format!(
                "the name `{}` is taken; choose another `id`, or for a package another --name",
                spec.id
            );
            return Err(conflict("id", message));
        }
        let current = self.versions.get(&spec.id).map(|stored| &stored.current.spec);
        if role != default || current.is_some_and(|current| current.role.is_some()) {
            spec.role = Some(role.to_owned());
        }
        Ok(())
    }

    /// Moving a service to another role needs `run` for both roles, and is impossible with persistent volumes.
    fn check_role(&self, caller: &Caller, spec: &ServiceSpec) -> Result<(), RequestError> {
        let default = self.roles.own();
        let role = spec.role_or(default);
        caller.require(Right::Run, role)?;
        if let Some(owner) = self.owner(&spec.id).filter(|owner| *owner != role) {
            caller.require(Right::Run, owner)?;
            let mut volume_sets = self.plan.volume_sets().of_service(&spec.id);
            if let Some(volume_set) = volume_sets.find(|volume_set| volume_set.role_or(default) != role) {
                let reserved = volume_set.role_or(default);
                let problem = format!(
                    "is {role:?}, but the persistent volumes of `{}` are reserved for {reserved:?}",
                    spec.id
                );
                let accepted = format!("{reserved:?}, or another `id`");
                return Err(Rejection::new("role", problem, accepted).into());
            }
        }
        self.check_installation_name(spec)?;
        if role == "*" && !spec.is_stateful() && spec.references().members {
            let problem = "is `*`, which cannot reserve the ports that `{{members}}` lists";
            let accepted = "a named role, or a scheduler started with `--role NAME`";
            return Err(Rejection::new("role", problem, accepted).into());
        }
        let persistent = spec.volumes.iter().position(|volume| volume.persistent_mib().is_some());
        if let Some(index) = persistent.filter(|_| role == "*") {
            let field = format!("volumes[{index}].persistent");
            let accepted = "a service with a `role`, or a scheduler started with `--role NAME`";
            return Err(Rejection::new(field, "needs a role that can reserve disk, which `*` cannot", accepted).into());
        }
        Ok(())
    }

    /// Checks the user of the commands without an image. If the specification names no user and the caller may not use
    /// the framework's user, the commands get the caller's default user. A service that has a user never falls back to
    /// the framework's, or an administrator who runs a team's file would change it. Images keep their own users.
    async fn fill_in_user(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        spec: &mut ServiceSpec,
    ) -> Result<(), RequestError> {
        let Some(user) = self.host_user(context, caller, spec).await? else {
            return Ok(());
        };
        let requested_user = spec.user_of(None);
        let granted = caller.run_as(spec.role_or(self.roles.own()), requested_user, Some(&user))?;
        if requested_user.is_none() {
            let role = spec.role_or(self.roles.own());
            let current = self.versions.get(&spec.id).map(|stored| &stored.current.spec);
            let current = current.filter(|current| current.role_or(self.roles.own()) == role);
            let kept = current.and_then(host_user_of).flatten();
            let kept = kept
                .filter(|kept| caller.run_as(role, Some(*kept), Some(*kept)).is_ok())
                .map(str::to_owned);
            let has_image = spec.images().any(|image| image.is_some());
            let field = if has_image { &mut spec.host_user } else { &mut spec.user };
            *field = granted.user.or(kept);
        }
        Ok(())
    }

    /// The user that commands without an image would run as; `None` if there is nothing to check.
    async fn host_user(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        spec: &ServiceSpec,
    ) -> Result<Option<String>, RequestError> {
        if spec.images().all(|image| image.is_some()) {
            return Ok(None);
        }
        match spec.user_of(None) {
            Some(user) => Ok(Some(user.to_owned())),
            // The administrator, and any caller if authentication is not required, may use every user. So skip the
            // request to the masters.
            None if caller.name().is_none() => Ok(Some(ROOT.to_owned())),
            None => self
                .roles
                .user(context)
                .await
                .map(Some)
                .map_err(|_| Transient::NoMaster.into()),
        }
    }

    /// An affinity counts only instances of the same role, because it would reveal where others run.
    fn check_affinities(&self, caller: &Caller, spec: &ServiceSpec) -> Result<(), Rejection> {
        let role = spec.role_or(self.roles.own());
        for (index, affinity) in spec.affinity.iter().enumerate() {
            if let AffinityTo::Service { service } = &affinity.to
                && *service != spec.id
                && let Some(other) = self
                    .owner(service)
                    .filter(|other| *other != role && caller.lists_in(other))
            {
                let problem = format!("is {service:?}, which has the role {other}");
                let accepted = format!("a service of the role {role}");
                return Err(Rejection::new(format!("affinity[{index}].service"), problem, accepted));
            }
        }
        Ok(())
    }

    /// A rollback restores the role and the user that an earlier author had. The team may have lost them since.
    fn check_rollback(&self, caller: &Caller, stored: &Versions, change: &Change) -> Result<(), Rejection> {
        let number = stored.target(change).filter(|_| matches!(change, Change::Rollback(_)));
        let Some(target) = stored.history.iter().find(|past| Some(past.version) == number) else {
            return Ok(());
        };
        let (default, current, spec) = (self.roles.own(), &stored.current.spec, &target.spec);
        let user = host_user_of(spec);
        let problem = match () {
            () if !may_lend(caller, target) => return Ok(()),
            () if spec.role_or(default) != current.role_or(default) => "role",
            () if user.is_some() && user != host_user_of(current) => "Unix user",
            () => return Ok(()),
        };
        let (id, number) = (&spec.id, target.version);
        Err(Rejection::new(
            "version",
            format!("is {number}, which is by another author and has another {problem}"),
            format!(
                "its specification, once you have read it: `proffer service inspect {id} {number} | proffer service run -`"
            ),
        ))
    }

    /// Rejects a role or user that the scheduler's own credential lacks.
    async fn check_credential(&mut self, spec: &ServiceSpec) -> Result<(), RequestError> {
        let role = spec.role_or(self.roles.own()).to_owned();
        let has_command = spec.images().any(|image| image.is_none());
        let user = spec.user_of(None).filter(|_| has_command);
        let authorized = self.roles.authorize(&role, user).await;
        authorized.map_err(|forbidden| RequestError::Forbidden(proffer_sdk::Roles::describe(&forbidden)))
    }
}

/// Returns true if the caller may have permissions that the author of a version lacks: it is someone else, and is not
/// confined to one role.
fn may_lend(caller: &Caller, version: &Version) -> bool {
    version.author.is_some() && version.author.as_deref() != caller.name() && caller.default_role("").is_empty()
}

/// The user of an image needs no grant, so it must not become a user of the host through another caller's change.
fn check_image_user(caller: &Caller, stored: &Versions, spec: &ServiceSpec) -> Result<(), Rejection> {
    let current = &stored.current.spec;
    let is_new_on_host = host_user_of(current).is_none() && host_user_of(spec).is_some();
    let mut versions = stored.history.iter().chain([&stored.current]);
    let inherited = spec
        .user
        .as_ref()
        .filter(|_| spec.user == current.user && spec.host_user.is_none());
    match inherited.filter(|_| is_new_on_host && versions.any(|version| may_lend(caller, version))) {
        Some(user) => Err(Rejection::new(
            "user",
            format!("is {user:?}, which another author chose for an image, and would now apply on the host"),
            "a `host_user` for the commands without an image",
        )),
        None => Ok(()),
    }
}

/// The user that a specification names for its commands without an image; `None` if it has no such command.
fn host_user_of(spec: &ServiceSpec) -> Option<Option<&str>> {
    spec.images().any(|image| image.is_none()).then(|| spec.user_of(None))
}

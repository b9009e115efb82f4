//! Authorization of changes to services. It runs in the event loop, so a service cannot change between the check and
//! the write.
//!
//! The masters see only the scheduler's credential, not the caller's. So the scheduler itself checks that the caller
//! may use the service's role and Unix user, after it has filled in their defaults. A *team* is a top-level role with
//! its descendants.

use proffer_proto::access::Right;
use proffer_proto::permissions::ROOT;
use proffer_proto::{Rejection, roles};
use proffer_sdk::{Caller, Context};

use super::{ChangeError, Message, Services};
use crate::per_agent::AgentList;
use crate::spec::{AffinityTo, ServiceSpec, marathon};
use crate::versions::{Change, Versions};

/// The instance limits for each team and for the whole scheduler. Each instance uses the scheduler's memory, even if it
/// never starts.
const INSTANCES_MAX: Limit = Limit {
    per_team: 200_000,
    total: 500_000,
};

/// The limit on roles in use.
const ROLES_MAX: Limit = Limit {
    per_team: 100,
    total: 1_000,
};

struct Limit {
    per_team: u64,
    total: u64,
}

impl Limit {
    /// Checks both limits. `amounts` has the usage by role. The per-team limit is checked only for the team that
    /// contains `role`.
    fn check<'a>(
        &self,
        field: &str,
        role: &str,
        amounts: impl Iterator<Item = (&'a str, u64)>,
    ) -> Result<(), Rejection> {
        let team = roles::team(role);
        let (mut per_team, mut total) = (0, 0);
        for (role, amount) in amounts {
            per_team += if roles::team(role) == team { amount } else { 0 };
            total += amount;
        }
        let accepted = match (per_team > self.per_team, total > self.total) {
            (true, _) => format!("up to {} in the role {team} and below it", self.per_team),
            (_, true) => format!("up to {} in one scheduler", self.total),
            _ => return Ok(()),
        };
        Err(Rejection::new(field, "exceeds the scheduler's limit", accepted))
    }
}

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
    pub(super) fn require_run(&self, caller: &Caller, id: &str) -> Result<(), ChangeError> {
        let role = self
            .owner(id)
            .filter(|role| self.versions.contains_key(id) && caller.lists_in(role));
        let role = role.ok_or_else(|| ChangeError::Unknown(id.to_owned()))?;
        Ok(caller.require(Right::Run, role)?)
    }

    /// Authorizes a change. Returns the change with its defaults filled in, and the service's stored versions, if it
    /// exists.
    pub(super) async fn admit(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        id: &str,
        mut change: Change,
    ) -> Result<(Change, Option<Versions>), ChangeError> {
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
                if spec.role.is_some() {
                    stored.pin_role(self.roles.own());
                }
            }
            self.check_totals(spec)?;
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
            self.check_totals(spec)?;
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
    fn fill_in_role(&self, caller: &Caller, spec: &mut ServiceSpec) -> Result<(), ChangeError> {
        let default = self.roles.own();
        let owner = self.owner(&spec.id);
        let visible = owner.filter(|role| caller.lists_in(role));
        let role = spec
            .role
            .as_deref()
            .or(visible)
            .unwrap_or_else(|| caller.default_role(default));
        caller.require(Right::Run, role)?;
        if owner != visible {
            return Err(ChangeError::Taken(spec.id.clone()));
        }
        let current = self.versions.get(&spec.id).map(|stored| &stored.current.spec);
        if role != default || current.is_some_and(|current| current.role.is_some()) {
            spec.role = Some(role.to_owned());
        }
        Ok(())
    }

    /// Moving a service to another role needs `run` for both roles, and is impossible with persistent volumes.
    fn check_role(&self, caller: &Caller, spec: &ServiceSpec) -> Result<(), ChangeError> {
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
    /// the framework's user, the commands get the caller's default user. Images keep their own users.
    async fn fill_in_user(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        spec: &mut ServiceSpec,
    ) -> Result<(), ChangeError> {
        let Some(user) = self.host_user(context, caller, spec).await? else {
            return Ok(());
        };
        let requested_user = spec.user_of(None);
        let granted = caller.run_as(spec.role_or(self.roles.own()), requested_user, Some(&user))?;
        if requested_user.is_none() {
            let has_image = spec.images().any(|image| image.is_some());
            let field = if has_image { &mut spec.host_user } else { &mut spec.user };
            *field = granted.user;
        }
        Ok(())
    }

    /// The user that commands without an image would run as; `None` if there is nothing to check.
    async fn host_user(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        spec: &ServiceSpec,
    ) -> Result<Option<String>, ChangeError> {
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
                .map_err(|_| ChangeError::NoMaster),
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

    /// Checks the scheduler-wide limits if the change increases their usage.
    fn check_totals(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let default = self.roles.own();
        let role = spec.role_or(default);
        let mut roles = self.roles_in_use();
        if roles.insert(role.to_owned()) {
            ROLES_MAX.check("role", role, roles.iter().map(|role| (role.as_str(), 1)))?;
        }
        let current = self.versions.get(&spec.id).map(|stored| &stored.current.spec);
        let agents = self.plan.agents().map_or(0, AgentList::count) as u64;
        let most = |spec: &ServiceSpec| {
            if spec.per_agent {
                agents
            } else {
                spec.instances_max().into()
            }
        };
        if current.is_some_and(|current| current.role_or(default) == role && most(current) >= most(spec)) {
            return Ok(());
        }
        let others = self.versions.values().map(|stored| &stored.current.spec);
        let all = others.filter(|other| other.id != spec.id).chain([spec]);
        INSTANCES_MAX.check(
            "instances",
            role,
            all.map(|service| (service.role_or(default), most(service))),
        )
    }

    /// Rejects a role or user that the scheduler's own credential lacks.
    async fn check_credential(&mut self, spec: &ServiceSpec) -> Result<(), ChangeError> {
        let role = spec.role_or(self.roles.own()).to_owned();
        let has_command = spec.images().any(|image| image.is_none());
        let user = spec.user_of(None).filter(|_| has_command);
        let authorized = self.roles.authorize(&role, user).await;
        authorized.map_err(|forbidden| ChangeError::Forbidden(proffer_sdk::Roles::describe(&forbidden)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_counts_a_role_with_those_below_it_and_all_roles_together() {
        let check = |amounts: &[(&str, u64)]| INSTANCES_MAX.check("instances", "a/x", amounts.iter().copied()).is_ok();
        assert!(check(&[("a", 100_000), ("a/x", 100_000), ("ab", 300_000)]));
        assert!(!check(&[("a/y", 100_001), ("a/x", 100_000)]));
        assert!(!check(&[("b", 500_000), ("a/x", 1)]));
    }
}

//! Framework ownership, and authorization of calls that name a framework or task by id.
//!
//! The checks use only the data that the masters have stored about the framework, and never trust the data in the call.
//!
//! A framework's owner is stored as a principal name. An administrator can remove that principal and create another
//! with the same name. So if the principal was created after the framework, it counts as the owner only while it has
//! the `run` permission for every role that the framework uses.

use std::collections::BTreeSet;

use proffer_proto::access::{Principal, Right};
use proffer_proto::permissions::{framework_roles, is_shared, shell_word};
use proffer_proto::v1::master::call::{KillTask, Teardown};
use proffer_proto::v1::{FrameworkId, FrameworkInfo};

use super::forbidden;
use super::forwarded_requests::served_roles;
use super::permissions::{ALL, Permissions};
use crate::calls::{LeaderState, kill};
use crate::cluster::frameworks;
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::framework::Framework;
use crate::state::registry::{OWNED_PREFIX, Registry};

/// The permission checks of one caller on one framework.
pub(super) struct FrameworkAccess<'a> {
    caller: &'a Caller,
    permissions: Permissions<'a>,
    info: &'a FrameworkInfo,
    /// The roles in which a *shared scheduler* (one that serves several teams) may run workloads. Empty for other
    /// frameworks.
    served: Vec<&'a str>,
    /// Every role in which the framework may have had tasks.
    roles: BTreeSet<&'a str>,
}

/// The reason why a caller may not act on a role of a framework.
pub(super) enum Denial<'a> {
    /// The caller may list this role, but lacks the permission for it.
    Role(&'a str),
    /// The caller may list the framework, but not one of the roles.
    HiddenRole,
    /// The caller may not list the framework.
    HiddenFramework,
}

impl<'a> FrameworkAccess<'a> {
    /// Prepares the checks for a registered framework.
    pub(super) fn new(registry: &'a Registry, caller: &'a Caller, framework: &'a Framework) -> Self {
        let mut target = Self::from_info(registry, caller, &framework.info);
        target
            .roles
            .extend(framework.framework_roles.keys().map(String::as_str));
        target
    }

    /// Prepares the checks for a removed framework, of which only the `FrameworkInfo` remains.
    pub(super) fn from_info(registry: &'a Registry, caller: &'a Caller, info: &'a FrameworkInfo) -> Self {
        let served = match is_shared(info) {
            true => served_roles(&registry.access, info),
            false => Vec::new(),
        };
        Self {
            caller,
            permissions: Permissions::of(&registry.access, caller),
            info,
            roles: framework_roles(info).chain(served.iter().copied()).collect(),
            served,
        }
    }

    /// Checks a permission for the whole framework. A framework without roles needs the permission for every role.
    pub(super) fn check_all(&self, right: Right) -> Result<(), Denial<'a>> {
        match self.roles.is_empty() {
            true => self.check(right, [ALL]),
            false => self.check(right, self.roles.iter().copied()),
        }
    }

    /// Checks that the caller has a permission for each of these roles. The framework's own principal implicitly has
    /// every permission in the roles for which it has the `run` permission.
    pub(super) fn check(&self, right: Right, roles: impl IntoIterator<Item = &'a str>) -> Result<(), Denial<'a>> {
        let is_principal = self.permissions.owns(self.info.principal());
        let is_allowed =
            |role: &str| self.permissions.may(right, role) || is_principal && self.permissions.may(Right::Run, role);
        let denied: Vec<&str> = roles.into_iter().filter(|role| !is_allowed(role)).collect();
        match denied.first() {
            None => Ok(()),
            Some(_) if !self.is_visible() => Err(Denial::HiddenFramework),
            Some(role) if denied.iter().all(|role| self.may_list(role)) => Err(Denial::Role(role)),
            Some(_) => Err(Denial::HiddenRole),
        }
    }

    fn may_list(&self, role: &str) -> bool {
        self.permissions.may(Right::List, role) || self.permissions.may(Right::Run, role)
    }

    fn is_visible(&self) -> bool {
        let is_served =
            matches!(self.permissions, Permissions::Of(principal) if principal.grants.overlaps(&self.served));
        is_served || self.permissions.may_all(Right::List) || self.roles.iter().any(|role| self.may_list(role))
    }

    /// Builds the response to a denied call. `field` is the part of the call that names the framework.
    pub(super) fn deny(&self, right: Right, denial: &Denial<'_>, field: &str) -> Answer {
        match denial {
            Denial::Role(role) => forbidden(self.caller, right, role),
            Denial::HiddenRole => forbidden(self.caller, right, ALL),
            Denial::HiddenFramework => {
                let id = self.info.id.clone().unwrap_or_default();
                Answer::Rejected(frameworks::unknown_framework(&id).within(field))
            }
        }
    }
}

/// Checks that a principal may subscribe under this framework id.
pub(super) fn check_subscribe(
    leader: &LeaderState,
    registry: &Registry,
    caller: &Caller,
    id: &FrameworkId,
) -> Result<(), Answer> {
    let Permissions::Of(principal) = Permissions::of(&registry.access, caller) else {
        return Ok(());
    };
    let namespace = format!("{OWNED_PREFIX}{id}");
    let is_handed_over = principal.grants.namespaces.contains(&namespace);
    let unknown = || Answer::Rejected(frameworks::unknown_framework(id));
    let Some(slot) = leader.framework_ids.get(id) else {
        // A Mesos scheduler may choose its id. With the id of a removed framework that the registry no longer lists, it
        // would get scoped tokens for that framework's sandboxes.
        let is_reserved = has_cluster_prefix(leader, id) && !registry.is_completed(id);
        return match is_reserved && !is_handed_over {
            true => Err(unknown()),
            false => Ok(()),
        };
    };
    let framework = &leader.frameworks[*slot];
    let owner = registry.access.principal(framework.info.principal());
    let other_owner = owner.filter(|owner| owner.name != principal.name);
    let is_adopted = || owner.is_none() && !registry.access.is_closed() && may_run_all(leader, principal, framework);
    if other_owner.is_none() && (is_handed_over || is_owner(leader, registry, principal, framework) || is_adopted()) {
        return Ok(());
    }
    if !FrameworkAccess::new(registry, caller, framework).is_visible() {
        return Err(unknown());
    }
    let name = &principal.name;
    Err(Answer::Forbidden(match other_owner {
        Some(owner) => format!("the framework {id} belongs to {}, not to {name}", owner.name),
        None => format!(
            "the framework {id} does not belong to {name}; an administrator can run \"proffer access grant {name} --namespace {}\"",
            shell_word(&namespace)
        ),
    }))
}

/// Checks an operator's TEARDOWN.
pub(super) fn check_teardown(
    leader: &LeaderState,
    registry: &Registry,
    caller: &Caller,
    call: &Teardown,
) -> Result<(), Answer> {
    let Some(slot) = leader.framework_ids.get(&call.framework_id) else {
        return Ok(());
    };
    let framework = &leader.frameworks[*slot];
    let target = FrameworkAccess::new(registry, caller, framework);
    if matches!(target.permissions, Permissions::Of(principal) if is_owner(leader, registry, principal, framework)) {
        return Ok(());
    }
    let checked = target.check_all(Right::Manage);
    checked.map_err(|denial| target.deny(Right::Manage, &denial, "teardown"))
}

/// Checks an operator's KILL_TASK. A caller who may change a workload of a shared scheduler may also kill its tasks.
pub(super) fn check_kill_task(
    leader: &LeaderState,
    registry: &Registry,
    caller: &Caller,
    call: &KillTask,
) -> Result<(), Answer> {
    let Some(slot) = leader.framework_ids.get(&call.framework_id) else {
        return Ok(());
    };
    let framework = &leader.frameworks[*slot];
    let target = FrameworkAccess::new(registry, caller, framework);
    let task = framework.tasks.get(&call.task_id);
    let denial = match task.map(|task| leader.framework_roles[leader.tasks[task].framework_role].role.as_str()) {
        Some(role) if is_shared(&framework.info) && target.permissions.may(Right::Run, role) => return Ok(()),
        Some(role) => match target.check(Right::Manage, [role]) {
            Ok(()) => return Ok(()),
            Err(denial) => denial,
        },
        // The task may be on an agent that has not reregistered, in any of the framework's roles.
        None if target.check_all(Right::Manage).is_ok() => return Ok(()),
        None if target.is_visible() => Denial::HiddenRole,
        None => Denial::HiddenFramework,
    };
    Err(match denial {
        Denial::HiddenRole => Answer::Rejected(kill::unknown_task(&call.task_id).within("kill_task")),
        denial => target.deny(Right::Manage, &denial, "kill_task"),
    })
}

fn is_owner(leader: &LeaderState, registry: &Registry, principal: &Principal, framework: &Framework) -> bool {
    let stored = registry.frameworks.get(&framework.id);
    let is_older = stored.is_some_and(|stored| principal.created_ms <= stored.registered_ms);
    Permissions::Of(principal).owns(framework.info.principal())
        && (is_older || may_run_all(leader, principal, framework))
}

/// Returns true if the principal may run in the framework's roles, and in former roles that still have tasks.
fn may_run_all(leader: &LeaderState, principal: &Principal, framework: &Framework) -> bool {
    let role_of_task = |task| leader.framework_roles[leader.tasks[task].framework_role].role.as_str();
    let mut roles = framework_roles(&framework.info).chain(framework.tasks.iter().map(role_of_task));
    roles.all(|role| principal.grants.may(Right::Run, role))
}

/// Returns true if an id has the prefix that this cluster's masters generate.
fn has_cluster_prefix(leader: &LeaderState, id: &FrameworkId) -> bool {
    id.value.split('-').next() == leader.incarnation.split('-').next()
}

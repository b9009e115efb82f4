//! Authorization of secrets by role: who may store them, and which tasks may use them.

use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_proto::internal::restore::{SecretVersion, SecretVersions, label_secrets};
use proffer_proto::internal::secret_template::references;
use proffer_proto::permissions::shell_word;
use proffer_proto::secrets::{NAMESPACE, in_executor, in_task, role_of};
use proffer_proto::v1::{ExecutorInfo, Secret, TaskInfo};

use super::namespaces::Keys;
use super::permissions::{ALL, Permissions, covers};
use super::required_permission::RequiredPermission;
use super::{forbidden, permit};
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::registry::Access;
use crate::state::step::Step;

/// Authorizes a call about secrets. A denial does not reveal whether the secret exists. Listings are filtered by
/// [`is_visible_to`].
pub(super) fn may_use(access: &Access, caller: &Caller, right: Right, keys: Keys<'_>) -> Result<(), Answer> {
    let permissions = Permissions::of(access, caller);
    let need = match (keys, permissions) {
        _ if permissions.has(Right::Admin) => return Ok(()),
        (Keys::One(name), _) if is_managed_by(permissions, name) => return Ok(()),
        (Keys::One(name), _) if right == Right::Read && is_visible_to(permissions, name) => return Ok(()),
        (Keys::One(name), Permissions::Of(_)) => match role_of(name) {
            Some(ALL) => RequiredPermission::Cluster(Right::Admin),
            Some(role) => return Err(forbidden(caller, Right::Run, role)),
            None => return Err(Answer::Rejected(invalid_name(name))),
        },
        _ => RequiredPermission::Run,
    };
    permit(access, caller, need).map_err(Answer::from)
}

/// Returns true if the caller may list a secret and see its version. A scheduler for all roles sees `all/NAME` too.
pub(crate) fn is_visible_to(permissions: Permissions<'_>, name: &str) -> bool {
    permissions.has(Right::Admin) || role_of(name).is_some_and(|role| permissions.may(Right::Run, role))
}

/// Returns true if the caller may store and remove a secret. That requires the `run` permission for the secret's
/// role, or the `admin` permission.
fn is_managed_by(permissions: Permissions<'_>, name: &str) -> bool {
    permissions.has(Right::Admin) || role_of(name).is_some_and(|role| role != ALL && permissions.may(Right::Run, role))
}

/// Returns the rejection for a secret name without a role.
pub(crate) fn invalid_name(name: &str) -> Rejection {
    let accepted = "ROLE/NAME, such as web/password: tasks in that role and its child roles may use the secret";
    Rejection::new("key", format!("is {name:?}"), accepted)
}

/// Checks that a task in this role may use the secrets that it names, and records their versions in it.
pub(crate) fn check_task(step: &Step<'_>, role: &str, task: &mut TaskInfo) -> Result<(), Rejection> {
    let mut checked = Ok(());
    let mut versions = SecretVersions::new();
    in_task(task, &mut |secret| {
        check(step, role, secret, &mut checked);
        versions.extend(references(secret).filter_map(|(name, _)| {
            let stored = step.registry.state.get(NAMESPACE, &name)?;
            Some((name, SecretVersion::new(stored.version, &stored.value)))
        }));
    });
    checked.map(|()| label_secrets(task, &versions))
}

/// Like `check_task`, for an executor.
pub(crate) fn check_executor(step: &Step<'_>, role: &str, executor: &mut ExecutorInfo) -> Result<(), Rejection> {
    let mut checked = Ok(());
    in_executor(executor, &mut |secret| check(step, role, secret, &mut checked));
    checked
}

/// Stores a rejection in `checked` if a task in `role` may not use the secret. The rejection does not reveal
/// whether another role's secret exists.
fn check(step: &Step<'_>, role: &str, secret: &Secret, checked: &mut Result<(), Rejection>) {
    if checked.is_ok() {
        *checked = references(secret).try_for_each(|(name, _)| check_name(step, role, &name));
    }
}

fn check_name(step: &Step<'_>, role: &str, name: &str) -> Result<(), Rejection> {
    let is_for_role = role_of(name).is_some_and(|owner| covers(owner, role));
    if !is_for_role || step.registry.state.get(NAMESPACE, name).is_none() {
        let problem = format!("is {name:?}, which is not a secret of role {role}");
        let accepted = if is_for_role {
            format!(
                "an existing one; store it with `proffer secret put {}`",
                shell_word(name)
            )
        } else {
            format!("one that \"proffer secret ls\" lists, such as \"{role}/NAME\"")
        };
        return Err(Rejection::new("secret", problem, accepted));
    }
    Ok(())
}

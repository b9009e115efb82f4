//! Authorization of schedulers: their principal, their roles and the Unix users of their tasks.

use proffer_proto::access::{Principal, Right};
use proffer_proto::permissions::DEFAULT_USER;
use proffer_proto::v1::{CommandInfo, ContainerInfo, ExecutorInfo, FrameworkInfo, TaskInfo, scheduler};
use proffer_proto::{Rejection, roles};

use super::permissions::{ALL, Permissions};
use super::required_permission::RequiredPermission;
use super::{ownership, permit};
use crate::allocation::offer_preferences;
use crate::calls::LeaderState;
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::registry::Access;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

/// Authorizes a SUBSCRIBE, and fills in defaults from the caller's credential.
pub(crate) fn authorize_subscribe(
    leader: &LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    call: &mut scheduler::Call,
) -> Result<(), Answer> {
    permit(&step.registry.access, caller, RequiredPermission::Run)?;
    let Some(subscribe) = &mut call.subscribe else {
        return Ok(());
    };
    if let Some(id) = &subscribe.framework_info.id {
        ownership::check_subscribe(leader, step.registry, caller, id)?;
    }
    let authorized = authorize_info(step, caller, &mut subscribe.framework_info);
    authorized.map_err(|rejection| Answer::Rejected(rejection.within("subscribe")))
}

/// Authorizes the principal, roles and user in a `FrameworkInfo`.
pub(crate) fn authorize_info(step: &Step<'_>, caller: &Caller, info: &mut FrameworkInfo) -> Result<(), Rejection> {
    if *caller == Caller::Administrator && info.user.is_empty() {
        info.user = DEFAULT_USER.to_owned();
    }
    let (Caller::Principal(name), Permissions::Of(principal)) =
        (caller, Permissions::of(&step.registry.access, caller))
    else {
        return Ok(());
    };
    let within = |rejection: Rejection| rejection.within("framework_info");
    match info.principal() {
        "" => info.principal = Some(name.to_string()),
        stated if stated == &**name => {}
        other => {
            let problem = format!("is {other:?}, but the credential belongs to {name}");
            let rejection = Rejection::new("principal", problem, format!("{name:?}, or none"));
            return Err(within(rejection));
        }
    }
    check_roles(principal, info).map_err(within)?;
    let registered = info.id.as_ref().and_then(|id| step.registry.frameworks.get(id));
    // A registered framework keeps its original user, so only a new framework's user is checked here. The user of each
    // task is checked at its launch.
    if registered.is_none() {
        if info.user.is_empty() {
            info.user = principal.grants.default_user().to_owned();
        }
        if !principal.grants.may_run_as(&info.user) {
            return Err(within(user_denied(principal, "user", &info.user)));
        }
    }
    Ok(())
}

fn check_roles(principal: &Principal, info: &FrameworkInfo) -> Result<(), Rejection> {
    let permissions = Permissions::Of(principal);
    let Some(role) = offer_preferences::roles_of(info)
        .into_iter()
        .find(|role| !permissions.may(Right::Run, role))
    else {
        return Ok(());
    };
    let field = match info.roles.iter().position(|role_name| *role_name == role) {
        Some(index) => format!("roles[{index}]"),
        None => "role".to_owned(),
    };
    let granted = principal.grants.roles(Right::Run);
    let granted: Vec<String> = granted
        .map(|granted| match granted {
            ALL | roles::ANY => granted.to_owned(),
            granted => format!("{granted} and below"),
        })
        .collect();
    let accepted = format!("for {}: {}", principal.name, granted.join(", "));
    Err(Rejection::new(field, format!("is {role:?}"), accepted))
}

/// Returns true if a scheduler that subscribed as this caller is still authorized.
pub(super) fn is_still_authorized(access: &Access, caller: &Caller, info: &FrameworkInfo) -> bool {
    Permissions::of(access, caller).satisfies(|principal| check_roles(principal, info).is_ok())
}

fn user_denied(principal: &Principal, field: &str, user: &str) -> Rejection {
    principal.grants.user_rejection(&principal.name, field, user)
}

/// Returns the principal whose grants restrict the framework, if any.
fn restricting_principal<'a>(leader: &LeaderState, step: &Step<'a>, slot: FrameworkSlot) -> Option<&'a Principal> {
    match &leader.frameworks[slot].caller {
        Some(Caller::Principal(name)) => step.registry.access.principal(name),
        _ => None,
    }
}

/// Authorizes the Unix user of a task, and fills in the default if it names none.
pub(crate) fn authorize_task_user(
    leader: &LeaderState,
    step: &Step<'_>,
    slot: FrameworkSlot,
    info: &mut TaskInfo,
) -> Result<(), Rejection> {
    let Some(principal) = restricting_principal(leader, step, slot) else {
        return Ok(());
    };
    let framework_user = &leader.frameworks[slot].info.user;
    if let Some(command) = &mut info.command
        && !has_image(info.container.as_deref())
    {
        check_user(principal, framework_user, command).map_err(|rejection| rejection.within("command"))?;
    }
    match &mut info.executor {
        Some(executor) => {
            let checked = authorize_executor_user(leader, step, slot, executor);
            checked.map_err(|rejection| rejection.within("executor"))
        }
        None => Ok(()),
    }
}

/// Like `authorize_task_user`, for an executor.
pub(crate) fn authorize_executor_user(
    leader: &LeaderState,
    step: &Step<'_>,
    slot: FrameworkSlot,
    info: &mut ExecutorInfo,
) -> Result<(), Rejection> {
    let Some(principal) = restricting_principal(leader, step, slot) else {
        return Ok(());
    };
    if has_image(info.container.as_deref()) {
        return Ok(());
    }
    let framework_user = &leader.frameworks[slot].info.user;
    match &mut info.command {
        Some(command) => {
            check_user(principal, framework_user, command).map_err(|rejection| rejection.within("command"))
        }
        // The default executor runs as the framework's user.
        None if principal.grants.may_run_as(framework_user) => Ok(()),
        None => Err(user_denied(principal, "command.user", framework_user)),
    }
}

fn check_user(principal: &Principal, framework_user: &str, command: &mut CommandInfo) -> Result<(), Rejection> {
    let requested = command.user.as_deref();
    if let Some(default) = principal
        .grants
        .check_user(&principal.name, requested, framework_user)?
    {
        command.user = Some(default.to_owned());
    }
    Ok(())
}

/// Returns the Unix user of an authorized task, or `None` if its image decides.
pub fn user_of<'a>(framework: &'a FrameworkInfo, task: &'a TaskInfo) -> Option<&'a str> {
    let (command, container) = match (&task.command, &task.executor) {
        (None, Some(executor)) => (&executor.command, &executor.container),
        (command, _) => (command, &task.container),
    };
    let requested = command.as_ref().and_then(|command| command.user.as_deref());
    match requested.filter(|user| !user.is_empty()) {
        None if has_image(container.as_deref()) => None,
        requested => Some(requested.unwrap_or(&framework.user)),
    }
}

/// Returns true if the container has an image. Its user needs no authorization, because the users inside an image are
/// unrelated to the host's users.
pub(crate) fn has_image(container: Option<&ContainerInfo>) -> bool {
    container.is_some_and(|container| {
        container.docker.is_some() || container.mesos.as_ref().is_some_and(|mesos| mesos.image.is_some())
    })
}

//! Authorization: decides which caller may make which call.
//!
//! The master's HTTP and gRPC servers authenticate the [`Caller`](crate::state::caller::Caller). This module authorizes
//! it against the current registry, because the decision depends on frameworks, roles and users.
//! [`Visibility`](crate::view::Visibility) filters the responses. The servers call [`permit`] directly for calls that
//! they handle themselves.

mod admin_calls;
mod call_table;
mod event_streams;
mod forwarded_requests;
mod grant_editing;
mod namespaces;
mod ownership;
mod permissions;
mod required_permission;
mod schedulers;
mod scoped_tokens;
pub(crate) mod secrets;
mod task_tokens;
mod unauthenticated;

use std::collections::BTreeMap;

use proffer_proto::access::Right;
use proffer_proto::v1::Resource;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::Type;

pub(crate) use admin_calls::{call, call_on_follower, on_committed, run_deferred};
pub use call_table::{METHODS, is_held, method, operator as operator_permission};
pub(crate) use event_streams::RevokedStreams;
pub(crate) use forwarded_requests::{authorize_ask, served_roles};
pub(crate) use namespaces::{authorize_state_call, authorize_watch};
pub use permissions::{ALL, Permissions, covers};
pub use required_permission::{RequiredPermission, WITHOUT_CREDENTIAL, name as right_name};
pub use schedulers::user_of;
pub(crate) use schedulers::{
    authorize_executor_user, authorize_info, authorize_subscribe, authorize_task_user, has_image,
};
pub use scoped_tokens::check_owners;

use crate::calls::LeaderState;
use crate::state::caller::Caller;
use crate::state::change_queue::ChangeQueue;
use crate::state::effect::Answer;
use crate::state::input::StreamId;
use crate::state::registry::Access as RegistryAccess;
use crate::state::step::Step;

/// The leader's in-memory authorization state. The rest is in the registry.
#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(super) changes: ChangeQueue<(Caller, proffer_proto::access::Call)>,
    /// The open operator streams and watches of the framework state.
    pub(super) streams: BTreeMap<StreamId, event_streams::Reader>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthError {
    /// Authentication is required.
    Unauthenticated,
    /// The caller is authenticated but lacks a permission.
    Forbidden(String),
}

impl AuthError {
    fn missing(caller: &Caller, right: Right) -> Self {
        AuthError::Forbidden(required_permission::refusal(caller.name(), right, None))
    }
}

impl From<AuthError> for Answer {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Unauthenticated => Answer::Unauthenticated,
            AuthError::Forbidden(reason) => Answer::Forbidden(reason),
        }
    }
}

/// Checks a permission without regard to specific roles or objects. Sufficient for cluster-wide calls, and for calls
/// whose response is filtered.
///
/// # Errors
/// The caller is unauthenticated or lacks the permission.
pub fn permit(access: &RegistryAccess, caller: &Caller, required: RequiredPermission) -> Result<(), AuthError> {
    let permissions = Permissions::of(access, caller);
    // The permission that the call needs, and others that suffice instead.
    let (right, alternatives): (Right, &[Right]) = match required {
        RequiredPermission::Public => return Ok(()),
        _ if matches!(permissions, Permissions::All) => return Ok(()),
        _ if matches!(permissions, Permissions::None) => return Err(AuthError::Unauthenticated),
        // Machines authenticate with certificates, which the transport checks.
        RequiredPermission::Master | RequiredPermission::Agent => return Err(AuthError::Unauthenticated),
        RequiredPermission::Authenticated
        | RequiredPermission::Stream
        | RequiredPermission::PerCall
        | RequiredPermission::State(_) => return Ok(()),
        RequiredPermission::Metrics => (Right::Metrics, &[Right::List, Right::Run]),
        RequiredPermission::AnyRole(Right::List) => (Right::List, &[Right::Run]),
        RequiredPermission::EachRoleOrOwner(right) => (right, &[Right::Run]),
        RequiredPermission::AnyRole(right)
        | RequiredPermission::EachRole(right)
        | RequiredPermission::Cluster(right) => (right, &[]),
        RequiredPermission::Run => (Right::Run, &[]),
    };
    match permissions.has(right) || alternatives.iter().any(|other| permissions.has(*other)) {
        true => Ok(()),
        false => Err(AuthError::missing(caller, right)),
    }
}

pub(crate) fn authorize_operator_call(
    leader: &LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    call: &Call,
) -> Result<(), Answer> {
    let (kind, access) = (call.r#type(), &step.registry.access);
    let required = call_table::operator(kind);
    let permitted = permit(access, caller, required).map_err(Answer::from);
    let permissions = Permissions::of(access, caller);
    if !matches!(permissions, Permissions::Of(_)) {
        return permitted;
    }
    let permitted_for_roles = match required {
        RequiredPermission::EachRole(right) => {
            let role = affected_roles(call)
                .into_iter()
                .find(|role| !permissions.may(right, role));
            role.map_or(Ok(()), |role| Err(forbidden(caller, right, &role)))
        }
        _ => match (kind, &call.teardown, &call.kill_task) {
            (Type::Teardown, Some(teardown), _) => ownership::check_teardown(leader, step.registry, caller, teardown),
            (Type::KillTask, _, Some(kill)) => ownership::check_kill_task(leader, step.registry, caller, kill),
            _ => Ok(()),
        },
    };
    match permitted_for_roles {
        // This refusal names the one role to grant, where that of `permit` names all roles.
        Err(Answer::Forbidden(_)) => permitted_for_roles,
        _ => permitted.and(permitted_for_roles),
    }
}

fn forbidden(caller: &Caller, right: Right, role: &str) -> Answer {
    Answer::Forbidden(required_permission::refusal(caller.name(), right, Some(role)))
}

/// Returns the roles whose quota, weight, reservations or volumes a call changes.
#[allow(deprecated)]
fn affected_roles(call: &Call) -> Vec<String> {
    let roles_in = |resources: &[Resource]| -> Vec<String> {
        let layers = resources.iter().flat_map(|resource| &resource.reservations);
        let legacy_roles = resources.iter().filter_map(|resource| resource.role.clone());
        layers
            .filter_map(|layer| layer.role.clone())
            .chain(legacy_roles)
            .collect()
    };
    let mut roles = Vec::new();
    let configs = call.update_quota.iter().flat_map(|update| &update.quota_configs);
    roles.extend(configs.map(|config| config.role.clone()));
    roles.extend(call.set_quota.iter().map(|set| set.quota_request.role().to_owned()));
    roles.extend(call.remove_quota.iter().map(|remove| remove.role.clone()));
    let weights = call.update_weights.iter().flat_map(|update| &update.weight_infos);
    roles.extend(weights.map(|weight| weight.role().to_owned()));
    let lists = [
        call.reserve_resources.as_ref().map(|reserve| &reserve.resources),
        call.reserve_resources.as_ref().map(|reserve| &reserve.source),
        call.unreserve_resources.as_ref().map(|unreserve| &unreserve.resources),
        call.create_volumes.as_ref().map(|create| &create.volumes),
        call.destroy_volumes.as_ref().map(|destroy| &destroy.volumes),
    ];
    roles.extend(lists.into_iter().flatten().flat_map(|list| roles_in(list)));
    if let Some(grow) = &call.grow_volume {
        roles.extend(roles_in(&[grow.volume.clone(), grow.addition.clone()]));
    }
    if let Some(shrink) = &call.shrink_volume {
        roles.extend(roles_in(std::slice::from_ref(&shrink.volume)));
    }
    // Unreserved resources need no role permission.
    roles.retain(|role| role != proffer_proto::roles::ANY || call.update_weights.is_some());
    roles
}

/// Authorizes and tracks an operator's event stream.
pub(crate) fn authorize_operator_stream(
    leader: &mut LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    stream: StreamId,
) -> Result<(), Answer> {
    permit(&step.registry.access, caller, call_table::operator(Type::Subscribe))?;
    leader
        .access
        .streams
        .insert(stream, event_streams::Reader::new(caller, None));
    Ok(())
}

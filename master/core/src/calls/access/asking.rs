//! Authorization of ASK: requests that the masters forward to a scheduler.

use std::borrow::Cow;

use proffer_proto::access::{Grants, Right};
use proffer_proto::permissions::{Scope, is_shared};
use proffer_proto::v1::FrameworkInfo;
use proffer_proto::v1::master::call;
use proffer_proto::v1::scheduler::event;

use super::grants::{ALL, Powers};
use super::{forbidden, permit, table};
use crate::calls::Leading;
use crate::cluster::frameworks;
use crate::ground::caller::Caller;
use crate::ground::effect::Answer;
use crate::ground::registry::Access;
use crate::ground::slots::FrameworkSlot;
use crate::ground::step::Step;

/// Checks a request, and returns an event with the caller's name and permissions.
///
/// A shared scheduler gets the requests of every caller with a role that it serves. For another scheduler the caller needs the right
/// for the role of the request's subject, or else for each role of the framework.
pub(crate) fn ask(
    leading: &Leading,
    step: &Step<'_>,
    caller: &Caller,
    slot: FrameworkSlot,
    call: &call::Ask,
) -> Result<event::Ask, Answer> {
    let access = &step.registry.access;
    permit(access, caller, table::operator(call::Type::Ask))?;
    let powers = Powers::of(access, caller);
    let grants = match powers {
        Powers::All => Cow::Owned(Grants::unrestricted()),
        Powers::Of(principal) => Cow::Borrowed(&principal.grants),
        Powers::Task(_) | Powers::None => Cow::Owned(Grants::default()),
    };
    let framework = &leading.frameworks[slot];
    let is_shared = is_shared(&framework.info);
    let subject = framework.subjects.at_path(&call.path);
    let claims = framework.claims.values().map(|claim| &leading.claims[*claim]);
    let roles: Vec<&str> = match subject.and_then(|subject| subject.role.as_deref()) {
        _ if is_shared => served_roles(access, &framework.info),
        Some(role) => vec![role],
        None => claims
            .filter(|claim| claim.subscribed)
            .map(|claim| claim.role.as_str())
            .collect(),
    };
    let is_own = powers.owns(framework.info.principal());
    let scope = if is_shared {
        Scope::Shared(&roles)
    } else {
        Scope::Roles(&roles)
    };
    let unknown = || Answer::Rejected(frameworks::unknown(&call.framework_id).within("ask"));
    match grants.admit(&call.method, scope) {
        _ if is_own => {}
        Ok(()) if roles.is_empty() => return Err(unknown()),
        Ok(()) => {}
        Err(denied) if denied.is_hidden => return Err(unknown()),
        Err(denied) => return Err(forbidden(caller, denied.right, denied.role)),
    }
    let mut ask = event::Ask {
        caller: match caller {
            Caller::Principal(name) => Some(name.to_string()),
            _ => None,
        },
        reads: Some(is_own || roles.iter().all(|role| grants.may_on_workload(Right::Read, role))),
        ..event::Ask::default()
    };
    grants.write_to(&mut ask);
    Ok(ask)
}

/// The roles in which a framework may run workloads: those of its principal, or every role if it has none.
pub(crate) fn served_roles<'a>(access: &'a Access, framework: &FrameworkInfo) -> Vec<&'a str> {
    match access.principal(framework.principal()) {
        Some(principal) => principal.grants.roles(Right::Run).collect(),
        None if framework.principal().is_empty() || !access.is_closed() => vec![ALL],
        None => Vec::new(),
    }
}

//! Authorization of the ASK call, an HTTP request that the master forwards to a scheduler.

use std::borrow::Cow;

use proffer_proto::access::{Grants, Right};
use proffer_proto::permissions::{NotForwarded, Recipient, subject_role};
use proffer_proto::v1::FrameworkInfo;
use proffer_proto::v1::master::call;
use proffer_proto::v1::scheduler::event;

use super::permissions::{ALL, Permissions};
use super::{call_table, permit};
use crate::calls::LeaderState;
use crate::cluster::frameworks;
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::registry::Access;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

/// Authorizes a forwarded request, by the same rule that a scheduler applies to requests on its own HTTP port. Returns
/// the event for the scheduler, with the caller's name and permissions filled in.
pub(crate) fn authorize_ask(
    leader: &LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    slot: FrameworkSlot,
    call: &call::Ask,
) -> Result<event::Ask, Answer> {
    let access = &step.registry.access;
    permit(access, caller, call_table::operator(call::Type::Ask))?;
    let (name, grants) = match Permissions::of(access, caller) {
        Permissions::All => (None, Cow::Owned(Grants::unrestricted())),
        Permissions::Of(principal) => (Some(principal.name.as_str()), Cow::Borrowed(&principal.grants)),
        Permissions::Task(_) | Permissions::None => (None, Cow::Owned(Grants::default())),
    };
    let framework = &leader.frameworks[slot];
    let workloads = framework.workloads.iter().map(|published| &*published.workload);
    let recipient = Recipient {
        framework: &framework.info,
        served: &served_roles(access, &framework.info),
        subject_role: subject_role(workloads, &call.path),
    };
    let forwarded = grants.forward(name, &call.method, recipient);
    forwarded.map_err(|denial| match denial {
        NotForwarded::Hidden => Answer::Rejected(frameworks::unknown_framework(&call.framework_id).within("ask")),
        NotForwarded::Forbidden(reason) => Answer::Forbidden(reason),
    })
}

/// Returns the roles in which a framework may run workloads: the roles for which its principal has the `run`
/// permission, or every role if the framework has no principal. An unknown principal gets no role if the cluster
/// requires authentication (`is_closed`), and every role otherwise.
pub(crate) fn served_roles<'a>(access: &'a Access, framework: &FrameworkInfo) -> Vec<&'a str> {
    match access.principal(framework.principal()) {
        Some(principal) => principal.grants.roles(Right::Run).collect(),
        None if framework.principal().is_empty() || !access.is_closed() => vec![ALL],
        None => Vec::new(),
    }
}

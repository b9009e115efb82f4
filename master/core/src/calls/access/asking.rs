//! Authorization of ASK: requests that the masters forward to a scheduler.

use std::borrow::Cow;

use proffer_proto::access::{Grants, Right};
use proffer_proto::permissions::{NotForwarded, Recipient, subject_role};
use proffer_proto::v1::FrameworkInfo;
use proffer_proto::v1::master::call;
use proffer_proto::v1::scheduler::event;

use super::grants::{ALL, Powers};
use super::{permit, table};
use crate::calls::Leading;
use crate::cluster::frameworks;
use crate::ground::caller::Caller;
use crate::ground::effect::Answer;
use crate::ground::registry::Access;
use crate::ground::slots::FrameworkSlot;
use crate::ground::step::Step;

/// Checks a request by the rule that control ports use too, and returns an event with the caller's name and permissions.
pub(crate) fn ask(
    leading: &Leading,
    step: &Step<'_>,
    caller: &Caller,
    slot: FrameworkSlot,
    call: &call::Ask,
) -> Result<event::Ask, Answer> {
    let access = &step.registry.access;
    permit(access, caller, table::operator(call::Type::Ask))?;
    let (name, grants) = match Powers::of(access, caller) {
        Powers::All => (None, Cow::Owned(Grants::unrestricted())),
        Powers::Of(principal) => (Some(principal.name.as_str()), Cow::Borrowed(&principal.grants)),
        Powers::Task(_) | Powers::None => (None, Cow::Owned(Grants::default())),
    };
    let framework = &leading.frameworks[slot];
    let subjects = framework.subjects.iter().map(|published| &*published.subject);
    let recipient = Recipient {
        framework: &framework.info,
        served: &served_roles(access, &framework.info),
        subject_role: subject_role(subjects, &call.path),
    };
    let forwarded = grants.forward(name, &call.method, recipient);
    forwarded.map_err(|refusal| match refusal {
        NotForwarded::Hidden => Answer::Rejected(frameworks::unknown(&call.framework_id).within("ask")),
        NotForwarded::Forbidden(why) => Answer::Forbidden(why),
    })
}

/// The roles in which a framework may run workloads: those of its principal, or every role if it has none.
pub(crate) fn served_roles<'a>(access: &'a Access, framework: &FrameworkInfo) -> Vec<&'a str> {
    match access.principal(framework.principal()) {
        Some(principal) => principal.grants.roles(Right::Run).collect(),
        None if framework.principal().is_empty() || !access.is_closed() => vec![ALL],
        None => Vec::new(),
    }
}

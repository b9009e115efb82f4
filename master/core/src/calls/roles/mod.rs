//! Roles: the quota and weight that operators set, and what each role uses.
//!
//! An order is checked against the registry, and against the agents and tasks that are known at that moment. Then it is
//! proposed as one change, so all roles that it names change, or none does. The next order waits for it, and is checked
//! against the result.

mod queries;
mod quota_calls;
mod quota_violations;
mod weights;

use std::collections::{BTreeSet, VecDeque};

use proffer_proto::registry::change::Body;
use proffer_proto::v1::master::{Response, response};
use proffer_proto::{Rejection, registry as wire};

use quota_violations::Violation;

pub(crate) use queries::{get_quota, get_weights, list};
pub(crate) use quota_calls::{of_removal, of_request, of_update};
pub(crate) use weights::of_call as weights;

use crate::allocation::quota;
use crate::calls::LeaderState;
use crate::calls::pending_calls::{Pending, propose};
use crate::cluster::event_recording;
use crate::state::effect::Answer;
use crate::state::feature_level;
use crate::state::input::RequestId;
use crate::state::step::Step;

/// The level of the registry that introduced quotas and weights.
const LEVEL: u32 = 3;

/// What a leader knows beside the registry.
#[derive(Debug, Default)]
pub(crate) struct Roles {
    /// A change is proposed; what comes meanwhile waits in the queue.
    in_flight: bool,
    queue: VecDeque<(Order, RequestId)>,
}

impl Roles {
    /// Every request that waits for a change of another.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = RequestId> {
        self.queue.iter().map(|(_, request)| *request)
    }
}

/// What an operator asks for; what can be checked without knowing the cluster is.
#[derive(Debug)]
pub(crate) enum Order {
    Quota(quota_calls::Order),
    Weights(Vec<wire::Weight>),
}

/// An operator's order.
pub(crate) fn order(leader: &mut LeaderState, step: &mut Step<'_>, order: Order, request: RequestId) {
    if let Err(why) = feature_level::check_at(step, LEVEL, "setting quotas or weights") {
        return step.effects.answer(request, Answer::Refused(why));
    }
    if leader.roles.in_flight {
        return leader.roles.queue.push_back((order, request));
    }
    match carry_out(leader, step, order) {
        Ok(Some(body)) => {
            leader.roles.in_flight = true;
            let roles = named(&body);
            let kind = match body {
                Body::SetWeights(_) => "weight-set",
                _ => "quota-set",
            };
            let event = event_recording::event(step, kind, event_recording::names(roles.iter().cloned()));
            propose(
                leader,
                step,
                body,
                Some(Box::new(event)),
                Pending::Roles(request, roles),
            );
        }
        Ok(None) => step.effects.answer(request, Answer::Accepted),
        Err(answer) => step.effects.answer(request, answer),
    }
}

/// What is to be proposed; nothing where all is so already.
fn carry_out(leader: &LeaderState, step: &Step<'_>, order: Order) -> Result<Option<Body>, Answer> {
    let known = &step.registry.roles;
    match order {
        Order::Weights(mut weights) => {
            weights.retain(|weight| known.weight(&weight.role) != weight.thousandths);
            Ok((!weights.is_empty()).then(|| Body::SetWeights(wire::SetWeights { weights })))
        }
        Order::Quota(order) => {
            order.check_presence(known)?;
            let violations = quota_violations::violations(leader, step, &order.asked);
            if order.dry_run {
                return Err(Answer::Response(Box::new(told(violations))));
            }
            if let Some(first) = violations.iter().find(|violation| !violation.forcible) {
                return Err(Answer::Rejected(first.rejection()));
            }
            if !violations.is_empty() && !order.force {
                return Err(Answer::Refused(refusal(&violations)));
            }
            let mut quotas: Vec<wire::Quota> = order.asked.into_iter().map(|asked| asked.quota).collect();
            quotas.retain(|quota| match known.quota(&quota.role) {
                Some(known) => known != quota,
                None => !quota.guarantees.is_empty() || !quota.limits.is_empty(),
            });
            Ok((!quotas.is_empty()).then(|| Body::SetQuotas(wire::SetQuotas { quotas })))
        }
    }
}

fn told(violations: Vec<Violation>) -> Response {
    Response {
        r#type: Some(response::Type::UpdateQuota as i32),
        update_quota: Some(response::UpdateQuota {
            violations: violations.into_iter().map(Violation::into_wire).collect(),
        }),
        ..Response::default()
    }
}

fn refusal(violations: &[Violation]) -> String {
    let list: Vec<String> = violations
        .iter()
        .map(|violation| violation.rejection().to_string())
        .collect();
    format!("{}; with `force` it is set all the same", list.join("; "))
}

/// The roles that a change is about.
fn named(body: &Body) -> Vec<String> {
    match body {
        Body::SetQuotas(set) => set.quotas.iter().map(|quota| quota.role.clone()).collect(),
        Body::SetWeights(set) => set.weights.iter().map(|weight| weight.role.clone()).collect(),
        _ => Vec::new(),
    }
}

/// The registry has what was proposed about these roles.
pub(crate) fn committed(leader: &mut LeaderState, step: &mut Step<'_>, request: RequestId, roles: &[String]) {
    step.effects.answer(request, Answer::Accepted);
    for role in roles {
        quota::apply_role(leader, step, role);
    }
    for role in roles {
        quota::rescind_over_limit(leader, step, role);
    }
    run_deferred(leader, step);
}

/// No order is on its way any more: the next one is carried out.
pub(crate) fn run_deferred(leader: &mut LeaderState, step: &mut Step<'_>) {
    leader.roles.in_flight = false;
    while !leader.roles.in_flight
        && let Some((waiting, request)) = leader.roles.queue.pop_front()
    {
        order(leader, step, waiting, request);
    }
}

/// The name of a role in a field.
fn check_role(role: &str) -> Result<(), Rejection> {
    proffer_proto::roles::check(role, "role")
}

/// The name of a role in the field of a list that names each once; `seen` are those before it.
fn check_role_once<'a>(role: &'a str, seen: &mut BTreeSet<&'a str>) -> Result<(), Rejection> {
    check_role(role)?;
    if !seen.insert(role) {
        return Err(Rejection::new("role", format!("is {role:?} again"), "each role once"));
    }
    Ok(())
}

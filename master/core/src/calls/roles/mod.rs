//! Operator calls for roles: quotas, task bounds, weights and usage.
//!
//! An update is validated against the registry and the currently known agents and tasks. It is then proposed as one
//! registry change, so it is atomic across the roles that it names. The next update waits until that change is
//! committed, and is validated against the result.

mod queries;
mod quota_calls;
mod quota_violations;
mod task_bounds;
mod weights;

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::v1::master::response::update_quota::Violation;
use proffer_proto::v1::master::{Response, response};

use quota_violations::to_rejection;

pub(crate) use queries::{get_quota, get_weights, list};
pub(crate) use quota_calls::{parse_remove_quota, parse_set_quota, parse_update_quota};
pub(crate) use weights::parse_weights;

use crate::allocation::quota;
use crate::calls::LeaderState;
use crate::calls::pending_calls::{Pending, propose};
use crate::cluster::event_recording;
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::feature_level;
use crate::state::input::{QuotaCall, RequestId};
use crate::state::step::Step;

/// The first registry level (format version) that supports quotas and weights.
const REQUIRED_LEVEL: u32 = 3;

/// An operator's update, validated as far as possible without the cluster state.
#[derive(Debug)]
pub(crate) enum RoleUpdate {
    Quota(quota_calls::QuotaUpdate),
    Weights(Vec<wire::Weight>),
}

/// Handles a call of the `Quotas` service.
pub(crate) fn quota_call(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    call: QuotaCall,
) {
    let answer = match call {
        QuotaCall::ListTaskBounds => task_bounds::list(step, caller),
        QuotaCall::Update(call) => match task_bounds::parse_update(step, caller, &call) {
            Ok(change) => return update(leader, step, RoleUpdate::Quota(change), request),
            Err(answer) => answer,
        },
    };
    step.effects.answer(request, answer);
}

/// Validates and proposes an update.
pub(crate) fn update(leader: &mut LeaderState, step: &mut Step<'_>, change: RoleUpdate, request: RequestId) {
    if let Err(reason) = feature_level::require(step, REQUIRED_LEVEL, "setting quotas or weights") {
        return step.effects.answer(request, Answer::FailedPrecondition(reason));
    }
    if leader.roles.change_pending {
        return leader.roles.waiting.push_back((request, change));
    }
    match plan_change(leader, step, change) {
        Ok(Some(body)) => {
            leader.roles.change_pending = true;
            let roles = affected_roles(&body);
            let kind = match body {
                Body::SetWeights(_) => "weight-set",
                _ => "quota-set",
            };
            let event = event_recording::event(step, kind, event_recording::join_names(roles.iter().cloned()));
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

/// Returns the change to propose, or `None` if nothing would change.
fn plan_change(leader: &LeaderState, step: &Step<'_>, change: RoleUpdate) -> Result<Option<Body>, Answer> {
    let current = &step.registry.roles;
    match change {
        RoleUpdate::Weights(mut weights) => {
            weights.retain(|weight| current.weight(&weight.role) != weight.thousandths);
            Ok((!weights.is_empty()).then(|| Body::SetWeights(wire::SetWeights { weights })))
        }
        RoleUpdate::Quota(change) => {
            change.check_presence(current)?;
            let violations = quota_violations::violations(leader, step, &change.requested);
            if change.dry_run {
                return Err(Answer::Response(Box::new(dry_run_response(violations))));
            }
            if let Some(first) = violations.iter().find(|violation| !violation.forcible) {
                return Err(Answer::Rejected(to_rejection(first)));
            }
            if !violations.is_empty() && !change.force {
                return Err(Answer::FailedPrecondition(violations_message(&violations)));
            }
            let quotas = change.changed_records(current);
            Ok((!quotas.is_empty()).then(|| Body::SetQuotas(wire::SetQuotas { quotas })))
        }
    }
}

fn dry_run_response(violations: Vec<Violation>) -> Response {
    Response {
        r#type: Some(response::Type::UpdateQuota as i32),
        update_quota: Some(response::UpdateQuota { violations }),
        ..Response::default()
    }
}

fn violations_message(violations: &[Violation]) -> String {
    let list: Vec<String> = violations
        .iter()
        .map(|violation| to_rejection(violation).to_string())
        .collect();
    format!("{}; use `force` to set it anyway", list.join("; "))
}

/// Returns the roles that a change affects.
fn affected_roles(body: &Body) -> Vec<String> {
    match body {
        Body::SetQuotas(set) => set.quotas.iter().map(|quota| quota.role.clone()).collect(),
        Body::SetWeights(set) => set.weights.iter().map(|weight| weight.role.clone()).collect(),
        _ => Vec::new(),
    }
}

/// Applies a committed update of these roles.
pub(crate) fn on_committed(leader: &mut LeaderState, step: &mut Step<'_>, request: RequestId, roles: &[String]) {
    step.effects.answer(request, Answer::Accepted);
    for role in roles {
        quota::apply_role(leader, step, role);
    }
    for role in roles {
        quota::rescind_over_limit(leader, step, role);
    }
    run_deferred(leader, step);
}

pub(crate) fn run_deferred(leader: &mut LeaderState, step: &mut Step<'_>) {
    leader.roles.change_pending = false;
    while let Some((request, waiting)) = leader.roles.pop_ready() {
        update(leader, step, waiting, request);
    }
}

fn check_role(role: &str) -> Result<(), Rejection> {
    proffer_proto::roles::check(role, "role")
}

/// Validates a role name in a list without duplicates. `seen` holds the earlier names.
fn check_role_once<'a>(role: &'a str, seen: &mut BTreeSet<&'a str>) -> Result<(), Rejection> {
    check_role(role)?;
    if !seen.insert(role) {
        return Err(Rejection::new(
            "role",
            format!("is a duplicate of {role:?}"),
            "each role once",
        ));
    }
    Ok(())
}

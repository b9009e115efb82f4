//! The calls that list and set *task bounds*: the limits on each single task of a role.

use std::collections::BTreeSet;

use proffer_proto::access::Right;
use proffer_proto::internal::{quota as api, registry as wire};
use proffer_proto::resources::Scalar;
use proffer_proto::{Rejection, permissions, roles};

use super::check_role_once;
use super::quota_calls::{QuotaUpdate, parse_configs};
use crate::calls::authorization::{ALL, Permissions, RequiredPermission, permit};
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::feature_level;
use crate::state::step::Step;

/// The first registry level with task bounds. Older masters would not enforce them.
const REQUIRED_LEVEL: u32 = 5;
/// The smallest sandbox limit, in thousandths of a MiB.
const DISK_MIN: u64 = 1000;

pub(super) fn list(step: &Step<'_>, caller: &Caller) -> Answer {
    let access = &step.registry.access;
    if let Err(error) = permit(access, caller, RequiredPermission::AnyRole(Right::List)) {
        return error.into();
    }
    let permissions = Permissions::of(access, caller);
    let is_visible = |role: &str| match permissions {
        Permissions::Of(principal) => {
            let mut granted = principal
                .grants
                .roles(Right::List)
                .chain(principal.grants.roles(Right::Run));
            principal.grants.may_on_workload(Right::List, role) || granted.any(|own| roles::is_below(own, role))
        }
        _ => true,
    };
    let visible = step.registry.roles.records().filter(|quota| is_visible(&quota.role));
    let task_bounds = visible.filter_map(|quota| Some(to_api(&quota.role, quota.task_bounds?)));
    Answer::TaskBounds(Box::new(api::ListResponse {
        task_bounds: task_bounds.collect(),
        read_only_reason: check_permission(step, caller).and_then(|()| check_level(step)).err(),
    }))
}

/// Authorizes and validates an update.
pub(super) fn parse_update(step: &Step<'_>, caller: &Caller, call: &api::UpdateRequest) -> Result<QuotaUpdate, Answer> {
    permit(&step.registry.access, caller, RequiredPermission::Authenticated)?;
    check_permission(step, caller).map_err(Answer::Forbidden)?;
    check_level(step).map_err(Answer::FailedPrecondition)?;
    let update = call.update_quota.as_ref().map(parse_configs).transpose();
    let mut update = update.map_err(Answer::Rejected)?.unwrap_or_default();
    let mut seen = BTreeSet::new();
    for (index, bounds) in call.task_bounds.iter().enumerate() {
        let parsed = check_role_once(&bounds.role, &mut seen).and_then(|()| parse(bounds));
        let parsed = parsed.map_err(|rejection| Answer::Rejected(rejection.at(index).within("task_bounds")))?;
        update.task_bounds.insert(bounds.role.clone(), parsed);
    }
    Ok(update)
}

/// The permission for one role is not enough, because a team must not lift its own bounds.
fn check_permission(step: &Step<'_>, caller: &Caller) -> Result<(), String> {
    match Permissions::of(&step.registry.access, caller).may_all(Right::Manage) {
        true => Ok(()),
        false => Err(permissions::refusal(caller.name(), Right::Manage, Some(ALL))),
    }
}

fn check_level(step: &Step<'_>) -> Result<(), String> {
    feature_level::require(step, REQUIRED_LEVEL, "setting task bounds")
}

fn parse(bounds: &api::TaskBounds) -> Result<Option<wire::TaskBounds>, Rejection> {
    let amount = |field: &str, value: Option<f64>| {
        let scalar = value.map(Scalar::from_f64).transpose();
        let scalar = scalar.map_err(|rejection| rejection.within(field))?;
        Ok::<_, Rejection>(scalar.map(Scalar::thousandths))
    };
    let parsed = wire::TaskBounds {
        disk_default: amount("disk_default", bounds.disk_default)?,
        disk_max: amount("disk_max", bounds.disk_max)?,
        cpus_limit_max: amount("cpus_limit_max", bounds.cpus_limit_max)?,
        mem_limit_max: amount("mem_limit_max", bounds.mem_limit_max)?,
    };
    let reject = |field: &str, amount: u64, accepted: &str| {
        Rejection::new(field, format!("is {}", Scalar::from_thousandths(amount)), accepted)
    };
    match (parsed.disk_default, parsed.disk_max) {
        (_, Some(max @ ..DISK_MIN)) => Err(reject("disk_max", max, "1 MiB or more")),
        (Some(default @ 1..DISK_MIN), _) => Err(reject("disk_default", default, "0, or 1 MiB or more")),
        (Some(default), Some(max)) if default > max => {
            let accepted = format!("at most the `disk_max` of {}", Scalar::from_thousandths(max));
            Err(reject("disk_default", default, &accepted))
        }
        _ => Ok((parsed != wire::TaskBounds::default()).then_some(parsed)),
    }
}

fn to_api(role: &str, bounds: wire::TaskBounds) -> api::TaskBounds {
    let amount = |thousandths: Option<u64>| thousandths.map(|amount| Scalar::from_thousandths(amount).as_f64());
    api::TaskBounds {
        role: role.to_owned(),
        disk_default: amount(bounds.disk_default),
        disk_max: amount(bounds.disk_max),
        cpus_limit_max: amount(bounds.cpus_limit_max),
        mem_limit_max: amount(bounds.mem_limit_max),
    }
}

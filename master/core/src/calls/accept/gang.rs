//! Validation of an ACCEPT with a gang. The allocation layer then launches or queues the gang. A *gang* is a set of
//! tasks that are launched together or not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::resources::Scalar;
use proffer_proto::v1::scheduler::call::{Accept, accept};
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, value};
use proffer_proto::{Rejection, ids};

use super::launcher::check_member;
use super::task_bounds::Bounds;
use crate::allocation::member_shape::MemberShape;
use crate::allocation::offers::{self, OfferLookup};
use crate::allocation::waiting;
use crate::allocation::waiting::gangs::{self, GangSubmission};
use crate::calls::{LeaderState, authorization, decline};
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// The maximum number of tasks (members) in a gang.
const MEMBERS_MAX: usize = 10_000;
/// The maximum number of waiting gangs per framework and team.
const WAITING_MAX: usize = 64;

/// Handles an ACCEPT with a gang. `gang` was taken out of `call`. `converted_offers` are the exclusive
/// offers that were created for this ACCEPT from optimistic (shared) offers. They are released if the call is rejected.
pub(super) fn accept(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    request: RequestId,
    call: &Accept,
    gang: &accept::Gang,
    converted_offers: Vec<OfferNumber>,
) {
    match check(leader, step, framework, call, gang) {
        Ok(mut submission) => {
            step.effects.answer(request, Answer::Accepted);
            match apply_bounds(leader, step, &mut submission) {
                Ok(()) => gangs::submit(leader, step, submission),
                Err(rejection) => refuse(leader, step, &submission, &rejection.within("accept.gang")),
            }
        }
        Err(rejection) => {
            offers::release_all(leader, converted_offers);
            let rejection = rejection.within("accept");
            step.effects.answer(request, Answer::Rejected(rejection));
        }
    }
}

fn apply_bounds(leader: &LeaderState, step: &Step<'_>, submission: &mut GangSubmission) -> Result<(), Rejection> {
    let bounds = Bounds::of(
        &step.registry.roles,
        &leader.framework_roles[submission.framework_role].role,
    );
    for (index, (info, shape)) in submission.members.iter_mut().enumerate() {
        let version = shape.agent.map(|agent| leader.agents[agent].version.as_str());
        let applied = bounds.apply(info, &shape.resources, None, version);
        applied.map_err(|rejection| rejection.at(index).within("members"))?;
    }
    Ok(())
}

/// Gives every member TASK_ERROR, and declines the offers. Schedulers would retry a rejected call.
fn refuse(leader: &mut LeaderState, step: &mut Step<'_>, submission: &GangSubmission, rejection: &Rejection) {
    let until = step
        .now
        .plus(submission.filter_duration.max(step.config.filter_duration_min));
    for offer in offers::consume_accepted(leader, step, &submission.offers) {
        offers::add_filter(leader, (offer.framework_role, offer.agent), offer.resources, until);
    }
    let (state, reason, message) = (TaskState::TaskError, Reason::TaskInvalid, rejection.to_string());
    for (info, _) in &submission.members {
        let status = scheduler_events::master_status(step.now, &info.task_id, state, Some(reason), &message);
        send::event(leader, step, submission.framework, scheduler_events::update(status));
    }
}

fn check(
    leader: &LeaderState,
    step: &Step<'_>,
    framework: FrameworkSlot,
    accept: &Accept,
    gang: &accept::Gang,
) -> Result<GangSubmission, Rejection> {
    let filter_duration = decline::filter_duration(accept.filters.as_ref())?;
    if !accept.operations.is_empty() {
        let accepted = "either `operations` or `gang`";
        return Err(Rejection::new("operations", "are set together with `gang`", accepted));
    }
    let offers = open_offers(leader, framework, accept)?;
    let within = |rejection: Rejection| rejection.within("gang");
    check_id(leader, framework, gang).map_err(within)?;
    let framework_role = resolve_role(leader, framework, &offers, gang).map_err(within)?;
    check_waiting(leader, framework, framework_role).map_err(within)?;
    let minimum = check_minimum(gang).map_err(within)?;
    let max_wait = check_max_wait(step, gang).map_err(within)?;
    let members = check_members(leader, step, framework, framework_role, gang).map_err(within)?;
    let limits = offers
        .iter()
        .filter_map(|number| leader.offers[number].dedication.as_ref()?.time_limit());
    if let Some(limit) = limits.min() {
        for (index, (info, _)) in members.iter().enumerate() {
            waiting::check_time_limit(limit, info).map_err(|rejection| rejection.at(index).within("gang.members"))?;
        }
    }
    Ok(GangSubmission {
        id: gang.id.clone(),
        framework,
        framework_role,
        offers,
        members,
        minimum,
        max_wait,
        together: gang.together(),
        filter_duration,
    })
}

fn open_offers(leader: &LeaderState, framework: FrameworkSlot, accept: &Accept) -> Result<Vec<OfferNumber>, Rejection> {
    let mut open = Vec::new();
    for (index, id) in accept.offer_ids.iter().enumerate() {
        let field = || format!("offer_ids[{index}]");
        match offers::find(leader, framework, id) {
            OfferLookup::Open(number) if open.contains(&number) => {
                let problem = format!("is a duplicate of {:?}", id.value);
                return Err(Rejection::new(field(), problem, "each offer once"));
            }
            OfferLookup::Open(number) => open.push(number),
            OfferLookup::Stale => {}
            OfferLookup::Unknown => return Err(decline::unknown_offer(index, id)),
        }
        let Some(number) = open.last() else { continue };
        let (first, offer) = (&leader.offers[&open[0]], &leader.offers[number]);
        if offer.backfill.is_some() {
            let accepted = "regular offers; backfill offers are only for short tasks";
            return Err(Rejection::new(field(), "is a backfill offer", accepted));
        }
        if first.framework_role != offer.framework_role {
            let accepted = "offers to one role";
            return Err(Rejection::new(
                field(),
                "is for a different role than the first offer",
                accepted,
            ));
        }
    }
    Ok(open)
}

fn check_id(leader: &LeaderState, framework: FrameworkSlot, gang: &accept::Gang) -> Result<(), Rejection> {
    ids::check_chosen(&gang.id, "id")?;
    let waiting = leader.waiting.gangs.waiting_for_framework(framework);
    let mut names = waiting.iter().map(|number| &leader.waiting.gangs.waiting[number].id);
    if names.any(|id| *id == gang.id) {
        let problem = format!("is {:?}, which a waiting gang of this framework already has", gang.id);
        return Err(Rejection::new("id", problem, "another id"));
    }
    Ok(())
}

fn check_waiting(leader: &LeaderState, framework: FrameworkSlot, role: FrameworkRoleSlot) -> Result<(), Rejection> {
    let team = |role: FrameworkRoleSlot| proffer_proto::roles::team(&leader.framework_roles[role].role);
    let mut waiting = leader.waiting.gangs.waiting_for_framework(framework);
    waiting.retain(|number| team(leader.waiting.gangs.waiting[number].framework_role) == team(role));
    if waiting.len() >= WAITING_MAX {
        let problem = format!("exceeds the limit of {WAITING_MAX} waiting gangs per framework and team");
        return Err(Rejection::new(
            "",
            problem,
            "a new gang after one of them is launched or cancelled",
        ));
    }
    Ok(())
}

/// Determines the gang's role: that of its offers, the one it names, or the framework's only role.
fn resolve_role(
    leader: &LeaderState,
    framework: FrameworkSlot,
    offers: &[OfferNumber],
    gang: &accept::Gang,
) -> Result<FrameworkRoleSlot, Rejection> {
    let framework_roles = &leader.frameworks[framework].framework_roles;
    let subscribed = framework_roles
        .iter()
        .filter(|(_, framework_role)| leader.framework_roles[**framework_role].subscribed);
    let subscribed: BTreeMap<&String, &FrameworkRoleSlot> = subscribed.collect();
    let offered = offers.first().map(|number| leader.offers[number].framework_role);
    match (offered, &gang.role) {
        (Some(framework_role), Some(role)) if leader.framework_roles[framework_role].role != *role => {
            let problem = format!(
                "is {role:?}, but the offers are to {:?}",
                leader.framework_roles[framework_role].role
            );
            Err(Rejection::new("role", problem, "the role of the offers, or none"))
        }
        (Some(framework_role), _) => Ok(framework_role),
        (None, Some(role)) => subscribed.get(role).copied().copied().ok_or_else(|| {
            let problem = format!("is {role:?}, which is not a role of the framework");
            Rejection::new("role", problem, "a role of the framework")
        }),
        (None, None) => match *subscribed.values().copied().collect::<Vec<_>>() {
            [only] => Ok(*only),
            _ => {
                let accepted = "one of the framework's roles; it has several, and the call names no outstanding offer";
                Err(Rejection::new("role", "is missing", accepted))
            }
        },
    }
}

fn check_minimum(gang: &accept::Gang) -> Result<usize, Rejection> {
    let count = gang.members.len();
    if count == 0 || count > MEMBERS_MAX {
        let problem = format!("contains {count} tasks");
        return Err(Rejection::new("members", problem, format!("1 to {MEMBERS_MAX} tasks")));
    }
    let minimum = gang.minimum.map_or(count, |minimum| minimum as usize);
    if minimum == 0 || minimum > count {
        let problem = format!("is {minimum}");
        let accepted = format!("1 to {count}, the number of members");
        return Err(Rejection::new("minimum", problem, accepted));
    }
    Ok(minimum)
}

fn check_max_wait(step: &Step<'_>, gang: &accept::Gang) -> Result<Duration, Rejection> {
    let nanoseconds = gang.max_wait.map_or(0, |wait| wait.nanoseconds);
    let limit = step.config.gang_wait_max;
    let wait = u64::try_from(nanoseconds).map(Duration::from_nanos);
    wait.ok().filter(|wait| *wait <= limit).ok_or_else(|| {
        let accepted = format!(
            "nanoseconds, from 0 to {} (the masters' --gang-wait-max)",
            limit.as_nanos()
        );
        Rejection::new("max_wait.nanoseconds", format!("is {nanoseconds}"), accepted)
    })
}

fn check_members(
    leader: &LeaderState,
    step: &Step<'_>,
    framework: FrameworkSlot,
    framework_role: FrameworkRoleSlot,
    gang: &accept::Gang,
) -> Result<Vec<(v1::TaskInfo, MemberShape)>, Rejection> {
    let mut seen = BTreeMap::new();
    let mut members = Vec::new();
    for (index, info) in gang.members.iter().enumerate() {
        let at_index = |rejection: Rejection| rejection.at(index).within("members");
        if let Some(first) = seen.insert(&info.task_id, index) {
            let problem = format!("is {:?}, a duplicate of `members[{first}]`", info.task_id.value);
            return Err(at_index(Rejection::new(
                "task_id",
                problem,
                "an id that is unique within the gang",
            )));
        }
        let mut info = info.clone();
        authorization::authorize_task_user(leader, step, framework, &mut info).map_err(at_index)?;
        authorization::secrets::check_task(step, &leader.framework_roles[framework_role].role, &mut info)
            .map_err(at_index)?;
        let shape = member_shape(leader, framework, framework_role, &mut info).map_err(at_index)?;
        members.push((info, shape));
    }
    Ok(members)
}

/// Returns a member's requirements. A port count is moved out of its resources.
fn member_shape(
    leader: &LeaderState,
    framework: FrameworkSlot,
    framework_role: FrameworkRoleSlot,
    info: &mut v1::TaskInfo,
) -> Result<MemberShape, Rejection> {
    let ports = take_ports(info)?;
    let agent = match info.agent_id.value.as_str() {
        "" => None,
        id => match leader.agent_ids.get(&info.agent_id) {
            Some(agent) => Some(*agent),
            None => {
                let problem = format!("is {id:?}, which is not a known agent");
                return Err(Rejection::new(
                    "agent_id.value",
                    problem,
                    "the id of an agent, or \"\" for any",
                ));
            }
        },
    };
    Ok(MemberShape {
        agent,
        resources: check_member(leader, framework, &leader.framework_roles[framework_role].role, info)?,
        ports,
        is_amounts: false,
    })
}

/// Removes and sums the `ports` resources that are given as a count.
fn take_ports(info: &mut v1::TaskInfo) -> Result<u64, Rejection> {
    let is_port_count =
        |resource: &v1::Resource| resource.name == "ports" && resource.r#type == value::Type::Scalar as i32;
    let mut ports = 0;
    for (index, resource) in info
        .resources
        .iter()
        .enumerate()
        .filter(|(_, entry)| is_port_count(entry))
    {
        let amount = resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value);
        let amount = Scalar::from_f64(amount).unwrap_or_default().thousandths();
        if amount == 0 || !amount.is_multiple_of(1000) || amount > 65_536_000 {
            let problem = "is not a valid port count";
            let accepted = "a whole number, 1 or more, or ranges of ports";
            return Err(Rejection::new(format!("resources[{index}].scalar"), problem, accepted));
        }
        ports += amount / 1000;
    }
    info.resources.retain(|resource| !is_port_count(resource));
    Ok(ports)
}

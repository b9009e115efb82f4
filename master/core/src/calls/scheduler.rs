//! Dispatches the calls of the scheduler API, except SUBSCRIBE.

use proffer_proto::internal::link;
use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::scheduler::call::Type;
use proffer_proto::{Rejection, v1};

use crate::allocation::{framework_roles, inverse_offers};
use crate::calls::{
    LeaderState, accept, authorization, decline, kill, publish, report_event, request_forwarding, resource_request,
};
use crate::cluster::proposals::Removal;
use crate::cluster::{agents, frameworks, operation_status, reconcile, status_updates};
use crate::state::call_error::CallError;
use crate::state::config::PlantedBug;
use crate::state::effect::Answer;
use crate::state::input::{RequestId, StreamId};
use crate::state::send;
use crate::state::slots::{FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;

pub(crate) fn call(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    stream: Option<StreamId>,
    call: Call,
) {
    match calling_framework(leader, step, stream, &call) {
        Ok(slot) => {
            if let Err(error) = dispatch(leader, step, slot, request, call) {
                let answer = match step.config.has_planted_bug(PlantedBug::InvalidCallsAccepted) {
                    true => Answer::Accepted,
                    false => error.into(),
                };
                step.effects.answer(request, answer);
            }
        }
        Err(answer) => step.effects.answer(request, answer),
    }
}

/// Returns the calling framework, after checking its subscription and stream id.
fn calling_framework(
    leader: &LeaderState,
    step: &Step<'_>,
    stream: Option<StreamId>,
    call: &Call,
) -> Result<FrameworkSlot, Answer> {
    let Some(id) = &call.framework_id else {
        return Err(Answer::Rejected(Rejection::missing("framework_id")));
    };
    let slot = frameworks::find(leader, step, id).map_err(Answer::Rejected)?;
    let Some(current) = leader.frameworks[slot].stream() else {
        return Err(Answer::NotSubscribed("the framework is not subscribed".to_owned()));
    };
    if stream != Some(current) {
        let problem = "is missing, or is not the framework's current stream";
        let accepted = "the `mesos-stream-id` from the response to the latest SUBSCRIBE";
        let rejection = Rejection::new("mesos-stream-id", problem, accepted);
        return Err(Answer::WrongStream(rejection.to_string()));
    }
    Ok(slot)
}

/// Runs the handler of a call. On success, the handler sends the response, now or later. On an error, the caller of
/// this function must send it.
fn dispatch(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: Call,
) -> Result<(), CallError> {
    let Some(number) = call.r#type else {
        return Err(Rejection::missing("type").into());
    };
    let Ok(kind) = Type::try_from(number) else {
        let problem = format!("is {number}, which is no type of call");
        return Err(Rejection::new("type", problem, "a type of the scheduler API").into());
    };
    let missing = |field: &str| Rejection::missing(field);
    match kind {
        Type::Teardown => frameworks::remove(leader, step, slot, Removal::Teardown(request)),
        Type::Accept => {
            let payload = call.accept.ok_or_else(|| missing("accept"))?;
            accept::accept(leader, step, slot, request, payload);
        }
        Type::Decline => {
            let payload = call.decline.ok_or_else(|| missing("decline"))?;
            decline::decline(leader, step, slot, request, &payload);
        }
        Type::Revive => {
            let roles = call.revive.map(|revive| revive.roles).unwrap_or_default();
            let framework_roles = framework_roles(leader, slot, &roles).map_err(|error| error.within("revive"))?;
            step.effects.answer(request, Answer::Accepted);
            set_suppressed(leader, slot, &framework_roles, false);
        }
        Type::Suppress => {
            let roles = call.suppress.map(|suppress| suppress.roles).unwrap_or_default();
            let framework_roles = framework_roles(leader, slot, &roles).map_err(|error| error.within("suppress"))?;
            step.effects.answer(request, Answer::Accepted);
            set_suppressed(leader, slot, &framework_roles, true);
        }
        Type::Kill => {
            let payload = call.kill.ok_or_else(|| missing("kill"))?;
            kill::kill(leader, step, slot, request, payload);
        }
        Type::Acknowledge => {
            let payload = call.acknowledge.ok_or_else(|| missing("acknowledge"))?;
            status_updates::acknowledge(leader, step, slot, request, payload);
        }
        Type::Reconcile => {
            let payload = call.reconcile.ok_or_else(|| missing("reconcile"))?;
            reconcile::reconcile(leader, step, slot, request, payload);
        }
        Type::Message => {
            let payload = call.message.ok_or_else(|| missing("message"))?;
            let message = ToAgent::FrameworkMessage(link::FrameworkMessage {
                framework_id: leader.frameworks[slot].id.clone(),
                executor_id: payload.executor_id,
                data: payload.data,
            });
            forward(leader, step, request, &payload.agent_id, message).map_err(|error| error.within("message"))?;
        }
        Type::Shutdown => {
            let payload = call.shutdown.ok_or_else(|| missing("shutdown"))?;
            let message = ToAgent::ShutdownExecutor(link::ShutdownExecutor {
                framework_id: leader.frameworks[slot].id.clone(),
                executor_id: payload.executor_id,
            });
            forward(leader, step, request, &payload.agent_id, message).map_err(|error| error.within("shutdown"))?;
        }
        // As in Mesos, the call is accepted and ignored.
        Type::Request if leader.frameworks[slot].uses_mesos_api() => step.effects.answer(request, Answer::Accepted),
        Type::Request => {
            let payload = call.request.ok_or_else(|| missing("request"))?;
            resource_request::request(leader, step, slot, request, &payload)
                .map_err(|rejection| rejection.within("request"))?;
        }
        Type::UpdateFramework => {
            let mut payload = call.update_framework.ok_or_else(|| missing("update_framework"))?;
            let framework = &leader.frameworks[slot];
            // SUBSCRIBE filled in the default user, which the scheduler does not know.
            if payload.framework_info.user.is_empty() {
                payload.framework_info.user.clone_from(&framework.info.user);
            }
            if let Some(caller) = &framework.caller {
                let authorized = authorization::authorize_info(step, caller, &mut payload.framework_info);
                authorized.map_err(|rejection| rejection.within("update_framework"))?;
            }
            frameworks::update(leader, step, slot, request, *payload);
        }
        Type::Subscribe => {
            let accepted = "another call; SUBSCRIBE must open a new stream";
            return Err(Rejection::new("type", "is SUBSCRIBE", accepted).into());
        }
        Type::Unknown => {
            return Err(Rejection::new("type", "is UNKNOWN", "a type of the scheduler API").into());
        }
        Type::AcceptInverseOffers => {
            let field = "accept_inverse_offers";
            let payload = call.accept_inverse_offers.ok_or_else(|| missing(field))?;
            let (ids, filters) = (&payload.inverse_offer_ids, payload.filters.as_ref());
            handle_inverse_response(leader, step, slot, request, ids, true, filters)
                .map_err(|error| error.within(field))?;
        }
        Type::DeclineInverseOffers => {
            let field = "decline_inverse_offers";
            let payload = call.decline_inverse_offers.ok_or_else(|| missing(field))?;
            let (ids, filters) = (&payload.inverse_offer_ids, payload.filters.as_ref());
            handle_inverse_response(leader, step, slot, request, ids, false, filters)
                .map_err(|error| error.within(field))?;
        }
        Type::AcknowledgeOperationStatus => {
            let field = "acknowledge_operation_status";
            let payload = call.acknowledge_operation_status.ok_or_else(|| missing(field))?;
            operation_status::acknowledge(leader, step, slot, request, payload)
                .map_err(|rejection| rejection.within(field))?;
        }
        Type::ReconcileOperations => {
            let payload = call.reconcile_operations;
            let payload = payload.ok_or_else(|| missing("reconcile_operations"))?;
            step.effects.answer(request, Answer::Accepted);
            operation_status::reconcile(leader, step, slot, &payload);
        }
        Type::Report => {
            let payload = call.report.ok_or_else(|| missing("report"))?;
            report_event::report(leader, step, slot, request, payload)
                .map_err(|rejection| rejection.within("report"))?;
        }
        Type::Publish => {
            let payload = call.publish.ok_or_else(|| missing("publish"))?;
            let published = publish::publish(leader, step, slot, request, payload);
            published.map_err(|rejection| rejection.within("publish"))?;
        }
        Type::Answer => {
            let payload = call.answer.ok_or_else(|| missing("answer"))?;
            let handled = request_forwarding::handle_response(leader, step, slot, request, payload);
            handled.map_err(|rejection| rejection.within("answer"))?;
        }
    }
    Ok(())
}

fn handle_inverse_response(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    ids: &[v1::OfferId],
    accepted: bool,
    filters: Option<&v1::Filters>,
) -> Result<(), CallError> {
    let filter_duration = decline::filter_duration(filters)?;
    inverse_offers::handle_response(leader, step, slot, request, ids, accepted, filter_duration)
}

/// Returns the named framework roles, or all of them if none is named.
fn framework_roles(
    leader: &LeaderState,
    slot: FrameworkSlot,
    roles: &[String],
) -> Result<Vec<FrameworkRoleSlot>, CallError> {
    let framework = &leader.frameworks[slot];
    let subscribed = |framework_role: &FrameworkRoleSlot| leader.framework_roles[*framework_role].subscribed;
    if roles.is_empty() {
        return Ok(framework.framework_roles.values().copied().filter(subscribed).collect());
    }
    let mut framework_roles = Vec::new();
    for (index, role) in roles.iter().enumerate() {
        match framework
            .framework_roles
            .get(role)
            .filter(|framework_role| subscribed(framework_role))
        {
            Some(framework_role) => framework_roles.push(*framework_role),
            None => {
                let problem = format!("is {role:?}, which is not a role of the framework");
                let field = format!("roles[{index}]");
                let rejection = Rejection::new(field, problem, "a role of the framework");
                return Err(CallError::NoEffect(rejection));
            }
        }
    }
    Ok(framework_roles)
}

fn set_suppressed(
    leader: &mut LeaderState,
    slot: FrameworkSlot,
    framework_roles: &[FrameworkRoleSlot],
    suppressed: bool,
) {
    for framework_role in framework_roles {
        leader.framework_roles[*framework_role].suppressed = suppressed;
        if !suppressed {
            framework_roles::revive(leader, *framework_role);
        }
    }
    framework_roles::update_active(leader, slot);
}

/// Accepts a call, and forwards its message to the agent if that is connected.
fn forward(
    leader: &LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    agent: &v1::AgentId,
    message: ToAgent,
) -> Result<(), CallError> {
    let slot = agents::find(leader, agent).map_err(CallError::NoEffect)?;
    step.effects.answer(request, Answer::Accepted);
    send::to_agent(leader, step, slot, message);
    Ok(())
}

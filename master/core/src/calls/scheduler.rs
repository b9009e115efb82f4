//! The calls of schedulers, but SUBSCRIBE: who may call, and which handler it is for.

use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::scheduler::call::{Message, Shutdown, Type};
use proffer_proto::{Rejection, link, v1};

use crate::calls::{Leading, accept, access, ask, decline, kill, publish, report, request};
use crate::cluster::proposals::Removal;
use crate::cluster::{frameworks, operation_status, reconcile, updates};
use crate::ground::config::PlantedBug;
use crate::ground::effect::Answer;
use crate::ground::fault::Fault;
use crate::ground::input::{ConnectionId, RequestId, StreamId};
use crate::ground::slots::{ClaimSlot, FrameworkSlot};
use crate::ground::step::Step;
use crate::market::{claims, inverse_offers};

/// Any call but SUBSCRIBE.
pub(crate) fn call(
    leading: &mut Leading,
    step: &mut Step<'_>,
    request: RequestId,
    stream: Option<StreamId>,
    call: Call,
) {
    match caller(leading, step, stream, &call) {
        Ok(slot) => {
            if let Err(fault) = dispatch(leading, step, slot, request, call) {
                let answer = match step.config.plants(PlantedBug::NonsenseAccepted) {
                    true => Answer::Accepted,
                    false => fault.into(),
                };
                step.effects.answer(request, answer);
            }
        }
        Err(answer) => step.effects.answer(request, answer),
    }
}

/// The framework whose scheduler calls.
fn caller(leading: &Leading, step: &Step<'_>, stream: Option<StreamId>, call: &Call) -> Result<FrameworkSlot, Answer> {
    let Some(id) = &call.framework_id else {
        return Err(Answer::Rejected(Rejection::missing("framework_id")));
    };
    let slot = frameworks::find(leading, step, id).map_err(Answer::Rejected)?;
    let Some(current) = leading.frameworks[slot].stream() else {
        return Err(Answer::NotSubscribed("the framework is not subscribed".to_owned()));
    };
    if stream != Some(current) {
        let problem = "is missing, or names another stream than the framework's present one";
        let accepted = "the `mesos-stream-id` that the latest SUBSCRIBE was answered with";
        let rejection = Rejection::new("mesos-stream-id", problem, accepted);
        return Err(Answer::WrongStream(rejection.to_string()));
    }
    Ok(slot)
}

/// Handlers answer by themselves, except where this returns an error.
fn dispatch(
    leading: &mut Leading,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: Call,
) -> Result<(), Fault> {
    let Some(number) = call.r#type else {
        return Err(Rejection::missing("type").into());
    };
    let Ok(kind) = Type::try_from(number) else {
        let problem = format!("is {number}, which is no type of call");
        return Err(Rejection::new("type", problem, "a type of the scheduler API").into());
    };
    let missing = |field: &str| Rejection::missing(field);
    match kind {
        Type::Teardown => frameworks::remove(leading, step, slot, Removal::Teardown(request)),
        Type::Accept => {
            let payload = call.accept.ok_or_else(|| missing("accept"))?;
            accept::accept(leading, step, slot, request, payload);
        }
        Type::Decline => {
            let payload = call.decline.ok_or_else(|| missing("decline"))?;
            decline::decline(leading, step, slot, request, &payload);
        }
        Type::Revive => {
            let roles = call.revive.map(|revive| revive.roles).unwrap_or_default();
            let claims = claims(leading, slot, &roles).map_err(|fault| fault.within("revive"))?;
            step.effects.answer(request, Answer::Accepted);
            suppress(leading, slot, &claims, false);
        }
        Type::Suppress => {
            let roles = call.suppress.map(|suppress| suppress.roles).unwrap_or_default();
            let claims = claims(leading, slot, &roles).map_err(|fault| fault.within("suppress"))?;
            step.effects.answer(request, Answer::Accepted);
            suppress(leading, slot, &claims, true);
        }
        Type::Kill => {
            let payload = call.kill.ok_or_else(|| missing("kill"))?;
            kill::kill(leading, step, slot, request, payload);
        }
        Type::Acknowledge => {
            let payload = call.acknowledge.ok_or_else(|| missing("acknowledge"))?;
            updates::acknowledge(leading, step, slot, request, payload);
        }
        Type::Reconcile => {
            let payload = call.reconcile.ok_or_else(|| missing("reconcile"))?;
            reconcile::reconcile(leading, step, slot, request, payload);
        }
        Type::Message => {
            let payload = call.message.ok_or_else(|| missing("message"))?;
            message(leading, step, slot, request, payload).map_err(|fault| fault.within("message"))?;
        }
        Type::Shutdown => {
            let payload = call.shutdown.ok_or_else(|| missing("shutdown"))?;
            shutdown(leading, step, slot, request, payload).map_err(|fault| fault.within("shutdown"))?;
        }
        // A hint that Mesos takes note of, and no more.
        Type::Request if leading.frameworks[slot].speaks_mesos() => step.effects.answer(request, Answer::Accepted),
        Type::Request => {
            let payload = call.request.ok_or_else(|| missing("request"))?;
            request::request(leading, step, slot, request, &payload)
                .map_err(|rejection| rejection.within("request"))?;
        }
        Type::UpdateFramework => {
            let mut payload = call.update_framework.ok_or_else(|| missing("update_framework"))?;
            let framework = &leading.frameworks[slot];
            // SUBSCRIBE has filled in the default, which the scheduler does not know.
            if payload.framework_info.user.is_empty() {
                payload.framework_info.user.clone_from(&framework.info.user);
            }
            if let Some(caller) = &framework.caller {
                let described = access::describe(step, caller, &mut payload.framework_info);
                described.map_err(|rejection| rejection.within("update_framework"))?;
            }
            frameworks::update(leading, step, slot, request, *payload);
        }
        Type::Subscribe => {
            let accepted = "another call; SUBSCRIBE opens a stream of its own";
            return Err(Rejection::new("type", "is SUBSCRIBE", accepted).into());
        }
        Type::Unknown => {
            return Err(Rejection::new("type", "is UNKNOWN", "a type of the scheduler API").into());
        }
        Type::AcceptInverseOffers => {
            let payload = call
                .accept_inverse_offers
                .ok_or_else(|| missing("accept_inverse_offers"))?;
            answer_inverse(
                leading,
                step,
                slot,
                request,
                &payload.inverse_offer_ids,
                true,
                payload.filters.as_ref(),
            )
            .map_err(|fault| fault.within("accept_inverse_offers"))?;
        }
        Type::DeclineInverseOffers => {
            let payload = call
                .decline_inverse_offers
                .ok_or_else(|| missing("decline_inverse_offers"))?;
            answer_inverse(
                leading,
                step,
                slot,
                request,
                &payload.inverse_offer_ids,
                false,
                payload.filters.as_ref(),
            )
            .map_err(|fault| fault.within("decline_inverse_offers"))?;
        }
        Type::AcknowledgeOperationStatus => {
            let field = "acknowledge_operation_status";
            let payload = call.acknowledge_operation_status.ok_or_else(|| missing(field))?;
            operation_status::acknowledge(leading, step, slot, request, payload)
                .map_err(|rejection| rejection.within(field))?;
        }
        Type::ReconcileOperations => {
            let payload = call.reconcile_operations;
            let payload = payload.ok_or_else(|| missing("reconcile_operations"))?;
            step.effects.answer(request, Answer::Accepted);
            operation_status::reconcile(leading, step, slot, &payload);
        }
        Type::Report => {
            let payload = call.report.ok_or_else(|| missing("report"))?;
            report::report(leading, step, slot, request, payload).map_err(|rejection| rejection.within("report"))?;
        }
        Type::Publish => {
            let payload = call.publish.ok_or_else(|| missing("publish"))?;
            let published = publish::publish(leading, step, slot, request, payload);
            published.map_err(|rejection| rejection.within("publish"))?;
        }
        Type::Answer => {
            let payload = call.answer.ok_or_else(|| missing("answer"))?;
            let answered = ask::answer(leading, step, slot, request, payload);
            answered.map_err(|rejection| rejection.within("answer"))?;
        }
    }
    Ok(())
}

fn answer_inverse(
    leading: &mut Leading,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    ids: &[v1::OfferId],
    accepted: bool,
    filters: Option<&v1::Filters>,
) -> Result<(), Fault> {
    let refusal = decline::refusal(filters)?;
    inverse_offers::answer(leading, step, slot, request, ids, accepted, refusal)
}

/// The claims of the roles that are named; all where none is.
fn claims(leading: &Leading, slot: FrameworkSlot, roles: &[String]) -> Result<Vec<ClaimSlot>, Fault> {
    let framework = &leading.frameworks[slot];
    let subscribed = |claim: &ClaimSlot| leading.claims[*claim].subscribed;
    if roles.is_empty() {
        return Ok(framework.claims.values().copied().filter(subscribed).collect());
    }
    let mut claims = Vec::new();
    for (index, role) in roles.iter().enumerate() {
        match framework.claims.get(role).filter(|claim| subscribed(claim)) {
            Some(claim) => claims.push(*claim),
            None => {
                let problem = format!("is {role:?}, which is no role of the framework");
                let field = format!("roles[{index}]");
                let rejection = Rejection::new(field, problem, "a role of the framework");
                return Err(Fault::Pointless(rejection));
            }
        }
    }
    Ok(claims)
}

fn suppress(leading: &mut Leading, slot: FrameworkSlot, claims: &[ClaimSlot], suppressed: bool) {
    for claim in claims {
        leading.claims[*claim].suppressed = suppressed;
        if !suppressed {
            claims::revive(leading, *claim);
        }
    }
    claims::refresh(leading, slot);
}

/// The stream of an agent that a call names; `None` while the agent is away.
fn connection_of(leading: &Leading, id: &v1::AgentId) -> Result<Option<ConnectionId>, Fault> {
    match leading.agent_ids.get(id) {
        Some(agent) => Ok(leading.agents[*agent].connection()),
        None => {
            let problem = format!("is {:?}, which names no agent", id.value);
            let rejection = Rejection::new("agent_id", problem, "the id of an admitted agent");
            Err(Fault::Pointless(rejection))
        }
    }
}

fn message(
    leading: &Leading,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: Message,
) -> Result<(), Fault> {
    let connection = connection_of(leading, &call.agent_id)?;
    step.effects.answer(request, Answer::Accepted);
    if let Some(connection) = connection {
        let message = link::FrameworkMessage {
            framework_id: leading.frameworks[slot].id.clone(),
            executor_id: call.executor_id,
            data: call.data,
        };
        step.effects
            .send_agent(connection, link::master_message::Body::FrameworkMessage(message));
    }
    Ok(())
}

fn shutdown(
    leading: &Leading,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: Shutdown,
) -> Result<(), Fault> {
    let connection = connection_of(leading, &call.agent_id)?;
    step.effects.answer(request, Answer::Accepted);
    if let Some(connection) = connection {
        let shutdown = link::ShutdownExecutor {
            framework_id: leading.frameworks[slot].id.clone(),
            executor_id: call.executor_id,
        };
        step.effects
            .send_agent(connection, link::master_message::Body::ShutdownExecutor(shutdown));
    }
    Ok(())
}

//! Dispatches the calls of the operator API.

use proffer_proto::Rejection;
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::master::{Call, Response, response};

use crate::calls::view::{self, View, ViewContext, Visibility, VisibilityFilter};
use crate::calls::{LeaderState, authorization, explain, kill, operations, request_forwarding, roles};
use crate::cluster::drain::{self, DrainRequest};
use crate::cluster::proposals::Removal;
use crate::cluster::{agents, frameworks, maintenance};
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::step::Step;

/// Authorizes and handles an operator call.
pub(crate) fn call(leader: &mut LeaderState, step: &mut Step<'_>, request: RequestId, caller: &Caller, call: Call) {
    if let Err(refusal) = authorization::operator(leader, step, caller, &call) {
        return step.effects.answer(request, refusal);
    }
    if let Err(rejection) = dispatch(leader, step, request, caller, call) {
        step.effects.answer(request, Answer::Rejected(rejection));
    }
}

fn dispatch(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    call: Call,
) -> Result<(), Rejection> {
    let Some(number) = call.r#type else {
        return Err(Rejection::missing("type"));
    };
    let Ok(kind) = Type::try_from(number) else {
        // Released command lines look for "no type of call" to detect a master that lacks a call.
        let problem = format!("is {number}, which is no type of call");
        return Err(Rejection::new("type", problem, "a type of the operator API"));
    };
    if let Some((agent, order)) = operations::order(&call, request)? {
        order.start(leader, step, &agent);
        return Ok(());
    }
    match kind {
        Type::Teardown => {
            let payload = call.teardown.ok_or_else(|| Rejection::missing("teardown"))?;
            let slot = frameworks::find(leader, step, &payload.framework_id);
            let slot = slot.map_err(|rejection| rejection.within("teardown"))?;
            frameworks::remove(leader, step, slot, Removal::Operator(request));
            return Ok(());
        }
        Type::MarkAgentGone => {
            let payload = call
                .mark_agent_gone
                .ok_or_else(|| Rejection::missing("mark_agent_gone"))?;
            agents::mark_gone(leader, step, &payload.agent_id, Some(request));
            return Ok(());
        }
        Type::DrainAgent => {
            let payload = call.drain_agent.ok_or_else(|| Rejection::missing("drain_agent"))?;
            let config = drain::config(&payload).map_err(|rejection| rejection.within("drain_agent"))?;
            drain::order(leader, step, &payload.agent_id, DrainRequest::Drain(config), request);
            return Ok(());
        }
        Type::DeactivateAgent => {
            let payload = call
                .deactivate_agent
                .ok_or_else(|| Rejection::missing("deactivate_agent"))?;
            drain::order(leader, step, &payload.agent_id, DrainRequest::Deactivate, request);
            return Ok(());
        }
        Type::ReactivateAgent => {
            let payload = call
                .reactivate_agent
                .ok_or_else(|| Rejection::missing("reactivate_agent"))?;
            drain::order(leader, step, &payload.agent_id, DrainRequest::Reactivate, request);
            return Ok(());
        }
        Type::KillTask => {
            let payload = call.kill_task.ok_or_else(|| Rejection::missing("kill_task"))?;
            kill::by_operator(leader, step, request, payload);
            return Ok(());
        }
        Type::Ask => {
            let payload = call.ask.ok_or_else(|| Rejection::missing("ask"))?;
            let asked = request_forwarding::ask(leader, step, request, caller, payload);
            return asked.map_err(|rejection| rejection.within("ask"));
        }
        Type::UpdateMaintenanceSchedule => {
            let payload = call.update_maintenance_schedule;
            let payload = payload.ok_or_else(|| Rejection::missing("update_maintenance_schedule"))?;
            maintenance::order(
                leader,
                step,
                maintenance::MaintenanceRequest::Update(payload.schedule),
                request,
            );
            return Ok(());
        }
        Type::StartMaintenance => {
            let payload = call
                .start_maintenance
                .ok_or_else(|| Rejection::missing("start_maintenance"))?;
            maintenance::order(
                leader,
                step,
                maintenance::MaintenanceRequest::Start(payload.machines),
                request,
            );
            return Ok(());
        }
        Type::StopMaintenance => {
            let payload = call
                .stop_maintenance
                .ok_or_else(|| Rejection::missing("stop_maintenance"))?;
            maintenance::order(
                leader,
                step,
                maintenance::MaintenanceRequest::Stop(payload.machines),
                request,
            );
            return Ok(());
        }
        _ => {}
    }
    let visibility = Visibility::of(&step.registry.access, caller);
    if kind == Type::Explain {
        let payload = call.explain.ok_or_else(|| Rejection::missing("explain"))?;
        let filter = VisibilityFilter {
            visibility: &visibility,
            allocation: leader,
            registry: &step.registry.image(),
            access: &step.registry.access,
        };
        let response = Response {
            r#type: Some(response::Type::Explain as i32),
            explain: Some(explain::explain(leader, step, filter, &payload)?),
            incomplete: view::incomplete(leader),
            ..Response::default()
        };
        step.effects.answer(request, Answer::Response(Box::new(response)));
        return Ok(());
    }
    if let Some(order) = order_about_roles(kind, &call)? {
        roles::order(leader, step, order, request);
        return Ok(());
    }
    let known = ViewContext {
        config: step.config,
        registry: step.registry,
        history: step.history,
        now: step.now,
    };
    let view = View::new(leader, &known).with_visibility(visibility);
    let response = match kind {
        // Waiting for the next event is up to the transport.
        Type::GetEvents => Response {
            r#type: Some(response::Type::GetEvents as i32),
            get_events: Some(view.events(&call.get_events.unwrap_or_default())),
            ..Response::default()
        },
        _ => view.read(kind)?,
    };
    step.effects.answer(request, Answer::Response(Box::new(response)));
    Ok(())
}

/// Parses the calls that set quotas and weights.
#[allow(deprecated)]
fn order_about_roles(kind: Type, call: &Call) -> Result<Option<roles::RoleUpdate>, Rejection> {
    let missing = |field: &str| Rejection::missing(field);
    let order = match kind {
        Type::UpdateQuota => {
            let payload = call.update_quota.as_ref().ok_or_else(|| missing("update_quota"))?;
            roles::of_update(payload)?
        }
        Type::SetQuota => {
            let payload = call.set_quota.as_ref().ok_or_else(|| missing("set_quota"))?;
            roles::of_request(&payload.quota_request)?
        }
        Type::RemoveQuota => {
            let payload = call.remove_quota.as_ref().ok_or_else(|| missing("remove_quota"))?;
            roles::of_removal(&payload.role)?
        }
        Type::UpdateWeights => {
            let payload = call.update_weights.as_ref().ok_or_else(|| missing("update_weights"))?;
            roles::weights(&payload.weight_infos)?
        }
        _ => return Ok(None),
    };
    Ok(Some(order))
}

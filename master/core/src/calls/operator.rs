//! Dispatches the calls of the operator API.

use proffer_proto::Rejection;
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::master::{Call, Response, response};

use crate::calls::view::{self, View, Visibility, VisibilityFilter};
use crate::calls::{LeaderState, authorization, explain, kill, operations, request_forwarding, roles};
use crate::cluster::drain::{self, DrainRequest};
use crate::cluster::maintenance::MaintenanceRequest;
use crate::cluster::proposals::Removal;
use crate::cluster::{agents, frameworks, maintenance};
use crate::state::call_error::required;
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::step::Step;

pub(crate) fn call(leader: &mut LeaderState, step: &mut Step<'_>, request: RequestId, caller: &Caller, call: Call) {
    if let Err(denial) = authorization::authorize_operator_call(leader, step, caller, &call) {
        return step.effects.answer(request, denial);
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
        // Do not reword: released command-line clients match the text "no type of call" to detect that a master lacks a
        // call.
        let problem = format!("is {number}, which is no type of call");
        return Err(Rejection::new("type", problem, "a type of the operator API"));
    };
    if let Some((agent, operation)) = operations::parse_call(&call, request)? {
        operation.start(leader, step, &agent);
        return Ok(());
    }
    match kind {
        Type::Teardown => {
            let payload = required(call.teardown, "teardown")?;
            let slot = frameworks::find(leader, step, &payload.framework_id);
            let slot = slot.map_err(|rejection| rejection.within("teardown"))?;
            frameworks::remove(leader, step, slot, Removal::Operator(request));
        }
        Type::MarkAgentGone => {
            let payload = required(call.mark_agent_gone, "mark_agent_gone")?;
            agents::mark_gone(leader, step, &payload.agent_id, Some(request));
        }
        Type::DrainAgent => {
            let payload = required(call.drain_agent, "drain_agent")?;
            let config = drain::parse_config(&payload).map_err(|rejection| rejection.within("drain_agent"))?;
            drain::handle_request(leader, step, &payload.agent_id, DrainRequest::Drain(config), request);
        }
        Type::DeactivateAgent => {
            let payload = required(call.deactivate_agent, "deactivate_agent")?;
            drain::handle_request(leader, step, &payload.agent_id, DrainRequest::Deactivate, request);
        }
        Type::ReactivateAgent => {
            let payload = required(call.reactivate_agent, "reactivate_agent")?;
            drain::handle_request(leader, step, &payload.agent_id, DrainRequest::Reactivate, request);
        }
        Type::KillTask => {
            let payload = required(call.kill_task, "kill_task")?;
            kill::operator_kill(leader, step, request, payload);
        }
        Type::Ask => {
            let payload = required(call.ask, "ask")?;
            if let Err(answer) = request_forwarding::forward(leader, step, request, caller, payload) {
                step.effects.answer(request, answer);
            }
        }
        Type::UpdateMaintenanceSchedule => {
            let payload = required(call.update_maintenance_schedule, "update_maintenance_schedule")?;
            maintenance::handle_request(leader, step, MaintenanceRequest::Update(payload.schedule), request);
        }
        Type::StartMaintenance => {
            let payload = required(call.start_maintenance, "start_maintenance")?;
            maintenance::handle_request(leader, step, MaintenanceRequest::Start(payload.machines), request);
        }
        Type::StopMaintenance => {
            let payload = required(call.stop_maintenance, "stop_maintenance")?;
            maintenance::handle_request(leader, step, MaintenanceRequest::Stop(payload.machines), request);
        }
        _ => match parse_role_update(kind, &call)? {
            Some(update) => roles::update(leader, step, update, request),
            None => {
                let response = query(leader, step, caller, kind, &call)?;
                step.effects.answer(request, Answer::Response(Box::new(response)));
            }
        },
    }
    Ok(())
}

fn query(
    leader: &LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    kind: Type,
    call: &Call,
) -> Result<Response, Rejection> {
    let visibility = Visibility::of(&step.registry.access, caller);
    if kind == Type::Explain {
        let payload = required(call.explain.as_ref(), "explain")?;
        let filter = VisibilityFilter {
            visibility: &visibility,
            allocation: leader,
            registry: &step.registry.snapshot(),
            access: &step.registry.access,
        };
        return Ok(Response {
            r#type: Some(response::Type::Explain as i32),
            explain: Some(explain::explain(leader, step, filter, payload)?),
            incomplete: view::incomplete(leader),
            ..Response::default()
        });
    }
    let view = View::new(leader, step.config, step.registry, step.history).with_visibility(visibility);
    Ok(match kind {
        // Waiting for the next event is up to the transport.
        Type::GetEvents => Response {
            r#type: Some(response::Type::GetEvents as i32),
            get_events: Some(view.events(&call.get_events.unwrap_or_default())),
            ..Response::default()
        },
        _ => view.read(kind)?,
    })
}

/// Parses the calls that set quotas and weights.
#[allow(deprecated)]
fn parse_role_update(kind: Type, call: &Call) -> Result<Option<roles::RoleUpdate>, Rejection> {
    let update = match kind {
        Type::UpdateQuota => roles::parse_update_quota(required(call.update_quota.as_ref(), "update_quota")?)?,
        Type::SetQuota => {
            let payload = required(call.set_quota.as_ref(), "set_quota")?;
            roles::parse_set_quota(&payload.quota_request)?
        }
        Type::RemoveQuota => {
            let payload = required(call.remove_quota.as_ref(), "remove_quota")?;
            roles::parse_remove_quota(&payload.role)?
        }
        Type::UpdateWeights => {
            let payload = required(call.update_weights.as_ref(), "update_weights")?;
            roles::parse_weights(&payload.weight_infos)?
        }
        _ => return Ok(None),
    };
    Ok(Some(update))
}

//! Operator calls for reservations and volumes: RESERVE_RESOURCES, UNRESERVE_RESOURCES, CREATE_VOLUMES,
//! DESTROY_VOLUMES, GROW_VOLUME and SHRINK_VOLUME.
//!
//! An operator needs no offer. Offers that hold the requested resources are rescinded.

use proffer_proto::resources::Resources;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::offer::{Operation, operation};
use proffer_proto::{Rejection, v1};

use super::convert::{self, Requester};
use super::{PendingConversion, check_supported, volume_names};
use crate::allocation::withheld_resources::{self, WithheldResources};
use crate::allocation::{agent_usage, offers};
use crate::calls::LeaderState;
use crate::calls::pending_calls::{Pending, propose};
use crate::cluster::agents;
use crate::cluster::deferred::{Continuation, Deferred, OperatorOperation};
use crate::cluster::resource_layout;
use crate::state::call_error::required;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// Extracts the agent and the operation from a call. Returns `None` for other call types.
pub(crate) fn parse_call(
    call: &Call,
    request: RequestId,
) -> Result<Option<(v1::AgentId, OperatorOperation)>, Rejection> {
    let mut operation = Operation::default();
    let (agent, kind, field) = match call.r#type() {
        Type::ReserveResources => {
            let field = "reserve_resources";
            let payload = required(call.reserve_resources.clone(), field)?;
            operation.reserve = Some(operation::Reserve {
                resources: payload.resources,
                source: payload.source,
            });
            (Some(payload.agent_id), operation::Type::Reserve, field)
        }
        Type::UnreserveResources => {
            let field = "unreserve_resources";
            let payload = required(call.unreserve_resources.clone(), field)?;
            operation.unreserve = Some(operation::Unreserve {
                resources: payload.resources,
            });
            (Some(payload.agent_id), operation::Type::Unreserve, field)
        }
        Type::CreateVolumes => {
            let field = "create_volumes";
            let payload = required(call.create_volumes.clone(), field)?;
            operation.create = Some(operation::Create {
                volumes: payload.volumes,
            });
            (Some(payload.agent_id), operation::Type::Create, field)
        }
        Type::DestroyVolumes => {
            let field = "destroy_volumes";
            let payload = required(call.destroy_volumes.clone(), field)?;
            operation.destroy = Some(operation::Destroy {
                volumes: payload.volumes,
            });
            (Some(payload.agent_id), operation::Type::Destroy, field)
        }
        Type::GrowVolume => {
            let field = "grow_volume";
            let payload = required(call.grow_volume.clone(), field)?;
            operation.grow_volume = Some(Box::new(operation::GrowVolume {
                volume: payload.volume,
                addition: payload.addition,
            }));
            (payload.agent_id, operation::Type::GrowVolume, field)
        }
        Type::ShrinkVolume => {
            let field = "shrink_volume";
            let payload = required(call.shrink_volume.clone(), field)?;
            operation.shrink_volume = Some(Box::new(operation::ShrinkVolume {
                volume: payload.volume,
                subtract: payload.subtract,
            }));
            (payload.agent_id, operation::Type::ShrinkVolume, field)
        }
        _ => return Ok(None),
    };
    operation.set_type(kind);
    let agent = agent.ok_or_else(|| Rejection::missing("agent_id").within(field))?;
    let parsed = OperatorOperation {
        request,
        operation,
        field,
    };
    Ok(Some((agent, parsed)))
}

impl OperatorOperation {
    /// Starts the operation, or queues it behind the agent's pending change.
    pub(crate) fn start(self, leader: &mut LeaderState, step: &mut Step<'_>, agent: &v1::AgentId) {
        let slot = match agents::find(leader, agent) {
            Ok(slot) => slot,
            Err(unknown) => {
                return step
                    .effects
                    .answer(self.request, Answer::Rejected(unknown.within(self.field)));
            }
        };
        let state = &mut leader.agents[slot];
        if state.connection().is_none() {
            let message = format!("agent {agent} is disconnected");
            return step.effects.answer(self.request, Answer::FailedPrecondition(message));
        }
        if state.change_pending {
            let continuation = Continuation::Convert(Box::new(self));
            return leader.agent_queues.push(slot, Deferred::Continue(continuation));
        }
        if let Err(reason) = check_supported(&leader.agents[slot], step) {
            return step.effects.answer(self.request, Answer::FailedPrecondition(reason));
        }
        let request = self.request;
        if let Err(rejection) = self.begin(leader, step, slot) {
            step.effects.answer(request, Answer::Rejected(rejection));
        }
    }

    fn begin(self, leader: &mut LeaderState, step: &mut Step<'_>, slot: AgentSlot) -> Result<(), Rejection> {
        let agent = &leader.agents[slot];
        // The call's fields have the same names as the operation's.
        let conversion = convert::conversion(&self.operation, Requester::Operator, &volume_names(agent))?;
        rescind_overlapping(leader, step, slot, &conversion.consumed);
        let agent = &leader.agents[slot];
        let free = agent_usage::free(leader, slot);
        if !free.contains(&conversion.consumed) {
            let problem = format!("needs {}, but not all of it is free", conversion.consumed);
            // The caller is authorized only for the roles that the call names.
            let roles = conversion.consumed.iter().map(|entry| entry.key().reservation_role());
            let roles: Vec<Option<&str>> = roles.chain([None]).collect();
            let free = free.filter(|entry| roles.contains(&entry.key().reservation_role()));
            let accepted = if free.is_empty() {
                "resources that no task uses; at present there are none".to_owned()
            } else {
                format!("resources that no task uses: at most {free}")
            };
            return Err(Rejection::new(self.field, problem, accepted));
        }
        let layout = resource_layout::apply_conversions(agent, step, &[&conversion]).ok_or_else(|| {
            let problem = "refers to resources that are not in the agent's recorded layout";
            Rejection::new(self.field, problem, "resources of the agent")
        })?;
        let withheld = WithheldResources::new(slot, None, conversion.consumed);
        let pending = PendingConversion::Operator {
            withheld: withheld_resources::withhold(leader, withheld),
            request: self.request,
        };
        let change = resource_layout::to_change(leader, slot, layout);
        propose(leader, step, change, None, Pending::Convert(slot, Box::new(pending)));
        Ok(())
    }
}

/// Rescinds offers that overlap the wanted resources until those are free.
fn rescind_overlapping(leader: &mut LeaderState, step: &mut Step<'_>, slot: AgentSlot, wanted: &Resources) {
    for number in leader.agent_usage[slot].offers.clone() {
        if agent_usage::free(leader, slot).contains(wanted) {
            return;
        }
        let overlaps = leader
            .offers
            .get(&number)
            .is_some_and(|offer| !offer.resources.common(wanted).is_empty());
        if overlaps {
            offers::rescind(leader, step, number);
        }
    }
}

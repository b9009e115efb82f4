//! Operations that convert resources: RESERVE, UNRESERVE, CREATE, DESTROY, GROW_VOLUME, SHRINK_VOLUME.
//!
//! ```text
//! ACCEPT or an operator's call --checked, resources held--> SetLayout proposed
//! SetLayout committed --> the resources are converted; the agent is sent its layout; the rest of the ACCEPT continues
//! the agent has applied the layout --> FINISHED (or FAILED), resent until acknowledged
//! SetLayout dropped --> DROPPED: nothing has changed
//! ```
//!
//! An agent's *layout* is the set of its dynamic reservations and persistent volumes, and the registry is its source of
//! truth. The agent receives its whole layout rather than a delta, and changes its disk to match. So an operation is
//! idempotent across master and agent restarts.

mod convert;
mod operator;

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::internal::registry as wire;
use proffer_proto::resources::Resources;
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::{self, OperationState};

pub(crate) use convert::{check_mount, is_conversion};
pub(crate) use operator::parse_call;

use crate::allocation::withheld_resources::{self, WithheldResources};
use crate::calls::pending_calls::{Pending, propose};
use crate::calls::{LeaderState, accept};
use crate::cluster::deferred::{Continuation, Deferred};
use crate::cluster::pending_accept::{self, PendingAccept};
use crate::cluster::resource_layout::{self, Conversion};
use crate::cluster::{agents, operation_status};
use crate::state::agent::Agent;
use crate::state::effect::Answer;
use crate::state::feature_level;
use crate::state::input::RequestId;
use crate::state::sequence_numbers::WithheldNumber;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use convert::Requester;

/// The first registry level (format version) that supports layouts.
const REQUIRED_LEVEL: u32 = 3;

/// A batch of proposed operations, and the call that waits for their commit. `withheld` identifies the resources that
/// are not offered until then.
#[derive(Debug)]
pub(crate) enum PendingConversion {
    Accept {
        withheld: WithheldNumber,
        pending_accept: Box<PendingAccept>,
        /// The proposed operations, in call order.
        batch: Vec<Operation>,
        /// The offered resources that remain after the proposed operations.
        remaining: Resources,
    },
    Operator {
        withheld: WithheldNumber,
        request: RequestId,
    },
}

impl PendingConversion {
    pub(crate) fn request(&self) -> Option<RequestId> {
        match self {
            PendingConversion::Operator { request, .. } => Some(*request),
            PendingConversion::Accept { .. } => None,
        }
    }
}

impl PendingAccept {
    /// Removes and returns the next operation if it changes reservations or volumes.
    fn next_conversion(&mut self) -> Option<(usize, Operation)> {
        let (_, next) = self.operations.front()?;
        is_conversion(next).then(|| self.operations.pop_front()).flatten()
    }
}

/// Proposes the next consecutive reservation and volume operations of an ACCEPT as one registry change. If there is
/// nothing to propose, returns the call, so that it can continue immediately.
pub(crate) fn propose_conversions(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    mut pending_accept: Box<PendingAccept>,
) -> Option<Box<PendingAccept>> {
    let slot = pending_accept.launcher.agent;
    if leader.agents[slot].change_pending {
        let operations = pending_accept.ids();
        let withheld = withhold(leader, &pending_accept, operations);
        let continuation = Continuation::Accept(withheld, pending_accept);
        leader.agent_queues.push(slot, Deferred::Continue(continuation));
        return None;
    }
    let mut remaining = pending_accept.launcher.remaining.clone();
    let (mut batch, mut conversions) = (Vec::new(), Vec::new());
    let mut volumes = volume_names(&leader.agents[slot]);
    while let Some((index, operation)) = pending_accept.next_conversion() {
        match check(leader, step, &pending_accept, &operation, &batch, &remaining, &volumes) {
            Ok((conversion, rest)) => {
                remaining = rest;
                update_volumes(&mut volumes, &conversion);
                batch.push(operation);
                conversions.push(conversion);
            }
            Err(rejection) => {
                let message = rejection.within(format!("accept.operations[{index}]")).to_string();
                pending_accept.report(leader, step, &operation, OperationState::OperationError, &message);
            }
        }
    }
    let all: Vec<&Conversion> = conversions.iter().collect();
    let Some(mut layout) =
        resource_layout::apply_conversions(&leader.agents[slot], step, &all).filter(|_| !batch.is_empty())
    else {
        for operation in &batch {
            let message = "the agent's recorded layout does not contain the operation's resources";
            pending_accept.report(leader, step, operation, OperationState::OperationDropped, message);
        }
        return Some(pending_accept);
    };
    let framework = &leader.frameworks[pending_accept.launcher.framework].id;
    for (operation, conversion) in batch.iter().zip(&conversions) {
        if let Some(id) = &operation.id {
            layout.operations.push(wire::Operation {
                framework_id: framework.clone(),
                info: operation.clone(),
                version: layout.version,
                uuid: operation_status::status_uuid(framework, &leader.agents[slot].id, id, layout.version).into(),
                converted: conversion.produced.to_wire(),
            });
        }
    }
    let ids = batch.iter().filter_map(|operation| operation.id.clone()).collect();
    let withheld = withhold(leader, &pending_accept, ids);
    let pending = PendingConversion::Accept {
        withheld,
        pending_accept,
        batch,
        remaining,
    };
    let change = resource_layout::to_change(leader, slot, layout);
    propose(leader, step, change, None, Pending::Convert(slot, Box::new(pending)));
    None
}

fn withhold(
    leader: &mut LeaderState,
    pending_accept: &PendingAccept,
    operations: Vec<v1::OperationId>,
) -> WithheldNumber {
    let launcher = &pending_accept.launcher;
    let owner = Some((launcher.framework, launcher.framework_role));
    let withheld = WithheldResources {
        operations,
        waiting: pending_accept.waiting(),
        ..WithheldResources::new(launcher.agent, owner, launcher.remaining.clone())
    };
    withheld_resources::withhold(leader, withheld)
}

/// Validates the next operation. Returns its conversion and the remaining offered resources.
fn check(
    leader: &LeaderState,
    step: &Step<'_>,
    pending_accept: &PendingAccept,
    operation: &Operation,
    earlier: &[Operation],
    remaining: &Resources,
    volumes: &BTreeSet<(String, String)>,
) -> Result<(Conversion, Resources), Rejection> {
    let launcher = &pending_accept.launcher;
    let agent = &leader.agents[launcher.agent];
    if let Err(reason) = check_supported(agent, step) {
        let problem = format!("cannot be applied: {reason}");
        return Err(Rejection::new("type", problem, "only LAUNCH or LAUNCH_GROUP for now"));
    }
    if let Some(id) = &operation.id {
        let is_duplicate = earlier.iter().any(|other| other.id.as_ref() == Some(id));
        if is_duplicate || operation_status::is_used(leader, launcher.framework, id) {
            let problem = format!("is {:?}, which an unacknowledged operation already has", id.value);
            return Err(Rejection::new("id", problem, "an id that is new within the framework"));
        }
    }
    let requester = Requester::Framework {
        role: &launcher.role,
        principal: leader.frameworks[launcher.framework].info.principal.as_deref(),
    };
    let conversion = convert::conversion(operation, requester, volumes)?;
    let Some(rest) = remaining.checked_sub(&conversion.consumed) else {
        let problem = format!(
            "needs {}, which exceeds the remaining offered resources",
            conversion.consumed
        );
        return Err(Rejection::new("", problem, format!("at most {remaining}")));
    };
    let rest = rest + &conversion.produced;
    Ok((conversion, rest))
}

/// Checks that the registry level and the agent support conversions.
fn check_supported(agent: &Agent, step: &Step<'_>) -> Result<(), String> {
    feature_level::require(step, REQUIRED_LEVEL, "changing reservations or volumes")?;
    if agent.supports_layouts() {
        return Ok(());
    }
    Err(format!(
        "agent {} does not support reservations or volumes: it lacks the capability AGENT_OPERATION_FEEDBACK",
        agent.id
    ))
}

/// Returns the role and id of each volume on an agent.
fn volume_names(agent: &Agent) -> BTreeSet<(String, String)> {
    agent
        .layout_resources
        .iter()
        .filter_map(resource_layout::volume_name)
        .collect()
}

fn update_volumes(volumes: &mut BTreeSet<(String, String)>, conversion: &Conversion) {
    for entry in &conversion.consumed {
        resource_layout::volume_name(entry).map(|name| volumes.remove(&name));
    }
    volumes.extend(conversion.produced.iter().filter_map(resource_layout::volume_name));
}

/// Applies a committed layout, and continues the waiting call.
pub(crate) fn on_committed(leader: &mut LeaderState, step: &mut Step<'_>, slot: AgentSlot, pending: PendingConversion) {
    leader.agents[slot].change_pending = false;
    match pending {
        PendingConversion::Accept {
            withheld,
            mut pending_accept,
            remaining,
            ..
        } => {
            let is_alive = pending_accept::release(leader, withheld, &mut pending_accept);
            resource_layout::load_committed(leader, step, slot);
            resource_layout::send(leader, step, slot);
            if is_alive {
                pending_accept.launcher.remaining = remaining;
                pending_accept.launcher.launched = true;
                accept::resume(leader, step, pending_accept);
            }
        }
        PendingConversion::Operator { withheld, request } => {
            withheld_resources::release(leader, withheld);
            resource_layout::load_committed(leader, step, slot);
            resource_layout::send(leader, step, slot);
            step.effects.answer(request, Answer::Accepted);
        }
    }
    if !leader.agents[slot].change_pending {
        agents::run_deferred(leader, step, slot);
    }
}

/// Handles a dropped layout, which changes nothing. The calling function responds to the request and resumes the
/// agent's queue.
pub(crate) fn on_dropped(leader: &mut LeaderState, step: &mut Step<'_>, pending: PendingConversion) {
    match pending {
        PendingConversion::Accept {
            withheld,
            mut pending_accept,
            batch,
            ..
        } => {
            if pending_accept::release(leader, withheld, &mut pending_accept) {
                let message = "the masters failed to commit the operation";
                for operation in &batch {
                    pending_accept.report(leader, step, operation, OperationState::OperationDropped, message);
                }
                pending_accept::abandon(leader, step, &pending_accept, message);
            }
        }
        PendingConversion::Operator { withheld, .. } => {
            withheld_resources::release(leader, withheld);
        }
    }
}

pub(crate) fn resume(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    withheld: WithheldNumber,
    mut pending_accept: Box<PendingAccept>,
) {
    if pending_accept::release(leader, withheld, &mut pending_accept) {
        accept::resume(leader, step, pending_accept);
    }
}

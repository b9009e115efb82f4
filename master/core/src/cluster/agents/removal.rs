//! Permanent removal of agents: marked gone by an operator, or shut down gracefully.

use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState};

use super::registration;
use crate::allocation::inverse_offers::{self, Cause};
use crate::allocation::{self, evacuation};
use crate::cluster::deferred::Deferred;
use crate::cluster::proposals::{self, Proposal, propose};
use crate::cluster::{
    Cluster, drain, executors, maintenance, operation_status, pending_accept, pending_kills, pending_updates, tasks,
};
use crate::state::change_tracking::TrackedChange;
use crate::state::effect::Answer;
use crate::state::input::{ConnectionId, RequestId};
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

/// Proposes to mark an agent as gone. `request` is the operator's MARK_AGENT_GONE call. It is `None` if the cause is
/// maintenance, or a completed drain with the option `mark_gone`.
pub(crate) fn mark_gone(cluster: &mut Cluster, step: &mut Step<'_>, id: &v1::AgentId, request: Option<RequestId>) {
    let slot = match super::find(cluster, id) {
        Ok(slot) => slot,
        Err(unknown) => {
            let answer = match step.registry.is_gone(id) {
                true => Answer::Accepted,
                false => Answer::Rejected(unknown.within("mark_agent_gone")),
            };
            if let Some(request) = request {
                step.effects.answer(request, answer);
            }
            return;
        }
    };
    let agent = &mut cluster.agents[slot];
    if agent.change_pending {
        cluster.agent_queues.push(slot, Deferred::MarkGone(request));
        return;
    }
    agent.change_pending = true;
    let is_down = maintenance::is_down(&step.registry.maintenance, &agent.info.hostname, &agent.address);
    let change = wire::MarkGone {
        agent_id: agent.id.clone(),
        at_ms: step.now.as_millis_i64(),
        may_return: is_down.then_some(true),
    };
    propose(cluster, step, Body::MarkGone(change), Proposal::MarkGone(slot, request));
}

pub(crate) fn on_marked_gone(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, request: Option<RequestId>) {
    if let Some(request) = request {
        step.effects.answer(request, Answer::Accepted);
    }
    if let Some(connection) = cluster.agents[slot].connection() {
        let id = &cluster.agents[slot].id;
        let message = format!("agent {id} was marked gone by an operator");
        registration::reject(cluster, step, connection, message, registration::Cause::Gone);
    }
    let termination = tasks::Termination {
        state: TaskState::TaskGoneByOperator,
        reason: Reason::AgentRemovedByOperator,
        message: "the agent was marked gone by an operator",
    };
    remove(cluster, step, slot, termination);
    proposals::evict_excess(cluster, step);
}

/// Handles a connected agent that announces its graceful shutdown.
pub(crate) fn unregister(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, connection: ConnectionId) {
    if cluster.agents[slot].change_pending {
        cluster.agent_queues.push(slot, Deferred::Unregister(connection));
    } else if cluster.agents[slot].connection() == Some(connection) {
        propose_removal(cluster, step, slot);
    }
}

pub(super) fn propose_removal(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &mut cluster.agents[slot];
    agent.change_pending = true;
    let change = wire::RemoveAgent {
        agent_id: agent.id.clone(),
    };
    allocation::deactivate_agent(cluster, step, slot);
    propose(cluster, step, Body::RemoveAgent(change), Proposal::Unregister(slot));
}

pub(crate) fn on_unregistered(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    if let Some(connection) = cluster.agents[slot].connection() {
        registration::close(cluster, step, connection);
    }
    let termination = tasks::Termination {
        state: TaskState::TaskGone,
        reason: Reason::AgentRemoved,
        message: "the agent has left",
    };
    remove(cluster, step, slot, termination);
}

/// Removes an agent that is no longer in the registry, and everything on it.
fn remove(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, termination: tasks::Termination) {
    operation_status::on_agent_removed(cluster, step, slot);
    allocation::deactivate_agent(cluster, step, slot);
    pending_accept::abandon_queued(cluster, step, slot);
    pending_updates::remove_untracked(cluster, slot);
    evacuation::forget_agent(cluster, step, slot);
    inverse_offers::rescind_agent(cluster, step, slot, Cause::Preemption);
    tasks::terminate_all(cluster, step, slot, termination);
    executors::remove_all(cluster, slot);
    if cluster.agents[slot].connection().is_some() {
        super::timeout::on_detached(cluster);
    }
    cluster.timers.cancel(Timer::Ping(slot));
    cluster.timers.cancel(Timer::AgentTimeout(slot));
    cluster.timers.cancel(Timer::Drain(slot));
    cluster.timers.cancel(Timer::DrainDeadline(slot));
    let queue = cluster.agent_queues.take(slot);
    let Some(agent) = allocation::remove_agent(cluster, slot) else {
        return;
    };
    pending_kills::on_agent_resolved(cluster, slot);
    crate::cluster::private_ports::on_removed(cluster, step, &agent.id);
    if agent.unreachable_since().is_none() {
        cluster.changes.track(|| TrackedChange::AgentRemoved(agent.id.clone()));
    }
    send::event_to_all(cluster, step, &scheduler_events::failure(agent.id.clone(), None));
    for deferred in queue {
        match deferred {
            Deferred::Register(registration) => registration::dispatch(cluster, step, registration),
            Deferred::MarkGone(request) => mark_gone(cluster, step, &agent.id, request),
            Deferred::Drain(drain_request, request) => {
                drain::handle_request(cluster, step, &agent.id, drain_request, request)
            }
            Deferred::Continue(continuation) => cluster.ready_continuations.push_back((agent.id.clone(), continuation)),
            Deferred::Resize(..)
            | Deferred::Unregister(_)
            | Deferred::RemoveOperation(_)
            | Deferred::ConfirmVolumes(..) => {}
        }
    }
}

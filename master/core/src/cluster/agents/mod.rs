//! The life cycle of agents, from registration until they are unreachable or gone.
//!
//! ```text
//! (new) --Register, AdmitAgent committed--> Attached <--Register-- Recovered (known from the registry at an election)
//! Attached --stream closes, pings missed--> Disconnected --timeout, MarkUnreachable committed--> Unreachable
//! Disconnected, Unreachable --Register (MarkReachable committed)--> Attached
//! any --MarkGone or RemoveAgent committed--> (removed)
//! ```
//!
//! An agent is *attached* while it has an open stream to this master. *Recovered* means that a new leader knows the
//! agent only from the registry. When an agent registers, the tasks that it reports replace the master's list of its
//! tasks.

mod access_policy;
mod adoption;
mod certificates;
mod copies;
mod disconnection;
mod registration;
mod removal;
mod timeout;

use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::{link, registry as wire};
use proffer_proto::{Rejection, v1};

use crate::allocation::{self, agent_usage, offers, quota};
use crate::cluster::deferred::Deferred;
use crate::cluster::proposals::{Proposal, RETRY_DELAY, propose};
use crate::cluster::{Cluster, drain, operation_status, private_ports, resource_layout};
use crate::state::agent::{Agent, Phase};
use crate::state::agent_info::SharedAgentInfo;
use crate::state::input::ConnectionId;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

pub(crate) use access_policy::send as send_access_policy;
pub(crate) use adoption::retry as retry_adoption;
pub(crate) use disconnection::{
    check_timeout, disconnect, on_disconnected, on_marked_unreachable, on_pong, ping, reset_missed_pings,
};
pub(crate) use registration::{Peer, Registration, close, on_admitted, register, resume_reregistration};
pub(crate) use removal::{mark_gone, on_marked_gone, on_unregistered, unregister};
pub(crate) use timeout::ReregistrationCount;

/// Looks up an agent by the `agent_id` of a call.
pub(crate) fn find(cluster: &Cluster, id: &v1::AgentId) -> Result<AgentSlot, Rejection> {
    cluster.agent_ids.get(id).copied().ok_or_else(|| {
        let problem = format!("is {:?}, which is not a known agent", id.value);
        Rejection::new("agent_id", problem, "the id of an admitted agent")
    })
}

/// Loads the agents from the registry after an election.
pub(crate) fn recover(cluster: &mut Cluster, step: &mut Step<'_>) {
    let recorded = timeout::recorded_disconnections(step);
    for (id, stored) in step.registry.agents.iter() {
        let phase = match stored.unreachable_ms {
            Some(since) => Phase::Unreachable {
                since: Timestamp::from_millis_i64(since),
            },
            None => Phase::Recovered,
        };
        let is_recovered = phase == Phase::Recovered;
        let admitted = Timestamp::from_millis_i64(stored.admitted_ms);
        let mut agent = Agent::new(id.clone(), SharedAgentInfo::from(stored.clone()), phase, admitted);
        agent.drain_state = stored.standing.unwrap_or_default();
        agent.set_layout(stored.layout.as_ref());
        let slot = allocation::add_agent(cluster, agent);
        private_ports::on_recovered(cluster, slot);
        if is_recovered {
            // Count the agent in the cluster's total resources now, so that the fair shares of roles do not change with
            // every reregistration.
            allocation::sync_agent(cluster, slot);
            agent_usage::refresh(cluster, slot);
            timeout::start_after_election(cluster, step, slot, recorded.get(id).copied());
        }
        drain::resume(cluster, step, slot);
    }
}

/// Handles an agent's report of its health. An agent whose disk is full or hangs is not offered.
pub(crate) fn set_conditions(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, report: link::Conditions) {
    let agent = &mut cluster.agents[slot];
    let was_writable = agent.is_disk_writable();
    let disk_full = report.disk_full().then(|| link::Problem {
        kind: Some(link::problem::Kind::DiskFull.into()),
        ..link::Problem::default()
    });
    agent.reported_problems = report.problems;
    agent.reported_problems.extend(disk_full);
    if agent.is_disk_writable() == was_writable {
        return;
    }
    if was_writable {
        allocation::deactivate_agent(cluster, step, slot);
    } else {
        allocation::reactivate_agent(cluster, slot);
        cluster.waiting.mark_changed(slot);
    }
}

/// Handles a connected agent that reports new total resources.
pub(crate) fn resize(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: AgentSlot,
    connection: ConnectionId,
    resources: Vec<v1::Resource>,
) {
    let agent = &mut cluster.agents[slot];
    if agent.change_pending {
        cluster.agent_queues.push(slot, Deferred::Resize(connection, resources));
        return;
    }
    if agent.connection() != Some(connection) {
        return;
    }
    if let Err(rejection) = registration::check_declared_resources(&resources) {
        disconnection::detach(cluster, step, slot);
        let message = rejection.within("resources.total").to_string();
        registration::reject(cluster, step, connection, message, registration::Cause::Other);
        return;
    }
    agent.change_pending = true;
    let change = wire::UpdateAgent {
        agent: v1::AgentInfo {
            resources,
            ..(*agent.info).clone()
        },
        ..wire::UpdateAgent::default()
    };
    propose(cluster, step, Body::UpdateAgent(change), Proposal::Resize(slot));
}

/// Applies an agent's new total resources once they are committed. If the agent shrank, its offers are rescinded,
/// because they may exceed the new total.
pub(crate) fn on_resized(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &mut cluster.agents[slot];
    let old_total = agent.total.clone();
    if let Some(stored) = step.registry.agents.get(&agent.id) {
        agent.info = SharedAgentInfo::from(stored.clone());
    }
    agent.recompute_total();
    let shrunk = !agent.total.contains(&old_total);
    if let Phase::Attached(_) = agent.phase {
        allocation::sync_agent(cluster, slot);
    }
    if shrunk {
        offers::rescind_agent(cluster, step, slot);
    }
    quota::enforce_limits(cluster, step, slot);
    agent_usage::refresh(cluster, slot);
    run_deferred(cluster, step, slot);
}

/// Handles a dropped proposal. A disconnected agent's timeout is checked again soon.
pub(crate) fn on_proposal_dropped(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    match cluster.agents[slot].phase {
        Phase::Attached(_) => allocation::reactivate_agent(cluster, slot),
        Phase::Recovered | Phase::Disconnected => {
            cluster
                .timers
                .set(Timer::AgentTimeout(slot), step.now.plus(RETRY_DELAY));
        }
        Phase::Unreachable { .. } => {}
    }
    run_deferred(cluster, step, slot);
}

/// Runs the deferred work of an agent once it has no pending registry change.
pub(crate) fn run_deferred(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    cluster.agents[slot].change_pending = false;
    while cluster.agents.get(slot).is_some_and(|agent| !agent.change_pending) {
        let Some(deferred) = cluster.agent_queues.pop(slot) else {
            return;
        };
        let agent = &mut cluster.agents[slot];
        let id = agent.id.clone();
        match deferred {
            Deferred::Register(registration) => registration::dispatch(cluster, step, registration),
            Deferred::Resize(connection, resources) => resize(cluster, step, slot, connection, resources),
            Deferred::Unregister(connection) => removal::unregister(cluster, step, slot, connection),
            Deferred::MarkGone(request) => removal::mark_gone(cluster, step, &id, request),
            Deferred::Drain(drain_request, request) => {
                drain::handle_request(cluster, step, &id, drain_request, request)
            }
            Deferred::RemoveOperation(uuid) => operation_status::propose_removal(cluster, step, slot, uuid),
            Deferred::ConfirmVolumes(version, created) => {
                resource_layout::confirm_volumes(cluster, step, slot, version, created);
            }
            Deferred::Continue(continuation) => {
                // Keep the order: the agent stays blocked until the calls layer has run the continuation.
                agent.change_pending = true;
                cluster.ready_continuations.push_back((id, continuation));
            }
        }
    }
}

//! Agents: from the first message of a link stream to the mark in the registry that an agent is unreachable or gone.
//!
//! ```text
//! (new) --Register, AdmitAgent committed--> Attached <--Register-- Recovered (known from the registry at an election)
//! Attached --stream ends, pings unanswered--> Disconnected --timeout, MarkUnreachable committed--> Unreachable
//! Disconnected, Unreachable --Register (MarkReachable committed)--> Attached
//! any --MarkGone or RemoveAgent committed--> (removed)
//! ```
//!
//! The tasks that an agent lists when it registers are the whole truth about its tasks.

mod access_policy;
mod certificates;
mod disconnection;
mod registration;
mod removal;
mod timeout;

use proffer_proto::registry::change::Body;
use proffer_proto::{registry as wire, v1};

use crate::allocation::{self, agent_usage, offers, quota};
use crate::cluster::deferred::Deferred;
use crate::cluster::proposals::{Proposal, RETRY, propose};
use crate::cluster::{Cluster, drain, operation_status};
use crate::state::agent::{Agent, Phase};
use crate::state::agent_info::Known;
use crate::state::input::ConnectionId;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

pub(crate) use access_policy::tell as tell_of_callers;
pub(crate) use disconnection::{away_too_long, disconnected, heard, ping, unreachable};
pub(crate) use registration::{Origin, Registration, admitted, close, register, returned};
pub(crate) use removal::{gone, leave, left, mark_gone};
pub(crate) use timeout::Attendance;

/// Takes the agents over from the registry at an election.
pub(crate) fn recover(cluster: &mut Cluster, step: &mut Step<'_>) {
    let recorded = timeout::recorded(step);
    for (id, known) in step.registry.agents.iter() {
        let phase = match known.unreachable_ms {
            Some(since) => Phase::Unreachable {
                since: Timestamp::from_millis_i64(since),
            },
            None => Phase::Recovered,
        };
        let away = phase == Phase::Recovered;
        let admitted = Timestamp::from_millis_i64(known.admitted_ms);
        let mut agent = Agent::new(id.clone(), Known::from(known.clone()), phase, admitted);
        agent.standing = known.standing.unwrap_or_default();
        agent.set_layout(known.layout.as_ref());
        let slot = allocation::add_agent(cluster, agent);
        if away {
            // It counts in what the cluster has, so that shares do not change with every agent that comes back.
            allocation::describe_agent(cluster, slot);
            agent_usage::refresh(cluster, slot);
            timeout::expect(cluster, step, slot, recorded.get(id).copied());
        }
        drain::resume(cluster, step, slot);
    }
}

/// An attached agent reports on its disk. Nothing of it is offered while that is full.
pub(crate) fn set_disk_full(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, is_full: bool) {
    if cluster.agents[slot].disk_full == is_full {
        return;
    }
    cluster.agents[slot].disk_full = is_full;
    if is_full {
        allocation::agent_left(cluster, step, slot);
    } else {
        allocation::agent_returned(cluster, slot);
        cluster.gangs.touch(slot);
    }
}

/// An attached agent says that its total has changed.
pub(crate) fn resize(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: AgentSlot,
    connection: ConnectionId,
    resources: Vec<v1::Resource>,
) {
    let agent = &mut cluster.agents[slot];
    if agent.in_flight {
        cluster.agent_queues.push(slot, Deferred::Resize(connection, resources));
        return;
    }
    if agent.connection() != Some(connection) {
        return;
    }
    if let Err(rejection) = registration::declared(&resources) {
        disconnection::detach(cluster, step, slot);
        let message = rejection.within("resources.total").to_string();
        registration::refuse(cluster, step, connection, message, false);
        return;
    }
    agent.in_flight = true;
    let change = wire::UpdateAgent {
        agent: v1::AgentInfo {
            resources,
            ..(*agent.info).clone()
        },
        credential: None,
    };
    propose(cluster, step, Body::UpdateAgent(change), Proposal::Resize(slot));
}

/// The registry knows the new total. Offers of an agent that has shrunk are taken back: they may promise too much.
pub(crate) fn resized(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &mut cluster.agents[slot];
    let before = agent.total.clone();
    if let Some(known) = step.registry.agents.get(&agent.id) {
        agent.info = Known::from(known.clone());
    }
    agent.count_total();
    let shrunk = !agent.total.contains(&before);
    if let Phase::Attached(_) = agent.phase {
        allocation::describe_agent(cluster, slot);
    }
    if shrunk {
        offers::rescind_agent(cluster, step, slot);
    }
    quota::enforce_limits(cluster, step, slot);
    agent_usage::refresh(cluster, slot);
    settled(cluster, step, slot);
}

/// A change was refused by the log. An agent that is away is looked at again soon.
pub(crate) fn try_again(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    match cluster.agents[slot].phase {
        Phase::Attached(_) => allocation::agent_returned(cluster, slot),
        Phase::Recovered | Phase::Disconnected => {
            cluster.timers.set(Timer::AgentAway(slot), step.now.plus(RETRY));
        }
        Phase::Unreachable { .. } => {}
    }
    settled(cluster, step, slot);
}

/// No change of the agent is on its way any more: what waited is next.
pub(crate) fn settled(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    cluster.agents[slot].in_flight = false;
    while cluster.agents.get(slot).is_some_and(|agent| !agent.in_flight) {
        let Some(deferred) = cluster.agent_queues.pop(slot) else {
            return;
        };
        let agent = &mut cluster.agents[slot];
        let id = agent.id.clone();
        match deferred {
            Deferred::Register(registration) => registration::dispatch(cluster, step, registration),
            Deferred::Resize(connection, resources) => resize(cluster, step, slot, connection, resources),
            Deferred::Leave(connection) => removal::leave(cluster, step, slot, connection),
            Deferred::Gone(request) => removal::mark_gone(cluster, step, &id, request),
            Deferred::Order(order, request) => drain::order(cluster, step, &id, order, request),
            Deferred::Forget(uuid) => operation_status::forget(cluster, step, slot, uuid),
            Deferred::GoOn(continuation) => {
                // Nothing overtakes it: the agent is settled again when the calls have gone on with it.
                agent.in_flight = true;
                cluster.due.push_back((id, continuation));
            }
        }
    }
}

//! Agent disconnection and health checks. When an agent disconnects, its offers are rescinded immediately. Its tasks
//! are affected only when it times out and is marked unreachable.

use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::{link, registry as wire};
use proffer_proto::v1::TaskState;
use proffer_proto::v1::task_status::Reason;

use super::{registration, timeout};
use crate::allocation;
use crate::cluster::proposals::{Proposal, RETRY_DELAY, propose};
use crate::cluster::{Cluster, executors, orphans, pending_accept, pending_updates, private_ports, tasks};
use crate::state::agent::{Agent, Link, Phase};
use crate::state::change_tracking::TrackedChange;
use crate::state::config::PlantedBug;
use crate::state::input::ConnectionId;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

pub(super) fn start_timeout(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    if cluster.agents[slot].phase != Phase::Recovered {
        cluster.agents[slot].disconnected_since = step.now;
    }
    timeout::schedule(cluster, step, slot);
}

pub(crate) fn on_disconnected(cluster: &mut Cluster, step: &mut Step<'_>, connection: ConnectionId) {
    if let Some(Some(slot)) = cluster.connections.remove(&connection) {
        detach(cluster, step, slot);
    }
}

/// Marks an agent as disconnected. Its offers are rescinded, and its tasks stay.
pub(super) fn detach(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &mut cluster.agents[slot];
    agent.phase = Phase::Disconnected;
    agent.reported_problems.clear();
    timeout::on_detached(cluster);
    cluster.timers.cancel(Timer::Ping(slot));
    start_timeout(cluster, step, slot);
    allocation::deactivate_agent(cluster, step, slot);
    pending_accept::abandon_queued(cluster, step, slot);
    pending_updates::remove_untracked(cluster, slot);
    // A deliberate bug, which tests enable to prove that they would detect it.
    if step.config.has_planted_bug(PlantedBug::TasksLostOnDisconnect) {
        let termination = tasks::Termination {
            state: TaskState::TaskGone,
            reason: Reason::AgentDisconnected,
            message: "the agent disconnected",
        };
        tasks::terminate_all(cluster, step, slot, termination);
    }
}

/// Closes the stream of a connected agent, which then registers again.
pub(crate) fn disconnect(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    if let Some(connection) = cluster.agents[slot].connection() {
        detach(cluster, step, slot);
        registration::close(cluster, step, connection);
    }
}

/// Sends the next ping, or disconnects an agent that has missed too many.
pub(crate) fn ping(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let Some(Agent {
        phase: Phase::Attached(link),
        ..
    }) = cluster.agents.get_mut(slot)
    else {
        return;
    };
    let connection = link.connection;
    if link.unanswered >= step.config.ping_misses {
        detach(cluster, step, slot);
        registration::close(cluster, step, connection);
        cluster.timers.cancel(Timer::AgentTimeout(slot));
        // The missed pings already took the whole timeout, so the agent times out now.
        let agent = &mut cluster.agents[slot];
        (agent.disconnected_since, agent.disconnection_recorded) = (step.now.minus(step.config.agent_timeout), true);
        check_timeout(cluster, step, slot);
        return;
    }
    link.unanswered += 1;
    send_ping(link, step);
    let next_ping = step.now.plus(step.config.ping_interval);
    cluster.timers.set(Timer::Ping(slot), next_ping);
}

pub(super) fn send_ping(link: &mut Link, step: &mut Step<'_>) {
    link.sequence += 1;
    let ping = link::Ping {
        sequence: link.sequence,
        now_ms: Some(step.now.as_millis_i64()),
    };
    step.effects.send_agent(link.connection, ToAgent::Ping(ping));
}

pub(crate) fn on_pong(cluster: &mut Cluster, slot: AgentSlot, pong: link::Pong) {
    let agent = &mut cluster.agents[slot];
    agent.usage = pong.usage.or(agent.usage.take());
    if let Phase::Attached(link) = &mut agent.phase {
        link.answered = pong.sequence;
    }
}

/// Resets the missed ping count. Any message proves that the agent is alive.
pub(crate) fn reset_missed_pings(cluster: &mut Cluster, slot: AgentSlot) {
    if let Phase::Attached(link) = &mut cluster.agents[slot].phase {
        link.unanswered = 0;
    }
}

/// Handles the timer of a disconnected agent. If it has timed out, proposes to mark it unreachable.
pub(crate) fn check_timeout(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let Some(agent) = cluster.agents.get(slot) else {
        return;
    };
    if !matches!(agent.phase, Phase::Recovered | Phase::Disconnected) || !timeout::expire(cluster, step, slot) {
        return;
    }
    let agent = &mut cluster.agents[slot];
    if agent.change_pending {
        cluster
            .timers
            .set(Timer::AgentTimeout(slot), step.now.plus(RETRY_DELAY));
        return;
    }
    agent.change_pending = true;
    let change = wire::MarkUnreachable {
        agent_id: agent.id.clone(),
        at_ms: step.now.as_millis_i64(),
    };
    propose(
        cluster,
        step,
        Body::MarkUnreachable(change),
        Proposal::MarkUnreachable(slot),
    );
}

/// Notifies the frameworks once the registry records the agent as unreachable.
pub(crate) fn on_marked_unreachable(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &mut cluster.agents[slot];
    let since = step
        .registry
        .agents
        .get(&agent.id)
        .and_then(|stored| stored.unreachable_ms);
    let since = since.map_or(step.now, Timestamp::from_millis_i64);
    (agent.phase, agent.disconnection_recorded) = (Phase::Unreachable { since }, false);
    let id = agent.id.clone();
    cluster.timers.cancel(Timer::AgentTimeout(slot));
    private_ports::on_unreachable(cluster, step, &id);
    tasks::mark_unreachable(cluster, step, slot, since);
    orphans::remove_all(cluster, slot);
    executors::remove_all(cluster, slot);
    allocation::remove_from_allocator(cluster, slot);
    cluster.changes.track(|| TrackedChange::AgentRemoved(id.clone()));
    send::event_to_all(cluster, step, &scheduler_events::failure(id, None));
    super::run_deferred(cluster, step, slot);
}

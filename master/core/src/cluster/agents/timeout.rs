//! Agent timeouts, after which a disconnected agent is marked unreachable.
//!
//! | situation | timeout |
//! |---|---|
//! | The agent disconnected from this leader | `agent_timeout` |
//! | The agent is missing since the election, and at least half of the agents have reregistered | `agent_timeout`, counted from the time when half had reregistered |
//! | The agent is missing since the election, and so are most agents | the longer `agent_reregister_timeout`, because a network fault is the likely cause |
//!
//! A disconnection is recorded as an `agent-away` event. Events are replicated, so the next leader can shorten the
//! timeout by the time that has already passed. An agent is *attached* while it has an open stream to this master.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::v1::AgentId;

use crate::cluster::{Cluster, RECONNECT_GRACE, event_recording, proposals};
use crate::state::agent::{Agent, Phase};
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// Counts the agents that have reregistered since the election.
#[derive(Debug, Default)]
pub(crate) struct ReregistrationCount {
    /// The number of agents that were not unreachable at the election.
    expected: usize,
    attached: usize,
    /// The time since which at least half of the expected agents are attached.
    half_attached_since: Option<Timestamp>,
}

/// Returns how long an agent must be disconnected before an `agent-away` event is recorded. After an election, an agent
/// also gets at least this long to reregister.
fn min_absence(step: &Step<'_>) -> Duration {
    step.config.ping_interval.min(RECONNECT_GRACE)
}

/// Returns the agents that disconnected under earlier leaders, and when.
pub(super) fn recorded_disconnections<'a>(step: &Step<'a>) -> BTreeMap<&'a AgentId, Timestamp> {
    let mut disconnected = BTreeMap::new();
    for event in step.history.events() {
        let Some(id) = &event.agent_id else { continue };
        match event.kind.as_str() {
            "agent-away" => disconnected.insert(id, Timestamp::from_millis_i64(event.at_ms).minus(min_absence(step))),
            "agent-back" | "agent-unreachable" | "agent-joined" => disconnected.remove(id),
            _ => None,
        };
    }
    disconnected
}

/// Starts or continues the timeout of a recovered agent after an election.
pub(super) fn start_after_election(
    cluster: &mut Cluster,
    step: &Step<'_>,
    slot: AgentSlot,
    recorded: Option<Timestamp>,
) {
    cluster.reregistration.expected += 1;
    // Ignore a disconnection that is older than the timeout. Either the masters were down meanwhile, or the time came
    // from a wrong clock.
    let since = recorded.filter(|since| step.now.since(*since) < step.config.agent_reregister_timeout);
    let agent = &mut cluster.agents[slot];
    agent.disconnected_since = since.map_or(step.now, |since| since.min(step.now));
    agent.disconnection_recorded = recorded.is_some();
    schedule(cluster, step, slot);
}

/// Cancels the timeout of an agent that has attached.
pub(super) fn on_attached(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    cluster.timers.cancel(Timer::AgentTimeout(slot));
    let agent = &mut cluster.agents[slot];
    if std::mem::take(&mut agent.disconnection_recorded) {
        let message = format!(
            "disconnected for {} s",
            step.now.since(agent.disconnected_since).as_secs()
        );
        let event = event_recording::agent_event(cluster, step, slot, "agent-back", &message);
        proposals::record_event(cluster, step, event);
    }
    let reregistration = &mut cluster.reregistration;
    reregistration.attached += 1;
    if reregistration.half_attached_since.is_none() && reregistration.attached * 2 >= reregistration.expected {
        reregistration.half_attached_since = Some(step.now);
        for slot in cluster.agents.keys_where(|agent| agent.phase == Phase::Recovered) {
            schedule(cluster, step, slot);
        }
    }
}

/// Counts an agent that has disconnected.
pub(super) fn on_detached(cluster: &mut Cluster) {
    let reregistration = &mut cluster.reregistration;
    reregistration.attached -= 1;
    if reregistration.attached * 2 < reregistration.expected {
        reregistration.half_attached_since = None;
    }
}

/// Sets the timer of a disconnected agent.
pub(super) fn schedule(cluster: &mut Cluster, step: &Step<'_>, slot: AgentSlot) {
    let agent = &cluster.agents[slot];
    let mut wake_at = deadline(cluster, step, agent);
    if !agent.disconnection_recorded {
        wake_at = wake_at.min(agent.disconnected_since.plus(min_absence(step)));
    }
    cluster.timers.set(Timer::AgentTimeout(slot), wake_at);
}

/// Handles the timer. Returns true if the agent has timed out.
pub(super) fn expire(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) -> bool {
    let agent = &cluster.agents[slot];
    let is_expired = deadline(cluster, step, agent) <= step.now;
    if agent.disconnection_recorded && is_expired {
        return true;
    }
    if !agent.disconnection_recorded && (is_expired || agent.disconnected_since.plus(min_absence(step)) <= step.now) {
        cluster.agents[slot].disconnection_recorded = true;
        // If the agent has already timed out, skip this event: `agent-unreachable` is recorded instead.
        if !is_expired {
            let event = event_recording::agent_event(cluster, step, slot, "agent-away", "");
            proposals::record_event(cluster, step, event);
        }
    }
    schedule(cluster, step, slot);
    false
}

fn deadline(cluster: &Cluster, step: &Step<'_>, agent: &Agent) -> Timestamp {
    let config = step.config;
    let deadline = if agent.phase == Phase::Recovered {
        let elapsed = cluster.elected.since(agent.disconnected_since);
        let remaining = |timeout: Duration| timeout.saturating_sub(elapsed).max(timeout.min(min_absence(step)));
        let latest = cluster.elected.plus(remaining(config.agent_reregister_timeout));
        let half_attached_since = cluster.reregistration.half_attached_since;
        half_attached_since.map_or(latest, |since| latest.min(since.plus(remaining(config.agent_timeout))))
    } else {
        agent.disconnected_since.plus(config.agent_timeout)
    };
    deadline.max(cluster.timeouts_resume_at)
}

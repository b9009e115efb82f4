//! The time after which an agent without a stream is unreachable.
//!
//! | the agent | its timeout |
//! |---|---|
//! | lost its stream to this leader | `agent_timeout` |
//! | is missing since the election, and half of the agents are back | `agent_timeout`, from when they were back |
//! | is missing since the election, like most | `agent_reregister_timeout`: the network is the likelier fault |
//!
//! An absence is recorded as the event `agent-away`. Events are replicated, so the next leader deducts the time that has passed.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::v1::AgentId;

use crate::cluster::{Cluster, RECONNECT, event_recording, proposals};
use crate::state::agent::{Agent, Phase};
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// How many agents are back since the election.
#[derive(Debug, Default)]
pub(crate) struct Attendance {
    /// The agents that were not unreachable at the election.
    expected: usize,
    attached: usize,
    /// Since when at least half of the expected number are attached.
    half_since: Option<Timestamp>,
}

/// The absence that is worth an event; also the least time that an election leaves to an agent.
fn short_absence(step: &Step<'_>) -> Duration {
    step.config.ping_interval.min(RECONNECT)
}

/// The agents that were away under earlier leaders, and since when.
pub(super) fn recorded<'a>(step: &Step<'a>) -> BTreeMap<&'a AgentId, Timestamp> {
    let mut away = BTreeMap::new();
    for event in step.history.events() {
        let Some(id) = &event.agent_id else { continue };
        match event.kind.as_str() {
            "agent-away" => away.insert(id, Timestamp::from_millis_i64(event.at_ms).minus(short_absence(step))),
            "agent-back" | "agent-unreachable" | "agent-joined" => away.remove(id),
            _ => None,
        };
    }
    away
}

/// Starts the timeout of an agent of the registry at an election, or continues it.
pub(super) fn expect(cluster: &mut Cluster, step: &Step<'_>, slot: AgentSlot, recorded: Option<Timestamp>) {
    cluster.attendance.expected += 1;
    // An older record has outlasted an outage of the masters, or is by a wrong clock.
    let since = recorded.filter(|since| step.now.since(*since) < step.config.agent_reregister_timeout);
    let agent = &mut cluster.agents[slot];
    agent.away_since = since.map_or(step.now, |since| since.min(step.now));
    agent.is_missed = recorded.is_some();
    schedule(cluster, step, slot);
}

/// An agent has a stream now.
pub(super) fn attached(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    cluster.timers.cancel(Timer::AgentAway(slot));
    let agent = &mut cluster.agents[slot];
    if std::mem::take(&mut agent.is_missed) {
        let message = format!("it was away for {} s", step.now.since(agent.away_since).as_secs());
        let event = event_recording::of_agent(cluster, step, slot, "agent-back", &message);
        proposals::note(cluster, step, event);
    }
    let attendance = &mut cluster.attendance;
    attendance.attached += 1;
    if attendance.half_since.is_none() && attendance.attached * 2 >= attendance.expected {
        attendance.half_since = Some(step.now);
        let missing = cluster
            .agents
            .iter()
            .filter(|(_, agent)| agent.phase == Phase::Recovered);
        let missing: Vec<AgentSlot> = missing.map(|(slot, _)| slot).collect();
        for slot in missing {
            schedule(cluster, step, slot);
        }
    }
}

/// An agent that was attached is not any more.
pub(super) fn detached(cluster: &mut Cluster) {
    let attendance = &mut cluster.attendance;
    attendance.attached -= 1;
    if attendance.attached * 2 < attendance.expected {
        attendance.half_since = None;
    }
}

/// Sets the timer of an agent without a stream.
pub(super) fn schedule(cluster: &mut Cluster, step: &Step<'_>, slot: AgentSlot) {
    let agent = &cluster.agents[slot];
    let mut at = deadline(cluster, step, agent);
    if !agent.is_missed {
        at = at.min(agent.away_since.plus(short_absence(step)));
    }
    cluster.timers.set(Timer::AgentAway(slot), at);
}

/// Handles that timer, and returns whether the time is up.
pub(super) fn expire(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) -> bool {
    let agent = &cluster.agents[slot];
    let is_over = deadline(cluster, step, agent) <= step.now;
    if agent.is_missed && is_over {
        return true;
    }
    if !agent.is_missed && (is_over || agent.away_since.plus(short_absence(step)) <= step.now) {
        cluster.agents[slot].is_missed = true;
        // Otherwise the event `agent-unreachable` follows in this step.
        if !is_over {
            let event = event_recording::of_agent(cluster, step, slot, "agent-away", "");
            proposals::note(cluster, step, event);
        }
    }
    schedule(cluster, step, slot);
    false
}

fn deadline(cluster: &Cluster, step: &Step<'_>, agent: &Agent) -> Timestamp {
    let config = step.config;
    let deadline = if agent.phase == Phase::Recovered {
        let passed = cluster.elected.since(agent.away_since);
        let rest = |timeout: Duration| timeout.saturating_sub(passed).max(timeout.min(short_absence(step)));
        let latest = cluster.elected.plus(rest(config.agent_reregister_timeout));
        let half_since = cluster.attendance.half_since;
        half_since.map_or(latest, |since| latest.min(since.plus(rest(config.agent_timeout))))
    } else {
        agent.away_since.plus(config.agent_timeout)
    };
    deadline.max(cluster.timeouts_resume)
}

//! Frameworks without a scheduler: the registry knows until when they may come back.

use proffer_proto::registry as wire;
use proffer_proto::registry::change::Body;

use super::{StreamState, removal};
use crate::allocation::{self, framework_roles};
use crate::cluster::proposals::{Proposal, RETRY, Removal, propose};
use crate::cluster::{Cluster, RECONNECT};
use crate::state::change_tracking::Noted;
use crate::state::config::PlantedBug;
use crate::state::framework::Phase;
use crate::state::input::StreamId;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// A scheduler's stream ended.
pub(crate) fn disconnected(cluster: &mut Cluster, step: &mut Step<'_>, stream: StreamId) {
    let slot = match cluster.streams.get_mut(&stream) {
        Some(StreamState::Opening { ended }) => {
            *ended = true;
            return;
        }
        Some(StreamState::Open(slot)) => *slot,
        None => return,
    };
    cluster.streams.remove(&stream);
    let id = cluster.frameworks[slot].id.clone();
    cluster.changes.note(|| Noted::FrameworkUpdated(id));
    cluster.frameworks[slot].phase = Phase::Away { recovered: false };
    cluster.frameworks[slot].is_behind = false;
    cluster.frameworks[slot].left = step.now;
    cluster.frameworks[slot].is_missed = true;
    cluster.resending.remove(&slot);
    cluster.timers.cancel(Timer::Heartbeat(slot));
    allocation::framework_left(cluster, step, slot);
    framework_roles::refresh(cluster, slot);
    if !cluster.frameworks[slot].in_flight {
        propose_away(cluster, step, slot);
    }
}

/// A framework without a stream: the registry has to know until when it may come back.
pub(super) fn propose_away(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let timeout = cluster.frameworks[slot].failover_timeout();
    let deadline = step.now.plus(timeout).max(cluster.timeouts_resume);
    if step.config.plants(PlantedBug::RemovedAtOnce) || deadline == step.now {
        removal::remove(cluster, step, slot, Removal::Timeout);
    } else {
        propose_deadline(cluster, step, slot, deadline);
    }
}

/// Starts the failover timeout of a framework of the registry at an election. One that was away before keeps its deadline.
pub(super) fn expect(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let resubscribe = step.config.framework_resubscribe_timeout;
    let latest = step
        .now
        .plus(cluster.frameworks[slot].failover_timeout().max(resubscribe));
    // A deadline in the past fell into an outage of the masters, or is by a wrong clock.
    let earlier = deadline(cluster, step, slot).filter(|deadline| *deadline > step.now);
    let earliest = step.now.plus(resubscribe.min(RECONNECT));
    let deadline = earlier.map_or(latest, |deadline| deadline.clamp(earliest, latest));
    propose_deadline(cluster, step, slot, deadline);
}

fn propose_deadline(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, deadline: Timestamp) {
    let framework = &mut cluster.frameworks[slot];
    framework.in_flight = true;
    let change = wire::FrameworkDisconnected {
        framework_id: framework.id.clone(),
        deadline_ms: deadline.as_millis_i64(),
    };
    propose(
        cluster,
        step,
        Body::FrameworkDisconnected(change),
        Proposal::Deadline(slot),
    );
}

/// The registry knows until when the framework may come back.
pub(crate) fn deadline_set(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    if let Some(deadline) = deadline(cluster, step, slot) {
        cluster.timers.set(Timer::FrameworkAway(slot), deadline);
    }
    super::settled(cluster, step, slot);
}

pub(super) fn deadline(cluster: &Cluster, step: &Step<'_>, slot: FrameworkSlot) -> Option<Timestamp> {
    let known = step.registry.frameworks.get(&cluster.frameworks[slot].id)?;
    known.failover_deadline_ms.map(Timestamp::from_millis_i64)
}

/// A framework did not come back in time.
pub(crate) fn away_too_long(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let Some(framework) = cluster.frameworks.get(slot) else {
        return;
    };
    if framework.stream().is_some() {
        return;
    }
    if framework.in_flight {
        cluster.timers.set(Timer::FrameworkAway(slot), step.now.plus(RETRY));
        return;
    }
    let recovered = framework.phase == Phase::Away { recovered: true };
    let deadline = deadline(cluster, step, slot);
    if recovered && deadline.is_none_or(|deadline| deadline < cluster.elected) {
        // The log refused the deadline that was proposed at the election.
        return expect(cluster, step, slot);
    }
    match deadline.map(|deadline| deadline.max(cluster.timeouts_resume)) {
        None => propose_away(cluster, step, slot),
        Some(at) if at <= step.now => removal::remove(cluster, step, slot, Removal::Timeout),
        Some(at) => cluster.timers.set(Timer::FrameworkAway(slot), at),
    }
}

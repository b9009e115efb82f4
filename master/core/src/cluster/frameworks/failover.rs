//! Framework failover: when a scheduler disconnects, the framework gets a deadline for subscribing again. The deadline
//! is stored in the registry, and the framework is removed when it passes.

use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;

use super::{StreamState, removal};
use crate::allocation::{self, framework_roles};
use crate::cluster::proposals::{Proposal, RETRY_DELAY, Removal, propose};
use crate::cluster::{Cluster, RECONNECT_GRACE};
use crate::state::change_tracking::TrackedChange;
use crate::state::config::PlantedBug;
use crate::state::framework::Phase;
use crate::state::input::StreamId;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

pub(crate) fn on_disconnected(cluster: &mut Cluster, step: &mut Step<'_>, stream: StreamId) {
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
    cluster.changes.track(|| TrackedChange::FrameworkUpdated(id));
    cluster.frameworks[slot].phase = Phase::Disconnected { recovered: false };
    cluster.frameworks[slot].is_lagging = false;
    cluster.frameworks[slot].disconnected_at = step.now;
    cluster.frameworks[slot].disconnection_recorded = true;
    cluster.replays.remove(&slot);
    cluster.timers.cancel(Timer::Heartbeat(slot));
    allocation::deactivate_framework(cluster, step, slot);
    framework_roles::update_active(cluster, slot);
    if !cluster.frameworks[slot].change_pending {
        start_timeout(cluster, step, slot);
    }
}

/// Proposes the failover deadline of a disconnected framework, or its removal if the timeout is zero.
pub(super) fn start_timeout(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let timeout = cluster.frameworks[slot].failover_timeout();
    let deadline = step.now.plus(timeout).max(cluster.timeouts_resume_at);
    if step.config.has_planted_bug(PlantedBug::RemovedAtOnce) || deadline == step.now {
        removal::remove(cluster, step, slot, Removal::Timeout);
    } else {
        propose_deadline(cluster, step, slot, deadline);
    }
}

/// Starts a framework's failover timeout after an election. A framework that was already disconnected before the
/// election keeps its deadline.
pub(super) fn start_after_election(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let resubscribe = step.config.framework_resubscribe_timeout;
    let latest = step
        .now
        .plus(cluster.frameworks[slot].failover_timeout().max(resubscribe));
    // Ignore a deadline that has passed. Either it passed while the masters were down, or it came from a wrong clock.
    let previous = stored_deadline(cluster, step, slot).filter(|deadline| *deadline > step.now);
    let earliest = step.now.plus(resubscribe.min(RECONNECT_GRACE));
    let deadline = previous.map_or(latest, |deadline| deadline.clamp(earliest, latest));
    propose_deadline(cluster, step, slot, deadline);
}

fn propose_deadline(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, deadline: Timestamp) {
    let framework = &mut cluster.frameworks[slot];
    framework.change_pending = true;
    let change = wire::FrameworkDisconnected {
        framework_id: framework.id.clone(),
        deadline_ms: deadline.as_millis_i64(),
    };
    propose(
        cluster,
        step,
        Body::FrameworkDisconnected(change),
        Proposal::SetDeadline(slot),
    );
}

/// Sets the timer for a committed failover deadline.
pub(crate) fn on_deadline_committed(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    if let Some(deadline) = stored_deadline(cluster, step, slot) {
        cluster.timers.set(Timer::FrameworkTimeout(slot), deadline);
    }
    super::run_deferred(cluster, step, slot);
}

pub(super) fn stored_deadline(cluster: &Cluster, step: &Step<'_>, slot: FrameworkSlot) -> Option<Timestamp> {
    let stored = step.registry.frameworks.get(&cluster.frameworks[slot].id)?;
    stored.failover_deadline_ms.map(Timestamp::from_millis_i64)
}

/// Handles the failover timer, and removes the framework if its deadline has passed.
pub(crate) fn check_timeout(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let Some(framework) = cluster.frameworks.get(slot) else {
        return;
    };
    if framework.stream().is_some() {
        return;
    }
    if framework.change_pending {
        cluster
            .timers
            .set(Timer::FrameworkTimeout(slot), step.now.plus(RETRY_DELAY));
        return;
    }
    let recovered = framework.phase == Phase::Disconnected { recovered: true };
    let deadline = stored_deadline(cluster, step, slot);
    if recovered && deadline.is_none_or(|deadline| deadline < cluster.elected) {
        // The deadline that was proposed after the election failed to commit, so propose it again.
        return start_after_election(cluster, step, slot);
    }
    match deadline.map(|deadline| deadline.max(cluster.timeouts_resume_at)) {
        None => start_timeout(cluster, step, slot),
        Some(expires_at) if expires_at <= step.now => removal::remove(cluster, step, slot, Removal::Timeout),
        Some(expires_at) => cluster.timers.set(Timer::FrameworkTimeout(slot), expires_at),
    }
}

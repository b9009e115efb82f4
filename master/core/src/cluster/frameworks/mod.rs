//! The life cycle of frameworks: subscription, failover, updates and removal.
//!
//! ```text
//! (new) --SUBSCRIBE, PutFramework committed--> Connected <--SUBSCRIBE with the id-- Disconnected (also after an election)
//! Connected --stream ends, FrameworkDisconnected committed--> Disconnected --deadline, RemoveFramework committed--> (completed)
//! any --teardown, RemoveFramework committed--> (completed)
//! ```

pub(crate) mod adoption;
mod failover;
mod framework_info;
mod removal;
mod share;
mod subscription;
mod update;

use proffer_proto::internal::registry;
use proffer_proto::{Rejection, v1};

use crate::allocation::offer_preferences::SubscriptionOptions;
use crate::allocation::{self, framework_roles};
use crate::cluster::Cluster;
use crate::cluster::proposals::{RETRY_DELAY, Removal};
use crate::state::framework::Framework;
use crate::state::input::{RequestId, StreamId};
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

pub(crate) use failover::{check_timeout, on_deadline_committed, on_disconnected};
pub(crate) use removal::{on_removed, remove};
pub(crate) use subscription::{Subscription, on_registered, on_resubscribed, subscribe};
pub(crate) use update::{Update, on_updated, update};

const VALID_ID_HINT: &str = "the id of a framework that has not been removed; subscribe without an id to get a new one";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamState {
    /// The SUBSCRIBE has no response yet. `ended` is true if the scheduler has already closed the stream.
    Opening {
        ended: bool,
    },
    Open(FrameworkSlot),
}

/// Work that waits for a framework's pending registry change.
#[derive(Debug)]
pub(crate) enum Deferred {
    Subscribe(Box<Subscription>),
    Update(Box<Update>),
    Remove(Removal),
}

impl Deferred {
    pub(crate) fn request(&self) -> Option<RequestId> {
        match self {
            Deferred::Subscribe(subscription) => Some(subscription.request),
            Deferred::Update(update) => Some(update.request),
            Deferred::Remove(removal) => removal.request(),
        }
    }
}

/// Loads the frameworks from the registry after an election. Each gets time to resubscribe.
pub(crate) fn recover(cluster: &mut Cluster, step: &mut Step<'_>) {
    for (id, stored) in step.registry.frameworks.iter() {
        recover_one(cluster, step, id, stored);
    }
}

fn recover_one(cluster: &mut Cluster, step: &mut Step<'_>, id: &v1::FrameworkId, stored: &registry::Framework) {
    let registered = Timestamp::from_millis_i64(stored.registered_ms);
    let recovered = true;
    let framework = Framework {
        disconnection_recorded: stored.failover_deadline_ms.is_some(),
        ..Framework::new(id.clone(), stored.info.clone(), recovered, registered)
    };
    let slot = allocation::add_framework(cluster, framework);
    framework_roles::apply_info(cluster, slot, stored.info.clone(), SubscriptionOptions::default());
    failover::start_after_election(cluster, step, slot);
}

/// Looks up a framework by the id in a call.
pub(crate) fn find(cluster: &Cluster, step: &Step<'_>, id: &v1::FrameworkId) -> Result<FrameworkSlot, Rejection> {
    if let Some(slot) = cluster.framework_ids.get(id) {
        return Ok(*slot);
    }
    if !step.registry.is_completed(id) {
        return Err(unknown_framework(id));
    }
    let problem = format!("is {:?}: Framework has been removed", id.value);
    Err(Rejection::new("framework_id", problem, VALID_ID_HINT))
}

/// Returns the rejection for an id that is unknown, or hidden from the caller.
pub(crate) fn unknown_framework(id: &v1::FrameworkId) -> Rejection {
    let problem = format!("is {:?}, which is not a framework of this cluster", id.value);
    Rejection::new("framework_id", problem, VALID_ID_HINT)
}

/// Backpressure: pauses or resumes the offers of a scheduler that lags behind its stream, since new launches would add
/// more events. Outstanding offers stay valid.
pub(crate) fn set_lagging(cluster: &mut Cluster, stream: StreamId, is_lagging: bool) {
    let Some(StreamState::Open(slot)) = cluster.streams.get(&stream).copied() else {
        return;
    };
    if cluster.frameworks[slot].is_lagging != is_lagging {
        cluster.frameworks[slot].is_lagging = is_lagging;
        framework_roles::update_active(cluster, slot);
    }
}

/// Runs the deferred work of a framework once it has no pending registry change.
pub(crate) fn run_deferred(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    run_queue(cluster, step, slot);
    let Some(framework) = cluster.frameworks.get(slot) else {
        return;
    };
    let is_disconnected = framework.stream().is_none() && !framework.change_pending;
    if is_disconnected && failover::stored_deadline(cluster, step, slot).is_none() {
        // The scheduler disconnected while another change was pending.
        failover::start_timeout(cluster, step, slot);
    }
}

fn run_queue(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    cluster.frameworks[slot].change_pending = false;
    while cluster
        .frameworks
        .get(slot)
        .is_some_and(|framework| !framework.change_pending)
    {
        let Some(deferred) = cluster.framework_queues.pop(slot) else {
            return;
        };
        match deferred {
            Deferred::Subscribe(subscription) => subscription::dispatch(cluster, step, subscription),
            Deferred::Update(update) => update::dispatch_update(cluster, step, slot, update),
            Deferred::Remove(removal) => removal::remove(cluster, step, slot, removal),
        }
    }
}

/// Handles a dropped proposal of a deadline or a removal.
pub(crate) fn on_proposal_dropped(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    cluster.frameworks[slot].removing = false;
    if cluster.frameworks[slot].stream().is_none() {
        cluster
            .timers
            .set(Timer::FrameworkTimeout(slot), step.now.plus(RETRY_DELAY));
    }
    framework_roles::update_active(cluster, slot);
    run_queue(cluster, step, slot);
}

/// Sends a heartbeat and schedules the next one.
pub(crate) fn send_heartbeat(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    if cluster
        .frameworks
        .get(slot)
        .is_some_and(|framework| framework.stream().is_some())
    {
        send::event(cluster, step, slot, scheduler_events::heartbeat());
        let next_heartbeat = step.now.plus(step.config.heartbeat_interval);
        cluster.timers.set(Timer::Heartbeat(slot), next_heartbeat);
    }
}

//! The status updates that schedulers have not acknowledged, and their retries.
//!
//! An agent sends a task's status update only once on each connection, so the master keeps the update until the
//! scheduler acknowledges it. The master resends the update after each subscription. It also retries with backoff if
//! the scheduler has acknowledged a later update, or has stopped acknowledging. A scheduler that is still acknowledging
//! earlier updates is only behind, and gets no duplicates.
//!
//! Large updates are subject to flow control: only [`WINDOW_BYTES`] of them are in flight to one scheduler, and the
//! others wait for acknowledgements. Sent at once, they would overflow the event queue of every new subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use proffer_proto::abridge::STATUS_BYTES_MAX;
use proffer_proto::v1::{TaskId, TaskStatus};
use prost::Message as _;

use crate::allocation::admission::{self, BacklogKind};
use crate::cluster::Cluster;
use crate::state::config::PlantedBug;
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The minimum time between two batches of retries to one framework.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// No further large update is sent while this many bytes of them are in flight.
const WINDOW_BYTES: usize = 16 << 20;

/// The task of an update. Each task has at most one update in flight.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UpdateKey {
    Task(TaskSlot),
    /// A task that the master does not track on this connected agent.
    Untracked(AgentSlot, TaskId),
    /// A terminal task that no agent has any longer, so that the master holds the only copy of its update.
    Completed(TaskId),
}

/// The unacknowledged updates of one framework.
#[derive(Debug, Default)]
pub(crate) struct PendingUpdates {
    updates: BTreeMap<UpdateKey, PendingUpdate>,
    /// The updates that were sent on the current subscription, by the time of their next retry.
    retries: BTreeSet<(Timestamp, UpdateKey)>,
    /// The size of the large updates in `retries`.
    bytes_in_flight: usize,
    /// The large updates that wait for room in the window, by the time at which they began to wait.
    waiting: BTreeSet<(Timestamp, UpdateKey)>,
    /// The highest sequence number that was acknowledged.
    newest_acknowledged: u64,
    /// The time of the last acknowledgement.
    acknowledged_at: Option<Timestamp>,
}

#[derive(Debug)]
struct PendingUpdate {
    uuid: [u8; 16],
    /// The encoded status, which takes one allocation instead of one per string.
    status: Vec<u8>,
    /// The update's sequence number among those sent to the framework, or 0 if it was never sent.
    sequence: u64,
    is_terminal: bool,
    /// The update's position in `retries` or `waiting`.
    retry_at: Timestamp,
    backoff: Duration,
}

impl PendingUpdate {
    fn is_large(&self) -> bool {
        self.status.len() > STATUS_BYTES_MAX
    }

    fn window_bytes(&self) -> usize {
        if self.is_large() { self.status.len() } else { 0 }
    }

    fn decode(&self) -> TaskStatus {
        TaskStatus::decode(self.status.as_slice()).expect("the status was encoded by this master")
    }
}

impl PendingUpdates {
    fn remove(&mut self, key: &UpdateKey) -> Option<PendingUpdate> {
        let (key, update) = self.updates.remove_entry(key)?;
        self.unschedule(&(update.retry_at, key), update.window_bytes());
        Some(update)
    }

    /// Takes an update out of `retries` and `waiting`.
    fn unschedule(&mut self, position: &(Timestamp, UpdateKey), window_bytes: usize) {
        if self.retries.remove(position) {
            self.bytes_in_flight -= window_bytes;
        } else {
            self.waiting.remove(position);
        }
    }

    fn untracked_on(&self, agent: AgentSlot) -> impl Iterator<Item = &UpdateKey> {
        let keys = self.updates.range(UpdateKey::Untracked(agent, TaskId::default())..);
        keys.map(|(key, _)| key)
            .take_while(move |key| matches!(key, UpdateKey::Untracked(other, _) if *other == agent))
    }
}

/// Stores an agent's update and sends it to the scheduler. Does nothing if the update is already pending.
pub(crate) fn forward(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    key: UpdateKey,
    status: TaskStatus,
) {
    let pending = cluster.pending_updates.entry(slot).or_default();
    let uuid = status.uuid.as_deref().and_then(|uuid| <[u8; 16]>::try_from(uuid).ok());
    match pending.updates.get(&key) {
        Some(previous) if Some(previous.uuid) == uuid => return,
        Some(_) => drop(pending.remove(&key)),
        None => {}
    }
    // An update without a valid uuid cannot be acknowledged.
    if let Some(uuid) = uuid {
        let update = PendingUpdate {
            uuid,
            status: status.encode_to_vec(),
            sequence: 0,
            is_terminal: status.state().is_terminal(),
            retry_at: Timestamp::default(),
            backoff: RETRY_MIN,
        };
        pending.updates.insert(key.clone(), update);
        if !admit(cluster, step, slot, key) {
            return;
        }
    }
    send::event(cluster, step, slot, scheduler_events::update(status));
}

/// Sends a pending update on the current subscription, unless it must wait for room in the window.
pub(crate) fn send(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, key: &UpdateKey) {
    if let Some(pending) = cluster.pending_updates.get_mut(&slot)
        && let Some(update) = pending.updates.get(key)
    {
        let window_bytes = update.window_bytes();
        let position = (update.retry_at, key.clone());
        pending.unschedule(&position, window_bytes);
    }
    if admit(cluster, step, slot, key.clone())
        && let Some(update) = get(cluster, slot, key)
    {
        send::event(cluster, step, slot, scheduler_events::update(update.decode()));
    }
}

/// Returns true if an unscheduled update may be sent now. It is then added to the framework's backlog, and its first
/// retry is scheduled.
fn admit(cluster: &mut Cluster, step: &Step<'_>, slot: FrameworkSlot, key: UpdateKey) -> bool {
    let allocation = &mut cluster.allocation;
    let is_connected = allocation.frameworks[slot].stream().is_some();
    let Some(pending) = cluster.pending_updates.get_mut(&slot).filter(|_| is_connected) else {
        return false;
    };
    let Some(update) = pending.updates.get_mut(&key) else {
        return false;
    };
    if update.is_large() && pending.bytes_in_flight >= WINDOW_BYTES {
        update.retry_at = step.now;
        pending.waiting.insert((update.retry_at, key));
        return false;
    }

    update.sequence = admission::on_sent(allocation, step, slot, BacklogKind::Update, 1);
    update.retry_at = step.now.plus(RETRY_MIN);
    update.backoff = RETRY_MIN;
    pending.bytes_in_flight += update.window_bytes();
    pending.retries.insert((update.retry_at, key));
    allocation
        .timers
        .set_if_earlier(Timer::UpdateRetry(slot), update.retry_at);
    true
}

/// Sends the large updates for which the window has room.
fn send_waiting(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    while let Some(pending) = cluster.pending_updates.get_mut(&slot)
        && pending.bytes_in_flight < WINDOW_BYTES
        && let Some((_, key)) = pending.waiting.pop_first()
    {
        send(cluster, step, slot, &key);
    }
}

fn get<'a>(cluster: &'a Cluster, slot: FrameworkSlot, key: &UpdateKey) -> Option<&'a PendingUpdate> {
    cluster.pending_updates.get(&slot)?.updates.get(key)
}

/// Returns true if a terminal update is pending under this key.
pub(crate) fn is_terminal(cluster: &Cluster, slot: FrameworkSlot, key: &UpdateKey) -> bool {
    get(cluster, slot, key).is_some_and(|update| update.is_terminal)
}

/// Returns a pending update as the response to a reconciliation. A large one is left to flow control and retries.
pub(crate) fn repeat(cluster: &Cluster, slot: FrameworkSlot, key: &UpdateKey) -> Option<TaskStatus> {
    let update = get(cluster, slot, key).filter(|update| !update.is_large())?;
    Some(update.decode())
}

/// Keeps the terminal update of a task that is about to be completed without an acknowledgement.
pub(crate) fn keep_after_completion(cluster: &mut Cluster, step: &mut Step<'_>, task: TaskSlot) {
    let slot = cluster.tasks[task].framework;
    let key = UpdateKey::Completed(cluster.tasks[task].record.id());
    let pending = cluster.pending_updates.get_mut(&slot);
    let update = pending.and_then(|pending| pending.remove(&UpdateKey::Task(task)));
    if let Some(update) = update.filter(|update| update.is_terminal) {
        forward(cluster, step, slot, key, update.decode());
    }
}

/// Removes the pending update if it has this uuid, and returns true if so.
pub(crate) fn acknowledge(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    key: &UpdateKey,
    uuid: &[u8],
) -> bool {
    let Some(pending) = cluster.pending_updates.get_mut(&slot) else {
        return false;
    };
    let Some(update) = pending.updates.get(key).filter(|update| update.uuid == uuid) else {
        return false;
    };
    let sequence = update.sequence;
    pending.remove(key);
    pending.newest_acknowledged = pending.newest_acknowledged.max(sequence);
    pending.acknowledged_at = Some(step.now);
    admission::on_answered(cluster, step, slot, BacklogKind::Update, sequence);
    send_waiting(cluster, step, slot);
    true
}

/// Handles the retry timer: sends a batch of overdue updates, and fills the room that removed updates have left.
pub(crate) fn retry(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    send_waiting(cluster, step, slot);
    let base = &mut cluster.allocation.base;
    let Some(pending) = cluster.pending_updates.get_mut(&slot) else {
        return;
    };
    let framework = &base.frameworks[slot];
    if framework.stream().is_none() || step.config.has_planted_bug(PlantedBug::UpdatesNotRetried) {
        return;
    }
    // A scheduler with many unread events may not have seen the updates yet.
    let budget = if framework.is_lagging {
        0
    } else {
        step.config.statuses_per_step_max.max(1)
    };
    let stalls_at = pending.acknowledged_at.map(|at| at.plus(RETRY_MIN));
    let stalls_at = stalls_at.filter(|at| *at > step.now);
    for _ in 0..budget {
        if pending.retries.first().is_none_or(|(at, _)| *at > step.now) {
            break;
        }
        let Some((_, key)) = pending.retries.pop_first() else {
            break;
        };
        let Some(update) = pending.updates.get_mut(&key) else {
            continue;
        };
        update.retry_at = match stalls_at.filter(|_| update.sequence > pending.newest_acknowledged) {
            Some(stalls_at) => stalls_at,
            None => {
                send::event(base, step, slot, scheduler_events::update(update.decode()));
                update.backoff = (update.backoff * 2).min(RETRY_MAX);
                step.now.plus(update.backoff)
            }
        };
        pending.retries.insert((update.retry_at, key));
    }
    if let Some((at, _)) = pending.retries.first() {
        let at = step.now.plus(BATCH_INTERVAL).max(*at);
        base.timers.set(Timer::UpdateRetry(slot), at);
    }
}

/// Cancels the retries for an earlier subscription.
pub(crate) fn cancel_retries(cluster: &mut Cluster, slot: FrameworkSlot) {
    if let Some(pending) = cluster.pending_updates.get_mut(&slot) {
        pending.retries.clear();
        pending.waiting.clear();
        pending.bytes_in_flight = 0;
    }
}

/// Returns up to `count` keys of pending updates, in order.
pub(crate) fn keys(cluster: &Cluster, slot: FrameworkSlot, start: Bound<UpdateKey>, count: usize) -> Vec<UpdateKey> {
    let Some(pending) = cluster.pending_updates.get(&slot) else {
        return Vec::new();
    };
    let updates = pending.updates.range((start, Bound::Unbounded));
    updates.take(count).map(|(key, _)| key.clone()).collect()
}

pub(crate) fn remove(cluster: &mut Cluster, slot: FrameworkSlot, key: &UpdateKey) {
    if let Some(pending) = cluster.pending_updates.get_mut(&slot) {
        pending.remove(key);
    }
}

/// Returns true if some update belongs to no tracked task.
pub(crate) fn has_untracked(cluster: &Cluster, slot: FrameworkSlot) -> bool {
    let pending = cluster.pending_updates.get(&slot);
    let last = pending.and_then(|pending| pending.updates.last_key_value());
    matches!(last, Some((UpdateKey::Untracked(..) | UpdateKey::Completed(_), _)))
}

pub(crate) fn count_untracked(cluster: &Cluster, slot: FrameworkSlot, agent: AgentSlot) -> usize {
    let pending = cluster.pending_updates.get(&slot);
    pending.map_or(0, |pending| pending.untracked_on(agent).count())
}

/// Removes the updates of a disconnected agent's untracked tasks. The agent sends them again when it registers.
pub(crate) fn remove_untracked(cluster: &mut Cluster, agent: AgentSlot) {
    for pending in cluster.pending_updates.values_mut() {
        for key in Vec::from_iter(pending.untracked_on(agent).cloned()) {
            pending.remove(&key);
        }
    }
}

/// Removes a framework's updates. Returns the agents that have untracked tasks of it.
pub(crate) fn remove_framework(cluster: &mut Cluster, slot: FrameworkSlot) -> Vec<AgentSlot> {
    cluster.timers.cancel(Timer::UpdateRetry(slot));
    let pending = cluster.pending_updates.remove(&slot).unwrap_or_default();
    let agent_of = |key| match key {
        UpdateKey::Task(_) | UpdateKey::Completed(_) => None,
        UpdateKey::Untracked(agent, _) => Some(agent),
    };
    pending.updates.into_keys().filter_map(agent_of).collect()
}

/// Checks that every pending update belongs to a task or a connected agent, and will be sent again.
pub(crate) fn check(cluster: &Cluster) -> Result<(), String> {
    for (slot, pending) in &cluster.pending_updates {
        let framework = cluster.frameworks.get(*slot);
        let framework = framework.ok_or("a removed framework still has unacknowledged status updates")?;
        let awaits_replay = framework.stream().is_none() || cluster.replays.contains_key(slot);
        for (key, update) in &pending.updates {
            let is_current = match key {
                UpdateKey::Task(task) => cluster.tasks.get(*task).is_some_and(|task| {
                    task.framework == *slot && task.record.unacknowledged().is_some_and(|uuid| *uuid == update.uuid)
                }),
                UpdateKey::Completed(_) => update.is_terminal,
                UpdateKey::Untracked(agent, _) => cluster
                    .agents
                    .get(*agent)
                    .is_some_and(|agent| agent.connection().is_some()),
            };
            if !is_current {
                return Err(format!(
                    "the unacknowledged status update {key:?} of framework {} has no matching task or agent",
                    framework.id
                ));
            }
            let position = (update.retry_at, key.clone());
            if !awaits_replay && !pending.retries.contains(&position) && !pending.waiting.contains(&position) {
                return Err(format!(
                    "no retry is scheduled for the unacknowledged status update {key:?} of framework {}",
                    framework.id
                ));
            }
        }
        if pending.retries.len() + pending.waiting.len() > pending.updates.len() {
            return Err(format!(
                "framework {} has retries scheduled for status updates that it has already acknowledged",
                framework.id
            ));
        }
    }
    Ok(())
}

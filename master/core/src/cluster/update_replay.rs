//! Paced sending of many task statuses: reconciliation responses, and unacknowledged updates after a subscription.
//!
//! A scheduler uses *reconciliation* to ask for task states: explicitly for the tasks that it lists, or implicitly for
//! all of its tasks. Statuses are sent in batches, to keep each step of the state machine short. The next batch waits
//! until the scheduler has read most of the previous one, so a framework cannot flood itself or delay others. Each
//! status reflects the state at the time it is sent. Implicit reconciliations that arrive during a pass over the tasks
//! are coalesced into one more pass.

use std::collections::VecDeque;
use std::ops::Bound;

use proffer_proto::v1::scheduler::call::reconcile::Task;

use crate::cluster::frameworks::StreamState;
use crate::cluster::pending_updates::{self, UpdateKey};
use crate::cluster::{Cluster, reconcile};
use crate::state::effect::Effect;
use crate::state::input::StreamId;
use crate::state::slots::{FrameworkSlot, TaskSlot};
use crate::state::step::Step;

/// The maximum number of tasks queued for explicit reconciliation. A single call may exceed it.
const EXPLICIT_MAX: usize = 100_000;

/// The statuses that remain to be sent to one framework.
#[derive(Debug, Default)]
pub(crate) struct UpdateReplay {
    /// The start of the next batch of unacknowledged updates, while they are being resent.
    pending: Option<Bound<UpdateKey>>,
    /// Tasks from explicit reconciliation.
    explicit: VecDeque<Task>,
    /// The pass over all non-terminal tasks, for implicit reconciliation.
    implicit: Option<TaskCursor>,
    /// True if another implicit reconciliation was requested during the current pass.
    repeat_implicit: bool,
    /// True while waiting for the scheduler to read the previous batch, which `Input::Continue` signals.
    is_paused: bool,
}

/// A resumable pass over a framework's tasks.
#[derive(Debug, Default)]
struct TaskCursor {
    /// The last task visited.
    last: Option<TaskSlot>,
}

impl UpdateReplay {
    fn is_done(&self) -> bool {
        self.pending.is_none() && self.explicit.is_empty() && self.implicit.is_none()
    }
}

impl TaskCursor {
    /// Returns up to `budget` tasks and subtracts their number from it. The flag is true if the pass is complete.
    fn next(&mut self, cluster: &Cluster, slot: FrameworkSlot, budget: &mut usize) -> (Vec<TaskSlot>, bool) {
        let tasks = cluster.frameworks[slot].tasks.after(self.last);
        let batch: Vec<TaskSlot> = tasks.take(*budget).collect();
        self.last = batch.last().copied().or(self.last);
        let is_done = batch.len() < *budget;
        *budget -= batch.len();
        (batch, is_done)
    }
}

/// Starts resending unacknowledged updates to a scheduler that has subscribed.
pub(crate) fn resend_unacknowledged(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    pending_updates::cancel_retries(cluster, slot);
    let replay = UpdateReplay {
        pending: Some(Bound::Unbounded),
        ..UpdateReplay::default()
    };
    cluster.replays.insert(slot, replay);
    send_batch(cluster, step, slot);
}

pub(crate) fn start_implicit(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let replay = cluster.replays.entry(slot).or_default();
    if replay.implicit.is_some() {
        replay.repeat_implicit = true;
    } else {
        replay.implicit = Some(TaskCursor::default());
    }
    send_batch(cluster, step, slot);
}

/// Checks that the reconciliation queue has room for `count` more tasks.
pub(crate) fn check_capacity(cluster: &Cluster, slot: FrameworkSlot, count: usize) -> Result<(), String> {
    let waiting = cluster.replays.get(&slot).map_or(0, |replay| replay.explicit.len());
    if waiting == 0 || waiting + count <= EXPLICIT_MAX {
        return Ok(());
    }
    Err(format!(
        "{waiting} tasks from earlier RECONCILE calls are still queued, and the limit is {EXPLICIT_MAX}: read the \
         pending events, then retry"
    ))
}

pub(crate) fn queue_explicit(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, tasks: Vec<Task>) {
    cluster.replays.entry(slot).or_default().explicit.extend(tasks);
    send_batch(cluster, step, slot);
}

/// Continues after the scheduler has read most of the last batch.
pub(crate) fn resume(cluster: &mut Cluster, step: &mut Step<'_>, stream: StreamId) {
    let Some(StreamState::Open(slot)) = cluster.streams.get(&stream).copied() else {
        return;
    };
    if let Some(replay) = cluster.replays.get_mut(&slot) {
        replay.is_paused = false;
        send_batch(cluster, step, slot);
    }
}

/// Sends the next batch, unless the previous one is still unread.
fn send_batch(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let Some(stream) = cluster.frameworks[slot].stream() else {
        return;
    };
    let Some(mut replay) = cluster.replays.remove(&slot) else {
        return;
    };
    if replay.is_paused {
        cluster.replays.insert(slot, replay);
        return;
    }
    let mut budget = step.config.statuses_per_step_max.max(1);
    if let Some(start) = replay.pending.take() {
        let mut batch = pending_updates::keys(cluster, slot, start, budget);
        for key in &batch {
            pending_updates::send(cluster, step, slot, key);
        }
        budget -= batch.len();
        replay.pending = batch.pop().filter(|_| budget == 0).map(Bound::Excluded);
    }
    let mut recovering = None;
    while budget > 0
        && let Some(task) = replay.explicit.pop_front()
    {
        budget -= 1;
        let agent_id = task.agent_id.as_ref();
        reconcile::send_status(cluster, step, slot, &task.task_id, agent_id, &mut recovering);
    }
    if budget > 0
        && let Some(cursor) = &mut replay.implicit
    {
        let (batch, is_done) = cursor.next(cluster, slot, &mut budget);
        for task in batch {
            reconcile::send_if_active(cluster, step, slot, task);
        }
        if is_done {
            replay.implicit = std::mem::take(&mut replay.repeat_implicit).then(TaskCursor::default);
        }
    }
    if !replay.is_done() {
        replay.is_paused = true;
        step.effects.push(Effect::Continue { stream });
        cluster.replays.insert(slot, replay);
    }
}

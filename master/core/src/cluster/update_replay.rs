//! Paced sending of many task statuses: reconciliation responses, and unacknowledged updates after a subscription.
//!
//! Statuses are sent in batches to keep steps short. The next batch waits until the scheduler has read most of the
//! last, so a framework cannot flood itself or delay others. Each status reflects the state at the time it is sent.
//! Implicit reconciliations that arrive during a pass are coalesced into one more pass.

use std::collections::VecDeque;

use proffer_proto::v1::scheduler::call::reconcile::Task;

use crate::cluster::frameworks::StreamState;
use crate::cluster::{Cluster, reconcile, tasks};
use crate::state::effect::Effect;
use crate::state::input::StreamId;
use crate::state::slots::{FrameworkSlot, TaskSlot};
use crate::state::step::Step;

/// The limit for queued explicit reconciliations. A single call may exceed it.
const NAMED_MAX: usize = 100_000;

/// The statuses that remain to be sent to one framework.
#[derive(Debug, Default)]
pub(crate) struct UpdateReplay {
    /// The pass over unacknowledged updates.
    pending: Option<TaskCursor>,
    /// Tasks from explicit reconciliation.
    named: VecDeque<Task>,
    /// The pass over all non-terminal tasks, for implicit reconciliation.
    open: Option<TaskCursor>,
    /// True if another such pass must follow.
    again: bool,
    /// True while waiting for `Input::Continue`.
    waits: bool,
}

/// A resumable pass over a framework's tasks.
#[derive(Debug, Default)]
struct TaskCursor {
    /// The last task visited.
    last: Option<TaskSlot>,
}

impl UpdateReplay {
    fn is_over(&self) -> bool {
        self.pending.is_none() && self.named.is_empty() && self.open.is_none()
    }
}

impl TaskCursor {
    /// Returns up to `left` tasks and subtracts their number from it. The flag is true if the pass is complete.
    fn next(&mut self, cluster: &Cluster, slot: FrameworkSlot, left: &mut usize) -> (Vec<TaskSlot>, bool) {
        let all = cluster.frameworks[slot].tasks.after(self.last);
        let found: Vec<TaskSlot> = all.take(*left).collect();
        self.last = found.last().copied().or(self.last);
        let is_over = found.len() < *left;
        *left -= found.len();
        (found, is_over)
    }
}

/// Starts resending unacknowledged updates to a scheduler that has subscribed.
pub(crate) fn begin(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let replay = UpdateReplay {
        pending: Some(TaskCursor::default()),
        ..UpdateReplay::default()
    };
    cluster.replays.insert(slot, replay);
    send_batch(cluster, step, slot);
}

/// Starts an implicit reconciliation.
pub(crate) fn all(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let replay = cluster.replays.entry(slot).or_default();
    if replay.open.is_some() {
        replay.again = true;
    } else {
        replay.open = Some(TaskCursor::default());
    }
    send_batch(cluster, step, slot);
}

/// Checks that the queue has room for this many more tasks.
pub(crate) fn has_room(cluster: &Cluster, slot: FrameworkSlot, names: usize) -> Result<(), String> {
    let waiting = cluster.replays.get(&slot).map_or(0, |replay| replay.named.len());
    if waiting == 0 || waiting + names <= NAMED_MAX {
        return Ok(());
    }
    Err(format!(
        "{waiting} tasks from earlier RECONCILE calls are still queued, and the limit is {NAMED_MAX}: read the \
         pending events, then retry"
    ))
}

/// Queues an explicit reconciliation.
pub(crate) fn named(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, tasks: Vec<Task>) {
    cluster.replays.entry(slot).or_default().named.extend(tasks);
    send_batch(cluster, step, slot);
}

/// Continues after the scheduler has read most of the last batch.
pub(crate) fn resume(cluster: &mut Cluster, step: &mut Step<'_>, stream: StreamId) {
    let Some(StreamState::Open(slot)) = cluster.streams.get(&stream).copied() else {
        return;
    };
    if let Some(replay) = cluster.replays.get_mut(&slot) {
        replay.waits = false;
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
    if replay.waits {
        cluster.replays.insert(slot, replay);
        return;
    }
    let mut left = step.config.statuses_per_step_max.max(1);
    if let Some(round) = &mut replay.pending {
        let (found, is_over) = round.next(cluster, slot, &mut left);
        for task in found {
            tasks::send_pending(cluster, step, task);
        }
        if is_over {
            replay.pending = None;
        }
    }
    let mut recovering = None;
    while left > 0
        && let Some(task) = replay.named.pop_front()
    {
        left -= 1;
        let agent_id = task.agent_id.as_ref();
        reconcile::named(cluster, step, slot, &task.task_id, agent_id, &mut recovering);
    }
    if left > 0
        && let Some(round) = &mut replay.open
    {
        let (found, is_over) = round.next(cluster, slot, &mut left);
        for task in found {
            reconcile::open(cluster, step, slot, task);
        }
        if is_over {
            replay.open = std::mem::take(&mut replay.again).then(TaskCursor::default);
        }
    }
    if !replay.is_over() {
        replay.waits = true;
        step.effects.push(Effect::Continue { stream });
        cluster.replays.insert(slot, replay);
    }
}

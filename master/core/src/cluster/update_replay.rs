//! What a framework is told of many of its tasks: by RECONCILE, and of updates that wait for their acknowledgement when it
//! subscribes.
//!
//! It is told in portions, so that a step stays short however many tasks there are, and the next portion waits until its
//! scheduler has read most of the last: a framework cannot flood itself, and it holds up nobody else. What is told is what
//! is known when it is told. A framework that asks for all its tasks while it is told of them is told once more from the
//! beginning, however often it asks.

use std::collections::VecDeque;

use proffer_proto::v1::scheduler::call::reconcile::Task;

use crate::cluster::frameworks::StreamState;
use crate::cluster::{Cluster, reconcile, tasks};
use crate::state::effect::Effect;
use crate::state::input::StreamId;
use crate::state::slots::{FrameworkSlot, TaskSlot};
use crate::state::step::Step;

/// So many tasks that were named wait to be told of, and those of one call.
const NAMED_MAX: usize = 100_000;

/// What is still to be told.
#[derive(Debug, Default)]
pub(crate) struct Resending {
    /// Updates that wait for their acknowledgement.
    pending: Option<Round>,
    /// Tasks that were asked after by name.
    named: VecDeque<Task>,
    /// All tasks that have not ended.
    open: Option<Round>,
    /// And then all of them again.
    again: bool,
    /// The driver will say when there is room.
    waits: bool,
}

/// A walk over the tasks of a framework.
#[derive(Debug, Default)]
struct Round {
    /// The last that it came to.
    last: Option<TaskSlot>,
}

impl Resending {
    fn is_over(&self) -> bool {
        self.pending.is_none() && self.named.is_empty() && self.open.is_none()
    }
}

impl Round {
    /// The next tasks, at most as many as `left` says, which is told how many there were. Over where there are no more.
    fn next(&mut self, cluster: &Cluster, slot: FrameworkSlot, left: &mut usize) -> (Vec<TaskSlot>, bool) {
        let all = cluster.frameworks[slot].tasks.after(self.last);
        let found: Vec<TaskSlot> = all.take(*left).collect();
        self.last = found.last().copied().or(self.last);
        let is_over = found.len() < *left;
        *left -= found.len();
        (found, is_over)
    }
}

/// A framework has subscribed: the scheduler is new, or may have missed updates.
pub(crate) fn begin(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let resending = Resending {
        pending: Some(Round::default()),
        ..Resending::default()
    };
    cluster.resending.insert(slot, resending);
    tell(cluster, step, slot);
}

/// A framework wants to be told of all its tasks that have not ended.
pub(crate) fn all(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let resending = cluster.resending.entry(slot).or_default();
    if resending.open.is_some() {
        resending.again = true;
    } else {
        resending.open = Some(Round::default());
    }
    tell(cluster, step, slot);
}

/// Whether there is room for so many more names.
pub(crate) fn has_room(cluster: &Cluster, slot: FrameworkSlot, names: usize) -> Result<(), String> {
    let waiting = cluster
        .resending
        .get(&slot)
        .map_or(0, |resending| resending.named.len());
    if waiting == 0 || waiting + names <= NAMED_MAX {
        return Ok(());
    }
    Err(format!(
        "{waiting} tasks of earlier RECONCILE calls wait until their updates are read, and at most {NAMED_MAX} may"
    ))
}

/// A framework wants to be told of these tasks.
pub(crate) fn named(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, tasks: Vec<Task>) {
    cluster.resending.entry(slot).or_default().named.extend(tasks);
    tell(cluster, step, slot);
}

/// The reader of a stream has taken most of what it was sent.
pub(crate) fn go_on(cluster: &mut Cluster, step: &mut Step<'_>, stream: StreamId) {
    let Some(StreamState::Open(slot)) = cluster.streams.get(&stream).copied() else {
        return;
    };
    if let Some(resending) = cluster.resending.get_mut(&slot) {
        resending.waits = false;
        tell(cluster, step, slot);
    }
}

/// Tells the next portion, unless the one before is not read yet.
fn tell(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot) {
    let Some(stream) = cluster.frameworks[slot].stream() else {
        return;
    };
    let Some(mut resending) = cluster.resending.remove(&slot) else {
        return;
    };
    if resending.waits {
        cluster.resending.insert(slot, resending);
        return;
    }
    let mut left = step.config.statuses_per_step_max.max(1);
    if let Some(round) = &mut resending.pending {
        let (found, is_over) = round.next(cluster, slot, &mut left);
        for task in found {
            tasks::send_pending(cluster, step, task);
        }
        if is_over {
            resending.pending = None;
        }
    }
    let mut recovering = None;
    while left > 0
        && let Some(task) = resending.named.pop_front()
    {
        left -= 1;
        let agent_id = task.agent_id.as_ref();
        reconcile::named(cluster, step, slot, &task.task_id, agent_id, &mut recovering);
    }
    if left > 0
        && let Some(round) = &mut resending.open
    {
        let (found, is_over) = round.next(cluster, slot, &mut left);
        for task in found {
            reconcile::open(cluster, step, slot, task);
        }
        if is_over {
            resending.open = std::mem::take(&mut resending.again).then(Round::default);
        }
    }
    if !resending.is_over() {
        resending.waits = true;
        step.effects.push(Effect::Continue { stream });
        cluster.resending.insert(slot, resending);
    }
}

//! The state of one *worker*: a task that the pool runs for its client program. Until the worker is placed on an agent,
//! the client gets `waiting` events that explain the delay.
//!
//! A *recovered* worker was launched by an earlier pool process. Its state is rebuilt from the master's task record.

use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1::{AgentId, Resource, Task, TaskId};

use crate::event::{Cause, Event, Location, Reason};
use crate::spec::Spec;

/// The task label with the worker's [`Location`] as JSON.
pub(super) const WORKER_LABEL: &str = "proffer/pool-worker";
/// The task label with the kill grace period in milliseconds. Recovery reads the period from this label.
pub(super) const KILL_GRACE_LABEL: &str = "proffer/pool-kill-grace-ms";

/// The delay of the first `waiting` event, because most workers are placed at once.
const WAITING_DELAY_MS: u64 = 500;

#[derive(Debug)]
pub(super) struct Worker {
    /// Orders the workers by the time of their request.
    pub(super) sequence: u64,
    /// Empty for a recovered worker, which is never launched again.
    pub(super) spec: Box<Spec>,
    /// `None` while the worker waits.
    pub(super) task: Option<WorkerTask>,
    pub(super) dropped_launches: u32,
    /// The message of the last `waiting` event, and the earliest time of the next.
    pub(super) explanation: String,
    pub(super) next_waiting_event_at: u64,
}

/// The task of a worker.
#[derive(Debug)]
pub(crate) struct WorkerTask {
    pub(super) location: Location,
    pub(super) agent_id: AgentId,
    /// The task's revocable resources.
    pub(super) revocable: Resources,
    /// The task's start time in Unix seconds, or infinity until it starts. The master preempts the newest tasks first.
    pub(super) start_time: f64,
    pub(super) is_running: bool,
    pub(super) kill_grace: Duration,
    pub(super) notice: Option<Notice>,
    /// Why the pool has killed the task.
    pub(super) stop_reason: Option<Reason>,
}

/// An eviction notice: the worker must leave its agent by the deadline.
#[derive(Debug, Clone, Copy)]
pub(super) struct Notice {
    pub(super) cause: Cause,
    pub(super) deadline_ms: u64,
}

impl Worker {
    pub(super) fn new(now: u64, sequence: u64, spec: Box<Spec>) -> Self {
        Worker {
            sequence,
            spec,
            task: None,
            dropped_launches: 0,
            explanation: String::new(),
            next_waiting_event_at: now + WAITING_DELAY_MS,
        }
    }

    pub(super) fn recovered(task: WorkerTask) -> Self {
        Worker {
            task: Some(task),
            ..Worker::new(0, 0, Box::default())
        }
    }
}

impl WorkerTask {
    pub(super) fn new(location: Location, agent_id: AgentId, resources: &[Resource], kill_grace: Duration) -> Self {
        WorkerTask {
            location,
            agent_id,
            revocable: revocable(resources),
            start_time: f64::INFINITY,
            is_running: false,
            kill_grace,
            notice: None,
            stop_reason: None,
        }
    }

    /// Rebuilds the state of a recovered worker's task. Returns `None` if the task has no valid [`WORKER_LABEL`].
    pub(crate) fn recover(task: &Task) -> Option<Self> {
        let labels = || task.labels.iter().flat_map(|labels| &labels.labels);
        let label = |key: &str| labels().find(|label| label.key == key).map(|label| label.value());
        let location = serde_json::from_str(label(WORKER_LABEL)?).ok()?;
        let kill_grace = label(KILL_GRACE_LABEL).and_then(|millis| millis.parse().ok());
        let kill_grace = Duration::from_millis(kill_grace.unwrap_or_default());
        Some(WorkerTask {
            start_time: task.statuses.first().and_then(|first| first.timestamp).unwrap_or(0.0),
            is_running: true,
            ..WorkerTask::new(location, task.agent_id.clone(), &task.resources, kill_grace)
        })
    }

    pub(crate) fn id(&self) -> TaskId {
        TaskId {
            value: self.location.task_id.clone(),
        }
    }

    /// Returns the `leave` event, if the task runs and has to leave.
    pub(super) fn leave_event(&self, now: u64) -> Option<Event> {
        let notice = self.notice.filter(|_| self.is_running && self.stop_reason.is_none())?;
        Some(Event::Leave {
            id: self.location.id.clone(),
            cause: notice.cause,
            deadline_ms: notice.deadline_ms,
            seconds: notice.deadline_ms.saturating_sub(now) as f64 / 1000.0,
        })
    }
}

/// Returns the revocable part of the resources.
pub(super) fn revocable(resources: &[Resource]) -> Resources {
    Resources::from_wire(resources).unwrap_or_default().revocable()
}

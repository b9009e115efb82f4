//! Collects the changes of a step for the operator event stream. Disabled while there are no subscribers.

use proffer_proto::v1::master::event::TaskUpdated;
use proffer_proto::v1::{AgentId, FrameworkId, FrameworkInfo, Task, TaskStatus};

use crate::state::BaseState;
use crate::state::slots::TaskSlot;

#[derive(Debug, PartialEq)]
pub(crate) enum TrackedChange {
    /// A task was added. The string is its role.
    TaskAdded(Box<Task>, String),
    /// A task's status changed. The string is the task's role.
    TaskUpdated(Box<TaskUpdated>, String),
    /// The agent is new, or was unreachable.
    AgentAdded(AgentId),
    AgentRemoved(AgentId),
    FrameworkAdded(FrameworkId),
    FrameworkUpdated(FrameworkId),
    FrameworkRemoved(Box<FrameworkInfo>),
}

/// The changes that have not been published yet.
#[derive(Debug, Default)]
pub(crate) struct ChangeTracker {
    /// True if there are subscribers.
    pub(crate) enabled: bool,
    pending: Vec<TrackedChange>,
}

impl ChangeTracker {
    pub(crate) fn track(&mut self, change: impl FnOnce() -> TrackedChange) {
        if self.enabled {
            self.pending.push(change());
        }
    }

    /// Removes and returns all changes, in order.
    pub(crate) fn take(&mut self) -> Vec<TrackedChange> {
        std::mem::take(&mut self.pending)
    }
}

impl BaseState {
    /// Adds a status to a task's history.
    pub(crate) fn record(&mut self, slot: TaskSlot, status: &TaskStatus) {
        let task = &mut self.tasks[slot];
        if task.record.add(status) {
            self.changes.track(|| {
                let updated = TaskUpdated {
                    framework_id: self.frameworks[task.framework].id.clone(),
                    status: status.clone(),
                    state: task.state() as i32,
                };
                TrackedChange::TaskUpdated(
                    Box::new(updated),
                    self.framework_roles[task.framework_role].role.clone(),
                )
            });
        }
    }
}

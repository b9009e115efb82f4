//! What changed in a step, for operators who subscribe. Nothing is noted while nobody does.

use proffer_proto::v1::master::event::TaskUpdated;
use proffer_proto::v1::{AgentId, FrameworkId, FrameworkInfo, Task, TaskStatus};

use crate::state::BaseState;
use crate::state::slots::TaskSlot;

/// One thing that operators hear of.
#[derive(Debug, PartialEq)]
pub(crate) enum Noted {
    /// With the task's role.
    TaskAdded(Box<Task>, String),
    /// With the task's role.
    TaskUpdated(Box<TaskUpdated>, String),
    /// It was not there before, or was unreachable.
    AgentAdded(AgentId),
    AgentRemoved(AgentId),
    FrameworkAdded(FrameworkId),
    FrameworkUpdated(FrameworkId),
    FrameworkRemoved(Box<FrameworkInfo>),
}

/// What was noted since it was told last.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Somebody is told.
    pub(crate) are_told: bool,
    noted: Vec<Noted>,
}

impl Changes {
    pub(crate) fn note(&mut self, change: impl FnOnce() -> Noted) {
        if self.are_told {
            self.noted.push(change());
        }
    }

    /// Takes everything out, in order.
    pub(crate) fn take(&mut self) -> Vec<Noted> {
        std::mem::take(&mut self.noted)
    }
}

impl BaseState {
    /// Remembers a status of a task for people.
    pub(crate) fn record(&mut self, slot: TaskSlot, status: &TaskStatus) {
        let task = &mut self.tasks[slot];
        if task.record.add(status) {
            self.changes.note(|| {
                let updated = TaskUpdated {
                    framework_id: self.frameworks[task.framework].id.clone(),
                    status: status.clone(),
                    state: task.state() as i32,
                };
                Noted::TaskUpdated(
                    Box::new(updated),
                    self.framework_roles[task.framework_role].role.clone(),
                )
            });
        }
    }
}

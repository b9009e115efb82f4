//! Checker: the first terminal status that a framework gets for a task has the content that its agent journaled.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskState, TaskStatus};

use super::Violation;
use crate::sim::wire::TaskKey;

#[derive(Debug, Default)]
pub(crate) struct ResultsIntact {
    /// The terminal update of each task, until it is delivered.
    journaled: BTreeMap<TaskKey, TaskStatus>,
    delivered: BTreeSet<TaskKey>,
}

impl ResultsIntact {
    /// Records an update that an agent journals.
    pub(crate) fn generated(&mut self, key: &TaskKey, status: &TaskStatus) {
        if status.state().is_terminal() {
            self.journaled.insert(key.clone(), status.clone());
        }
    }

    /// Records that an update was not yet durable when its agent crashed.
    pub(crate) fn lost(&mut self, key: &TaskKey, status: &TaskStatus) {
        if self.journaled.get(key) == Some(status) {
            self.journaled.remove(key);
        }
    }

    /// Checks a status that a framework receives.
    pub(crate) fn saw(&mut self, key: &TaskKey, status: &TaskStatus) -> Result<(), Violation> {
        if !status.state().is_terminal() || !self.delivered.insert(key.clone()) {
            return Ok(());
        }
        let Some(mut expected) = self.journaled.remove(key) else {
            return Ok(());
        };
        // The result is lost with its agent, and the status does not claim to be one.
        if status.state() == TaskState::TaskGoneByOperator || status.unreachable_time.is_some() {
            return Ok(());
        }
        // Only the master knows that a kill was a preemption.
        if status.reason() == Reason::ContainerPreempted {
            expected.reason = status.reason;
        }
        if *status == expected {
            return Ok(());
        }
        let (framework, task) = key;
        let what = format!("task {task} of {framework} terminated with {expected:?}, but was reported as {status:?}");
        Err(Violation::new("results_intact", what))
    }
}

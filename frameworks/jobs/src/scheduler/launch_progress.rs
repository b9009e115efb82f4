//! The agents' reports on attempts that are still starting, such as the errors of an image's registry.

use std::collections::BTreeMap;

use proffer_proto::redact;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskState, TaskStatus};

use crate::run::Run;

/// The latest report by task id.
#[derive(Debug, Default)]
pub(super) struct LaunchProgress(BTreeMap<String, String>);

impl LaunchProgress {
    pub(super) fn record(&mut self, status: &TaskStatus) {
        if status.state() != TaskState::TaskStarting {
            self.0.remove(&status.task_id.value);
        } else if status.reason() != Reason::Reconciliation && !status.message().is_empty() {
            let mut status = status.clone();
            redact::status(&mut status);
            self.0.insert(status.task_id.value, status.message.unwrap_or_default());
        }
    }

    /// Returns the report of one active attempt of a step.
    pub(super) fn of(&self, run: &Run, step: usize) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        run.steps[step].active.keys().find_map(|index| {
            let report = self.0.get(&run.task_id(step, *index))?;
            Some(format!("task {index} is starting: {report}"))
        })
    }
}

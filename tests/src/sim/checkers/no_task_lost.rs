//! Checker: no task is lost because of a master failure. A task terminates only by itself, by a kill from its
//! framework, by a drain, or with its framework.

use std::collections::BTreeSet;

use proffer_proto::v1::{AgentId, TaskState, TaskStatus};

use super::Violation;
use crate::sim::wire::TaskKey;

const NAME: &str = "no_task_lost";

#[derive(Debug, Default)]
pub(crate) struct NoTaskLost {
    kills: BTreeSet<TaskKey>,
    drains: BTreeSet<AgentId>,
    /// Tasks that an agent may terminate.
    doomed: BTreeSet<TaskKey>,
    /// Tasks that a master reported as terminal without an update from an agent.
    written_off: BTreeSet<TaskKey>,
}

impl NoTaskLost {
    /// Records a framework's kill request.
    pub(crate) fn kill_asked(&mut self, key: TaskKey) {
        self.kills.insert(key);
    }

    /// Records an operator's drain request.
    pub(crate) fn drain_ordered(&mut self, agent: AgentId) {
        self.drains.insert(agent);
    }

    /// Checks a kill that a master sends for a drain.
    pub(crate) fn drain_told(&mut self, agent: Option<&AgentId>, key: &TaskKey) -> Result<(), Violation> {
        self.doomed.insert(key.clone());
        if agent.is_some_and(|agent| self.drains.contains(agent)) {
            return Ok(());
        }
        Err(Violation::new(
            NAME,
            format!("task {} of {} is drained, and no operator asked for it", key.1, key.0),
        ))
    }

    /// Records that a task uses revocable resources, so it may be preempted.
    pub(crate) fn lent(&mut self, key: TaskKey) {
        self.kills.insert(key);
    }

    /// Checks a kill that a master sends to an agent.
    pub(crate) fn kill_told(&mut self, key: &TaskKey) -> Result<(), Violation> {
        self.doomed.insert(key.clone());
        if self.kills.contains(key) {
            return Ok(());
        }
        Err(Violation::new(
            NAME,
            format!("task {} of {} is killed, and its framework did not ask", key.1, key.0),
        ))
    }

    /// Records that an agent learned of the removal of the task's framework, or that it is itself gone.
    pub(crate) fn forgot(&mut self, key: TaskKey) {
        self.doomed.insert(key);
    }

    /// Checks that an agent may terminate this task.
    pub(crate) fn ended(&self, key: &TaskKey) -> Result<(), Violation> {
        if self.doomed.contains(key) {
            return Ok(());
        }
        let what = format!(
            "task {} of {} is ended by its agent, which nobody told to",
            key.1, key.0
        );
        Err(Violation::new(NAME, what))
    }

    /// Checks a status update to a framework. `runs` is true if the task is still running.
    pub(crate) fn told(&mut self, key: &TaskKey, status: &TaskStatus, runs: bool) -> Result<(), Violation> {
        let state = status.state();
        let over = state.is_terminal() || state == TaskState::TaskUnknown;
        if !over {
            return Ok(());
        }
        if runs {
            let what = format!(
                "task {} of {} runs and is said to be {state:?}: {}",
                key.1,
                key.0,
                status.message()
            );
            return Err(Violation::new(NAME, what));
        }
        if status.uuid.is_none() {
            self.written_off.insert(key.clone());
        }
        Ok(())
    }

    /// Checks the start of a task.
    pub(crate) fn started(&self, key: &TaskKey) -> Result<(), Violation> {
        if !self.written_off.contains(key) {
            return Ok(());
        }
        Err(Violation::new(
            NAME,
            format!(
                "task {} of {} starts after its framework was told of its end",
                key.1, key.0
            ),
        ))
    }
}

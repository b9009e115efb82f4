//! An executor's tasks, and the updates that the agent has not acknowledged yet.

use std::collections::{BTreeMap, VecDeque};

use proffer_proto::abridge::STATUS_BYTES_MAX;
use proffer_proto::limits::DESCRIPTION_BYTES_MAX;
use proffer_proto::v1::executor::call;
use proffer_proto::v1::{TaskId, TaskInfo, TaskState, TaskStatus};
use prost::Message as _;

use crate::call_backlog::CALLS_MAX;
use crate::tasks::is_terminal;

/// The size of the updates in a SUBSCRIBE call, and also that of its complete tasks. Older agents accept 4 MiB in all.
const SUBSCRIBE_PART_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Outbound {
    tasks: BTreeMap<TaskId, TaskEntry>,
    /// The unacknowledged updates, oldest first.
    updates: VecDeque<PendingUpdate>,
    messages: Vec<Vec<u8>>,
    /// The failures of running tasks that sent an oversized update. Each is queued once its task has been killed.
    failing: BTreeMap<TaskId, TaskStatus>,
}

#[derive(Debug)]
struct TaskEntry {
    info: TaskInfo,
    is_terminated: bool,
    /// True once the agent has acknowledged any of the task's updates.
    acknowledged: bool,
}

#[derive(Debug)]
struct PendingUpdate {
    status: TaskStatus,
    /// True if it was sent in the current subscription.
    sent: bool,
}

impl Outbound {
    /// Adds a task. Returns false if the task is already known.
    pub(super) fn add(&mut self, info: &TaskInfo) -> bool {
        let is_new = !self.tasks.contains_key(&info.task_id);
        if is_new {
            let entry = TaskEntry {
                info: info.clone(),
                is_terminated: false,
                acknowledged: false,
            };
            self.tasks.insert(info.task_id.clone(), entry);
        }
        is_new
    }

    /// Returns the non-terminal tasks.
    pub(super) fn tasks(&self) -> impl Iterator<Item = &TaskInfo> {
        self.tasks
            .values()
            .filter(|entry| !entry.is_terminated)
            .map(|entry| &entry.info)
    }

    pub(super) fn task(&self, task_id: &TaskId) -> Option<&TaskInfo> {
        let entry = self.tasks.get(task_id).filter(|entry| !entry.is_terminated)?;
        Some(&entry.info)
    }

    /// Queues an update, or fails its task if it is too large. Returns false if the task is unknown or terminal.
    pub(super) fn update(&mut self, mut status: TaskStatus) -> bool {
        let Some(entry) = self.tasks.get_mut(&status.task_id).filter(|entry| !entry.is_terminated) else {
            return false;
        };
        if self.failing.contains_key(&status.task_id) {
            return true;
        }
        entry.is_terminated = is_terminal(status.state());
        let bytes = status.encoded_len();
        if bytes > DESCRIPTION_BYTES_MAX {
            let problem = format!(
                "has {bytes} bytes, and the limit is {} MiB",
                DESCRIPTION_BYTES_MAX >> 20
            );
            status = failure(&status, &problem);
            if !entry.is_terminated {
                self.failing.insert(status.task_id.clone(), status);
                return true;
            }
        }
        self.updates.push_back(PendingUpdate { status, sent: false });
        true
    }

    /// Returns a running task that must be killed, and then passed to [`Self::fail`].
    pub(super) fn next_failing(&self) -> Option<TaskId> {
        self.failing.keys().next().cloned()
    }

    pub(super) fn fail(&mut self, task_id: &TaskId) {
        if let Some(status) = self.failing.remove(task_id) {
            self.update(status);
        }
    }

    /// Drops an update that the agent has rejected. A terminal one is replaced, or its task would never terminate.
    pub(super) fn reject(&mut self, rejected: &TaskStatus, reason: &str) {
        let is_plain_failure = rejected.state() == TaskState::TaskFailed && rejected.encoded_len() <= STATUS_BYTES_MAX;
        if is_terminal(rejected.state()) && !is_plain_failure {
            let status = failure(rejected, &format!("was rejected by the agent: {reason}"));
            self.updates.push_back(PendingUpdate { status, sent: false });
        }
        self.acknowledge(&rejected.task_id, rejected.uuid());
    }

    pub(super) fn message(&mut self, data: Vec<u8>) {
        self.messages.push(data);
    }

    /// Builds the SUBSCRIBE payload with the oldest updates. The others are left to be sent after it.
    pub(super) fn subscribe(&mut self) -> call::Subscribe {
        let mut subscribe = call::Subscribe::default();
        let mut update_bytes = 0;
        for update in &mut self.updates {
            update_bytes += update.status.encoded_len();
            update.sent = update_bytes <= SUBSCRIBE_PART_BYTES_MAX;
            if update.sent {
                let status = update.status.clone();
                subscribe.unacknowledged_updates.push(call::Update { status });
            }
        }

        let mut task_bytes = 0;
        for entry in self.tasks.values().filter(|entry| !entry.acknowledged) {
            task_bytes += entry.info.encoded_len();
            let task = if task_bytes <= SUBSCRIBE_PART_BYTES_MAX {
                entry.info.clone()
            } else {
                // The agent needs only the id.
                TaskInfo {
                    task_id: entry.info.task_id.clone(),
                    ..TaskInfo::default()
                }
            };
            subscribe.unacknowledged_tasks.push(task);
        }
        subscribe
    }

    /// Returns the unsent updates in order, and marks them as sent.
    pub(super) fn take_unsent_updates(&mut self) -> Vec<TaskStatus> {
        let unsent = self.updates.iter_mut().filter(|update| !update.sent);
        unsent
            .map(|update| {
                update.sent = true;
                update.status.clone()
            })
            .collect()
    }

    pub(super) fn take_unsent_messages(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.messages)
    }

    /// Drops an update that the agent has acknowledged or rejected.
    pub(super) fn acknowledge(&mut self, task_id: &TaskId, uuid: &[u8]) {
        self.updates
            .retain(|update| update.status.task_id != *task_id || update.status.uuid.as_deref() != Some(uuid));
        let has_pending = self.updates.iter().any(|update| update.status.task_id == *task_id);
        if let Some(entry) = self.tasks.get_mut(task_id) {
            entry.acknowledged = true;
            if entry.is_terminated && !has_pending {
                self.tasks.remove(task_id);
            }
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.updates.is_empty() && self.failing.is_empty() && self.messages.is_empty()
    }

    /// Returns true if so many updates and messages are queued that a disconnected executor must be paused.
    pub(super) fn is_full(&self) -> bool {
        self.updates.len() + self.messages.len() >= CALLS_MAX
    }
}

/// Builds the `TASK_FAILED` that replaces an undeliverable update.
fn failure(replaced: &TaskStatus, problem: &str) -> TaskStatus {
    TaskStatus {
        task_id: replaced.task_id.clone(),
        state: TaskState::TaskFailed.into(),
        message: Some(format!(
            "its status update {} {problem}",
            replaced.state().as_str_name()
        )),
        executor_id: replaced.executor_id.clone(),
        source: replaced.source,
        timestamp: replaced.timestamp,
        uuid: Some(uuid::Uuid::new_v4().as_bytes().to_vec()),
        ..TaskStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(id: &str, state: TaskState, uuid: u8) -> TaskStatus {
        TaskStatus {
            task_id: id.into(),
            state: state.into(),
            uuid: Some(vec![uuid]),
            ..Default::default()
        }
    }

    #[test]
    fn what_is_not_acknowledged_is_said_again_and_nothing_else() {
        let task = |id: &str| TaskInfo {
            task_id: id.into(),
            ..Default::default()
        };
        let mut outbound = Outbound::default();
        assert!(outbound.add(&task("a")) && outbound.add(&task("b")) && !outbound.add(&task("a")));
        assert!(outbound.update(status("a", TaskState::TaskRunning, 1)));
        assert_eq!(outbound.take_unsent_updates().len(), 1);
        assert!(outbound.update(status("a", TaskState::TaskFinished, 2)));
        assert!(!outbound.update(status("a", TaskState::TaskRunning, 3)), "it has ended");
        assert!(
            !outbound.update(status("c", TaskState::TaskRunning, 3)),
            "it is not here"
        );
        let said = outbound.subscribe();
        assert_eq!(
            (said.unacknowledged_tasks.len(), said.unacknowledged_updates.len()),
            (2, 2)
        );
        assert!(outbound.take_unsent_updates().is_empty());

        outbound.acknowledge(&"a".into(), &[1]);
        let said = outbound.subscribe();
        assert_eq!(said.unacknowledged_tasks, [task("b")]);
        assert_eq!(said.unacknowledged_updates.len(), 1);
        assert!(!outbound.add(&task("a")), "its end is not acknowledged");
        outbound.acknowledge(&"a".into(), &[2]);
        assert!(outbound.is_settled());
        assert_eq!(outbound.tasks().collect::<Vec<_>>(), [&task("b")]);
    }
}

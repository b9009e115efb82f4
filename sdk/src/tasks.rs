//! The scheduler driver's table of non-terminal tasks. It also deduplicates status updates, and tracks pending kills.

use std::collections::{HashMap, HashSet, VecDeque};

use proffer_proto::demand::leave_by;
use proffer_proto::v1::scheduler::{Call, call};
use proffer_proto::v1::{AgentId, TaskId, TaskState, TaskStatus, task_status};

use crate::calls::build;

/// The number of update uuids and terminated task ids remembered for deduplication.
const DEDUP_ENTRIES_MAX: usize = 16_384;

/// Returns true if the state is terminal.
///
/// `TASK_LOST` is terminal, although the task may reappear when a partition heals. `TASK_UNKNOWN` is not, so use
/// [`is_over`] when waiting for a task.
///
/// ```
/// use proffer_sdk::proto::v1::TaskState;
///
/// assert!(proffer_sdk::is_terminal(TaskState::TaskFinished));
/// assert!(!proffer_sdk::is_terminal(TaskState::TaskUnreachable));
/// ```
pub fn is_terminal(state: TaskState) -> bool {
    state.is_terminal()
}

/// Returns true if there is no point in waiting for the task: its state is [terminal](is_terminal) or `TASK_UNKNOWN`.
///
/// The masters report `TASK_UNKNOWN` for a task that never reached an agent, or whose agent was removed from the
/// cluster. If that agent returns with the task, the scheduler gets another update.
///
/// ```
/// use proffer_sdk::proto::v1::TaskState;
///
/// assert!(proffer_sdk::is_over(TaskState::TaskUnknown));
/// assert!(proffer_sdk::is_over(TaskState::TaskFinished));
/// assert!(!proffer_sdk::is_over(TaskState::TaskUnreachable));
/// ```
pub fn is_over(state: TaskState) -> bool {
    is_terminal(state) || state == TaskState::TaskUnknown
}

/// A non-terminal task.
#[derive(Debug, Clone, PartialEq)]
pub struct KnownTask {
    /// The task id.
    pub task_id: TaskId,
    /// The task's agent. Reconciliation is faster if this is known.
    pub agent_id: Option<AgentId>,
    /// The last state delivered to the scheduler.
    pub state: TaskState,
}

impl KnownTask {
    /// Describes a task launched by an earlier process of the framework.
    pub fn new(task_id: TaskId, agent_id: Option<AgentId>) -> Self {
        KnownTask {
            task_id,
            agent_id,
            state: TaskState::TaskStaging,
        }
    }
}

/// A framework's non-terminal tasks.
#[derive(Debug, Default)]
pub struct TaskTable {
    tasks: HashMap<String, Entry>,
    uuids: BoundedSet<Vec<u8>>,
    terminated: BoundedSet<String>,
    /// The ids of tasks that were launched as members of a gang, a group of tasks that starts all or nothing.
    gang_members: BoundedSet<String>,
}

#[derive(Debug)]
struct Entry {
    known: KnownTask,
    /// The task state and the health that this process last delivered to the scheduler.
    delivered: Option<(TaskState, Option<bool>)>,
    /// A pending KILL, resent until the task terminates.
    kill: Option<call::Kill>,
}

impl TaskTable {
    /// Looks up a task.
    pub fn get(&self, task_id: &TaskId) -> Option<&KnownTask> {
        self.tasks.get(&task_id.value).map(|entry| &entry.known)
    }

    /// Iterates over the tasks in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = &KnownTask> {
        self.tasks.values().map(|entry| &entry.known)
    }

    /// Returns the number of tasks.
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Returns true if there are no non-terminal tasks.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(crate) fn insert(&mut self, known: KnownTask) {
        let entry = Entry {
            delivered: None,
            kill: None,
            known,
        };
        self.tasks.entry(entry.known.task_id.value.clone()).or_insert(entry);
    }

    pub(crate) fn remove(&mut self, task_id: &TaskId) {
        self.tasks.remove(&task_id.value);
    }

    /// Makes the next reconciliation deliver the status of every task, even if it has not changed.
    pub(crate) fn forget_deliveries(&mut self) {
        self.tasks.values_mut().for_each(|entry| entry.delivered = None);
    }

    /// Records the tasks in an outgoing ACCEPT or KILL.
    pub(crate) fn observe_call(&mut self, call: &Call) {
        let gang = call.accept.iter().flat_map(|accept| &accept.gang);
        for member in gang.flat_map(|gang| &gang.members) {
            self.gang_members.insert(member.task_id.value.clone());
        }
        for (task_id, agent_id) in launched_tasks(call) {
            // A gang member may have no agent yet.
            let agent_id = Some(agent_id.clone()).filter(|id| !id.value.is_empty());
            self.insert(KnownTask::new(task_id.clone(), agent_id));
        }
        if let Some(kill) = &call.kill
            && let Some(entry) = self.tasks.get_mut(&kill.task_id.value)
        {
            entry.kill = Some(kill.clone());
        }
    }

    pub(crate) fn has_pending_kill(&self, task_id: &TaskId) -> bool {
        self.tasks.get(&task_id.value).is_some_and(|entry| entry.kill.is_some())
    }

    /// Returns the pending KILL calls.
    pub(crate) fn kills(&self) -> impl Iterator<Item = Call> {
        let kills = self.tasks.values().filter_map(|entry| entry.kill.clone());
        kills.map(|kill| build::kill(kill.task_id, kill.agent_id, kill.kill_policy))
    }

    /// Returns true if the update should be delivered to the scheduler.
    ///
    /// These are dropped: a retransmission after a lost acknowledgement, a reconciliation response that changes
    /// nothing, and anything after a final terminal state. The notice for an elastic task is new in any state.
    pub(crate) fn is_new(&self, status: &TaskStatus) -> bool {
        if status.uuid.as_ref().is_some_and(|uuid| self.uuids.contains(uuid)) {
            return false;
        }
        if self.terminated.contains(&status.task_id.value) {
            return false;
        }
        let reconciled = status.reason() == task_status::Reason::Reconciliation;
        let delivered = self.tasks.get(&status.task_id.value).and_then(|entry| entry.delivered);
        !(reconciled && delivered == Some((status.state(), status.healthy))) || leave_by(status).is_some()
    }

    /// Returns true if the update is `TASK_UNKNOWN` for a gang member that was never placed. Its gang was cancelled
    /// with an earlier subscription.
    pub(crate) fn is_cancelled_gang_member(&self, status: &TaskStatus) -> bool {
        let reconciled = status.reason() == task_status::Reason::Reconciliation;
        let known = self.get(&status.task_id);
        reconciled
            && status.state() == TaskState::TaskUnknown
            && known.is_some_and(|known| known.agent_id.is_none() && known.state == TaskState::TaskStaging)
            && self.gang_members.contains(&status.task_id.value)
    }

    /// Adds a task before its update is delivered, so that calls made by the handler, such as a kill, are tracked.
    pub(crate) fn track(&mut self, status: &TaskStatus) {
        if is_over(status.state()) || self.terminated.contains(&status.task_id.value) {
            return;
        }
        self.insert(KnownTask::new(status.task_id.clone(), None));
        if let Some(entry) = self.tasks.get_mut(&status.task_id.value)
            && status.agent_id.is_some()
        {
            entry.known.agent_id = status.agent_id.clone();
        }
    }

    /// Records an update that was delivered or dropped as a duplicate.
    pub(crate) fn delivered(&mut self, status: &TaskStatus) {
        let state = status.state();
        if let Some(uuid) = &status.uuid {
            self.uuids.insert(uuid.clone());
        }
        if is_over(state) {
            self.tasks.remove(&status.task_id.value);
            // A lost task can reappear when a partition heals, and an unknown one when its agent returns.
            if !matches!(state, TaskState::TaskLost | TaskState::TaskUnknown) {
                self.terminated.insert(status.task_id.value.clone());
            }
            return;
        }
        if self.terminated.contains(&status.task_id.value) {
            return;
        }
        self.track(status);
        if let Some(entry) = self.tasks.get_mut(&status.task_id.value) {
            entry.known.state = state;
            entry.delivered = Some((state, status.healthy));
        }
    }
}

/// Returns the tasks that a call launches.
pub(crate) fn launched_tasks(call: &Call) -> impl Iterator<Item = (&TaskId, &AgentId)> {
    let gangs = call.accept.iter().flat_map(|accept| &accept.gang);
    let members = gangs.flat_map(|gang| &gang.members);
    let operations = call.accept.iter().flat_map(|accept| &accept.operations);
    let tasks = operations.flat_map(|operation| {
        let single = operation.launch.iter().flat_map(|launch| &launch.task_infos);
        let groups = operation.launch_group.iter().flat_map(|group| &group.task_group.tasks);
        single.chain(groups)
    });
    tasks.chain(members).map(|task| (&task.task_id, &task.agent_id))
}

/// A set that evicts its oldest members.
#[derive(Debug, Default)]
struct BoundedSet<T> {
    members: HashSet<T>,
    order: VecDeque<T>,
}

impl<T: Clone + Eq + std::hash::Hash> BoundedSet<T> {
    fn contains(&self, member: &T) -> bool {
        self.members.contains(member)
    }

    fn insert(&mut self, member: T) {
        if self.members.insert(member.clone()) {
            self.order.push_back(member);
        }
        while self.order.len() > DEDUP_ENTRIES_MAX {
            if let Some(oldest) = self.order.pop_front() {
                self.members.remove(&oldest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(task: &str, state: TaskState, uuid: Option<u8>) -> TaskStatus {
        TaskStatus {
            task_id: TaskId { value: task.into() },
            state: state.into(),
            uuid: uuid.map(|byte| vec![byte; 16]),
            reason: uuid.is_none().then(|| task_status::Reason::Reconciliation.into()),
            ..Default::default()
        }
    }

    fn hear(table: &mut TaskTable, status: TaskStatus) -> bool {
        let news = table.is_new(&status);
        table.delivered(&status);
        news
    }

    #[test]
    fn a_repeated_update_is_no_news() {
        let mut table = TaskTable::default();
        assert!(hear(&mut table, status("a", TaskState::TaskRunning, Some(1))));
        assert!(!hear(&mut table, status("a", TaskState::TaskRunning, Some(1))));
        assert!(
            hear(&mut table, status("a", TaskState::TaskRunning, Some(2))),
            "perhaps its health changed"
        );
    }

    #[test]
    fn reconciliation_is_news_only_where_it_brings_a_change() {
        let mut table = TaskTable::default();
        table.insert(KnownTask::new(TaskId { value: "a".into() }, None));
        assert!(
            hear(&mut table, status("a", TaskState::TaskStaging, None)),
            "never told by this process"
        );
        assert!(!hear(&mut table, status("a", TaskState::TaskStaging, None)));
        assert!(hear(&mut table, status("a", TaskState::TaskRunning, None)));
    }

    #[test]
    fn nothing_follows_the_end_of_a_task_unless_it_was_lost() {
        let mut table = TaskTable::default();
        assert!(hear(&mut table, status("a", TaskState::TaskFinished, None)));
        assert!(!hear(&mut table, status("a", TaskState::TaskFinished, Some(1))));
        assert!(!hear(&mut table, status("a", TaskState::TaskRunning, Some(2))));
        assert!(table.is_empty());
        for (task, state, uuid) in [("b", TaskState::TaskLost, 3), ("c", TaskState::TaskUnknown, 5)] {
            table.insert(KnownTask::new(TaskId { value: task.into() }, None));
            assert!(hear(&mut table, status(task, state, None)));
            assert!(table.is_empty(), "{task} is not waited for");
            assert!(hear(&mut table, status(task, TaskState::TaskRunning, Some(uuid))));
            assert!(hear(&mut table, status(task, TaskState::TaskFinished, Some(uuid + 1))));
        }
    }
}

//! Where a model has its tasks from: an answer of the operator API, or a master's own memory.

use std::borrow::Cow;

use proffer_proto::v1::master::response::GetTasks;
use proffer_proto::v1::{Task, TaskState};

/// The tasks of a cluster at one moment.
pub trait TaskSource: Send + Sync + 'static {
    /// Those that have not ended, to be counted.
    fn active(&self) -> impl Iterator<Item = Active<'_>>;

    /// All of them, with those that have ended last.
    fn all(&self) -> impl Iterator<Item = Cow<'_, Task>>;
}

/// For whom a task counts.
#[derive(Debug, Clone, Copy)]
pub struct Active<'a> {
    /// Its agent.
    pub agent_id: &'a str,
    /// Its framework.
    pub framework_id: &'a str,
    /// The role whose resources it has.
    pub role: &'a str,
    /// Its state.
    pub state: TaskState,
}

impl TaskSource for GetTasks {
    fn active(&self) -> impl Iterator<Item = Active<'_>> {
        let tasks = self.tasks.iter().chain(&self.unreachable_tasks);
        tasks.filter(|task| !task.state().is_terminal()).map(|task| Active {
            agent_id: &task.agent_id.value,
            framework_id: &task.framework_id.value,
            role: role_of(task),
            state: task.state(),
        })
    }

    fn all(&self) -> impl Iterator<Item = Cow<'_, Task>> {
        let lists = [&self.tasks, &self.unreachable_tasks, &self.completed_tasks];
        lists.into_iter().flatten().map(Cow::Borrowed)
    }
}

pub(crate) fn role_of(task: &Task) -> &str {
    let mut allocations = task.resources.iter().flat_map(|resource| &resource.allocation_info);
    allocations.find_map(|info| info.role.as_deref()).unwrap_or_default()
}

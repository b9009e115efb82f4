//! The source of the tasks that the web UI shows: a response of the operator API, or the master's in-memory snapshot of
//! the cluster.

use std::borrow::Cow;

use proffer_proto::v1::master::response::GetTasks;
use proffer_proto::v1::{Task, TaskState};

/// A snapshot of a cluster's tasks.
pub trait TaskSource: Send + Sync + 'static {
    /// Returns the counts of non-terminal tasks.
    fn active(&self) -> impl Iterator<Item = ActiveTaskCount<'_>>;

    /// Returns all tasks, completed ones last.
    fn all(&self) -> impl Iterator<Item = Cow<'_, Task>>;
}

/// A count of non-terminal tasks. Each task is counted once for its agent and once for its framework.
#[derive(Debug, Clone, Copy)]
pub enum ActiveTaskCount<'a> {
    /// The tasks on an agent.
    OnAgent { agent_id: &'a str, tasks: u64 },
    /// The tasks of a framework in one role.
    OfFramework {
        framework_id: &'a str,
        role: &'a str,
        tasks: u64,
        /// How many of them are running.
        running: u64,
    },
}

impl TaskSource for GetTasks {
    fn active(&self) -> impl Iterator<Item = ActiveTaskCount<'_>> {
        let tasks = self.tasks.iter().chain(&self.unreachable_tasks);
        tasks.filter(|task| !task.state().is_terminal()).flat_map(|task| {
            let agent_id = &task.agent_id.value;
            let of_framework = ActiveTaskCount::OfFramework {
                framework_id: &task.framework_id.value,
                role: role_of(task),
                tasks: 1,
                running: u64::from(task.state() == TaskState::TaskRunning),
            };
            [ActiveTaskCount::OnAgent { agent_id, tasks: 1 }, of_framework]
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

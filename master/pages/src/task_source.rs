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

/// Some tasks that have not ended. Each is among those of its agent, and among those of its framework.
#[derive(Debug, Clone, Copy)]
pub enum Active<'a> {
    /// On an agent.
    OnAgent {
        /// Which.
        agent_id: &'a str,
        /// How many.
        tasks: u64,
    },
    /// Of a framework, with the resources of a role.
    OfFramework {
        /// Which.
        framework_id: &'a str,
        /// The role.
        role: &'a str,
        /// How many.
        tasks: u64,
        /// How many of them run.
        running: u64,
    },
}

impl TaskSource for GetTasks {
    fn active(&self) -> impl Iterator<Item = Active<'_>> {
        let tasks = self.tasks.iter().chain(&self.unreachable_tasks);
        tasks.filter(|task| !task.state().is_terminal()).flat_map(|task| {
            let agent_id = &task.agent_id.value;
            let of_framework = Active::OfFramework {
                framework_id: &task.framework_id.value,
                role: role_of(task),
                tasks: 1,
                running: u64::from(task.state() == TaskState::TaskRunning),
            };
            [Active::OnAgent { agent_id, tasks: 1 }, of_framework]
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

//! The leading master's view of the framework under test.

use std::collections::HashMap;

use proffer_proto::v1::master::response::{GetAgents, GetFrameworks, GetState, GetTasks};
use proffer_proto::v1::{AgentId, FrameworkId, Task, TaskId, TaskState, TimeInfo};

pub(super) struct View {
    tasks: GetTasks,
    agents: GetAgents,
    frameworks: GetFrameworks,
}

/// The identity of a scheduler's subscription to one leader.
#[derive(PartialEq)]
pub(super) struct Subscription {
    framework_id: Option<FrameworkId>,
    resubscribed_at: Option<TimeInfo>,
}

impl View {
    pub(super) fn new(state: GetState) -> Self {
        View {
            tasks: state.get_tasks.unwrap_or_default(),
            agents: state.get_agents.unwrap_or_default(),
            frameworks: state.get_frameworks.unwrap_or_default(),
        }
    }

    pub(super) fn subscriptions(&self) -> Vec<Subscription> {
        let connected = self
            .frameworks
            .frameworks
            .iter()
            .filter(|framework| framework.connected);
        connected
            .map(|framework| Subscription {
                framework_id: framework.framework_info.id.clone(),
                resubscribed_at: framework.reregistered_time,
            })
            .collect()
    }

    /// Returns the time of an agent's latest registration, or `None` if it is unreachable or unknown.
    pub(super) fn registered_at(&self, id: &AgentId) -> Option<TimeInfo> {
        let agent = self
            .agents
            .agents
            .iter()
            .find(|agent| agent.agent_info.id.as_ref() == Some(id))?;
        agent.reregistered_time.or(agent.registered_time)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Task> {
        self.tasks
            .tasks
            .iter()
            .filter(|task| task.state() == TaskState::TaskRunning)
    }

    /// Returns the tasks on reachable agents that are not terminal.
    pub(super) fn active(&self) -> impl Iterator<Item = &Task> {
        self.tasks.tasks.iter().filter(|task| !task.state().is_terminal())
    }

    /// Returns true if a task runs whose framework has no scheduler.
    pub(super) fn has_orphans(&self) -> bool {
        let subscribed: Vec<_> = self
            .subscriptions()
            .into_iter()
            .filter_map(|subscription| subscription.framework_id)
            .collect();
        self.active().any(|task| !subscribed.contains(&task.framework_id))
    }

    /// Returns the task that has run longest, which is the least likely to finish during a fault.
    pub(super) fn oldest_running(&self) -> Option<&Task> {
        let started_at = |task: &Task| task.statuses.first().and_then(|status| status.timestamp).unwrap_or(0.0);
        self.running()
            .min_by(|left, right| started_at(left).total_cmp(&started_at(right)))
    }

    /// Returns true if a task of an earlier view has finished by itself.
    pub(super) fn has_finished(&self, task: &Task) -> bool {
        self.all()
            .any(|other| other.task_id == task.task_id && other.state() == TaskState::TaskFinished)
    }

    /// Returns the tasks that were launched after an earlier view, including completed ones.
    pub(super) fn launched_since<'a>(&'a self, earlier: &'a View) -> impl Iterator<Item = &'a Task> {
        // A framework may reuse the id of a terminal task, so an id may have several records.
        let records_now = self.records_by_id();
        let records_earlier = earlier.records_by_id();
        self.all()
            .filter(move |task| records_now.get(&task.task_id) > records_earlier.get(&task.task_id))
    }

    fn records_by_id(&self) -> HashMap<&TaskId, usize> {
        let mut records = HashMap::new();
        for task in self.all() {
            *records.entry(&task.task_id).or_default() += 1;
        }
        records
    }

    fn all(&self) -> impl Iterator<Item = &Task> {
        let tasks = &self.tasks;
        tasks
            .tasks
            .iter()
            .chain(&tasks.unreachable_tasks)
            .chain(&tasks.completed_tasks)
    }
}

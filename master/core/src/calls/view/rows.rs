//! Typed accessors for the agents, frameworks and tasks of a *view*, a read-only snapshot of the cluster. They avoid
//! building protobuf messages. An object is *visible* if the caller has the permission to list it.

use proffer_proto::v1::master::response::{get_agents, get_frameworks};
use proffer_proto::v1::{self, TaskState};

use super::{Entry, List, View};
use crate::state::input::ConnectionId;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot, TaskSlot};
use crate::state::time::Timestamp;
use crate::state::{agent, framework, task};

impl View {
    /// All agents, including disconnected ones.
    pub fn agents(&self) -> impl Iterator<Item = Agent<'_>> {
        self.allocation.agents.iter().map(|(slot, _)| self.agent_at(slot))
    }

    /// The visible registered frameworks.
    pub fn frameworks(&self) -> impl Iterator<Item = Framework<'_>> {
        let all = self
            .allocation
            .frameworks
            .iter()
            .map(|(slot, _)| self.framework_at(slot));
        all.filter(|framework| self.filter().is_visible(framework.info()))
    }

    /// Looks up a visible registered framework.
    pub fn framework(&self, id: &v1::FrameworkId) -> Option<Framework<'_>> {
        let slot = self.allocation.framework_ids.get(id)?;
        Some(self.framework_at(*slot)).filter(|framework| self.filter().is_visible(framework.info()))
    }

    /// The removed frameworks that the registry still keeps, oldest first.
    pub fn removed_frameworks(&self) -> impl Iterator<Item = get_frameworks::Framework> {
        let removed = self.registry.completed();
        let visible = removed.filter(|removed| self.filter().is_visible(&removed.info));
        visible.map(|removed| self.removed_message(removed))
    }

    /// The visible tasks, including terminal ones that are not yet acknowledged.
    pub fn tasks(&self) -> impl Iterator<Item = Task<'_>> {
        self.allocation.tasks.iter().filter_map(|(slot, _)| self.task_at(slot))
    }

    /// The roles that have a framework, a quota or a weight, as in GET_ROLES.
    pub fn roles(&self) -> Vec<v1::Role> {
        let held = |framework_role| &self.task_totals().for_framework_role(framework_role).held;
        let mut roles = crate::calls::roles::list(&self.allocation, self.registry.roles(), held);
        roles.retain_mut(|role| self.filter().filter_role(role));
        roles
    }

    pub(super) fn agent_at(&self, slot: AgentSlot) -> Agent<'_> {
        Agent {
            view: self,
            slot,
            agent: &self.allocation.agents[slot],
        }
    }

    fn framework_at(&self, slot: FrameworkSlot) -> Framework<'_> {
        Framework {
            view: self,
            slot,
            framework: &self.allocation.frameworks[slot],
        }
    }

    fn is_framework_role_visible(&self, slot: FrameworkRoleSlot) -> bool {
        self.visibility.lists_all() || {
            let framework_role = &self.allocation.framework_roles[slot];
            self.filter().is_role_visible(
                &self.allocation.frameworks[framework_role.framework].id,
                &framework_role.role,
            )
        }
    }

    /// `None` if the task is hidden.
    fn task_at(&self, slot: TaskSlot) -> Option<Task<'_>> {
        let task = &self.allocation.tasks[slot];
        self.is_framework_role_visible(task.framework_role)
            .then_some(Task { view: self, slot, task })
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Agent<'a> {
    view: &'a View,
    slot: AgentSlot,
    agent: &'a agent::Agent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentState {
    /// Not reregistered since the election.
    Recovered,
    Connected,
    /// Disconnected, and not yet timed out.
    Disconnected,
    /// Marked unreachable.
    Unreachable {
        /// The time of the mark.
        since: Timestamp,
    },
}

impl<'a> Agent<'a> {
    pub fn id(self) -> &'a v1::AgentId {
        &self.agent.id
    }

    /// The `AgentInfo`: host name, port, attributes and so on.
    pub fn info(self) -> &'a v1::AgentInfo {
        &self.agent.info
    }

    /// The id of the agent's certificate, if it has one.
    pub fn credential(self) -> Option<&'a str> {
        self.view.registry.credential(&self.agent.id)
    }

    pub fn state(self) -> AgentState {
        match self.agent.phase {
            agent::Phase::Recovered => AgentState::Recovered,
            agent::Phase::Attached(_) => AgentState::Connected,
            agent::Phase::Disconnected => AgentState::Disconnected,
            agent::Phase::Unreachable { since } => AgentState::Unreachable { since },
        }
    }

    /// The link of a connected agent.
    pub fn connection(self) -> Option<ConnectionId> {
        self.agent.connection()
    }

    pub fn is_deactivated(self) -> bool {
        !self.agent.is_offered()
    }

    /// The visible tasks.
    pub fn tasks(self) -> impl Iterator<Item = Task<'a>> {
        self.agent.tasks.iter().filter_map(move |slot| self.view.task_at(*slot))
    }

    /// The number of visible non-terminal tasks.
    pub fn active_tasks(self) -> u64 {
        match self.view.visibility.lists_all() {
            true => self.view.task_totals().for_agent(self.slot).active,
            false => self.tasks().filter(|task| !task.state().is_terminal()).count() as u64,
        }
    }

    /// The message for GET_AGENTS.
    pub fn message(self) -> get_agents::Agent {
        self.view.agent_message(self.slot)
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Framework<'a> {
    view: &'a View,
    slot: FrameworkSlot,
    framework: &'a framework::Framework,
}

impl<'a> Framework<'a> {
    pub fn id(self) -> &'a v1::FrameworkId {
        &self.framework.id
    }

    /// The unfiltered `FrameworkInfo`, including hidden roles. Show callers [`Framework::message`] instead.
    pub fn info(self) -> &'a v1::FrameworkInfo {
        &self.framework.info
    }

    /// The framework's visible roles, including those that it has left.
    pub fn framework_roles(self) -> impl Iterator<Item = FrameworkRole<'a>> {
        let framework_roles = self.framework.framework_roles.values();
        framework_roles
            .filter(move |slot| self.view.is_framework_role_visible(**slot))
            .map(move |slot| FrameworkRole {
                view: self.view,
                slot: *slot,
                framework_role: &self.view.allocation.framework_roles[*slot],
            })
    }

    /// The tasks that have not completed.
    pub fn tasks(self) -> impl Iterator<Item = Task<'a>> {
        self.framework
            .tasks
            .iter()
            .filter_map(move |slot| self.view.task_at(slot))
    }

    /// The retained completed tasks, oldest first.
    pub fn ended_tasks(self) -> impl Iterator<Item = v1::Task> + use<'a> {
        let entries = self.entries(List::CompletedTasks).into_iter();
        entries.filter_map(move |entry| self.view.task(entry))
    }

    /// This framework's entries of a task list.
    pub fn entries(self, list: List) -> Vec<Entry> {
        self.view.tasks_of(self.slot, list)
    }

    /// The message for GET_FRAMEWORKS.
    pub fn message(self) -> get_frameworks::Framework {
        self.view.framework_message(self.slot)
    }
}

#[derive(Debug, Clone, Copy)]
pub struct FrameworkRole<'a> {
    view: &'a View,
    slot: FrameworkRoleSlot,
    framework_role: &'a framework::FrameworkRole,
}

impl<'a> FrameworkRole<'a> {
    pub fn role(self) -> &'a str {
        &self.framework_role.role
    }

    pub fn active_tasks(self) -> u64 {
        self.view.task_totals().for_framework_role(self.slot).active
    }

    pub fn running_tasks(self) -> u64 {
        self.view.task_totals().for_framework_role(self.slot).running
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Task<'a> {
    view: &'a View,
    slot: TaskSlot,
    task: &'a task::Task,
}

impl<'a> Task<'a> {
    pub fn state(self) -> TaskState {
        self.task.state()
    }

    pub fn agent(self) -> Agent<'a> {
        self.view.agent_at(self.task.agent)
    }

    pub fn framework(self) -> Framework<'a> {
        self.view.framework_at(self.task.framework)
    }

    /// The message for GET_TASKS.
    pub fn message(self) -> v1::Task {
        self.view.task(Entry::for_task(self.slot)).unwrap_or_default()
    }
}

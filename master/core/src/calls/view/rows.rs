//! Agents, frameworks, tasks and offers of a view, one by one, without a message for each.

use proffer_proto::resources::Resources;
use proffer_proto::v1::master::response::{get_agents, get_frameworks};
use proffer_proto::v1::{self, TaskState};

use super::{Entry, List, View};
use crate::allocation::offers;
use crate::cluster::drain;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot, TaskSlot};
use crate::state::time::Timestamp;
use crate::state::{agent, framework, task};

impl View {
    /// The agents, also those that are away.
    pub fn agents(&self) -> impl Iterator<Item = Agent<'_>> {
        self.allocation.agents.iter().map(|(slot, _)| self.agent_at(slot))
    }

    /// The frameworks that are not removed.
    pub fn frameworks(&self) -> impl Iterator<Item = Framework<'_>> {
        let all = self
            .allocation
            .frameworks
            .iter()
            .map(|(slot, _)| self.framework_at(slot));
        all.filter(|framework| self.filter().shows(framework.info()))
    }

    /// A framework that is not removed.
    pub fn framework(&self, id: &v1::FrameworkId) -> Option<Framework<'_>> {
        let slot = self.allocation.framework_ids.get(id)?;
        Some(self.framework_at(*slot)).filter(|framework| self.filter().shows(framework.info()))
    }

    /// The frameworks that are removed and remembered, oldest first.
    pub fn removed_frameworks(&self) -> impl Iterator<Item = get_frameworks::Framework> {
        let removed = self.registry.completed();
        let visible = removed.filter(|removed| self.filter().shows(&removed.info));
        visible.map(|removed| self.removed_message(removed))
    }

    /// The tasks that are not forgotten: those that have ended only until that is acknowledged.
    pub fn tasks(&self) -> impl Iterator<Item = Task<'_>> {
        self.allocation.tasks.iter().filter_map(|(slot, _)| self.task_at(slot))
    }

    /// The offers that are not answered, oldest first.
    pub fn offers(&self) -> impl Iterator<Item = Offer<'_>> {
        let offers = self.allocation.offers.iter();
        offers.filter_map(|(number, _)| self.offer_at(*number))
    }

    /// The roles that a framework has or of which an operator set something, as GET_ROLES tells of them.
    pub fn roles(&self) -> Vec<v1::Role> {
        let held = |framework_role| &self.tally().of_framework_role(framework_role).held;
        let mut roles = crate::calls::roles::list(&self.allocation, self.registry.roles(), held);
        roles.retain_mut(|role| self.filter().role(role));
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

    fn shows_framework_role(&self, slot: FrameworkRoleSlot) -> bool {
        self.visibility.lists_all() || {
            let framework_role = &self.allocation.framework_roles[slot];
            self.filter().shows_role(
                &self.allocation.frameworks[framework_role.framework].id,
                &framework_role.role,
            )
        }
    }

    /// `None` if the task is hidden.
    fn task_at(&self, slot: TaskSlot) -> Option<Task<'_>> {
        let task = &self.allocation.tasks[slot];
        self.shows_framework_role(task.framework_role)
            .then_some(Task { view: self, slot, task })
    }

    /// `None` if the offer is hidden.
    fn offer_at(&self, number: OfferNumber) -> Option<Offer<'_>> {
        let offer = &self.allocation.offers[&number];
        self.shows_framework_role(offer.framework_role).then_some(Offer {
            view: self,
            number,
            offer,
        })
    }
}

/// An agent.
#[derive(Debug, Clone, Copy)]
pub struct Agent<'a> {
    view: &'a View,
    slot: AgentSlot,
    agent: &'a agent::Agent,
}

/// Where an agent stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentState {
    /// It has not come back since the election.
    Recovered,
    /// It is connected.
    Connected,
    /// Its connection broke a moment ago.
    Disconnected,
    /// It was given up for now.
    Unreachable {
        /// Since when.
        since: Timestamp,
    },
}

impl<'a> Agent<'a> {
    /// Its id.
    pub fn id(self) -> &'a v1::AgentId {
        &self.agent.id
    }

    /// What it says of itself: host name, port, attributes and the like.
    pub fn info(self) -> &'a v1::AgentInfo {
        &self.agent.info
    }

    /// The id of its certificate, if it has one.
    pub fn credential(self) -> Option<&'a str> {
        self.view.registry.credential(&self.agent.id)
    }

    /// Where it stands.
    pub fn state(self) -> AgentState {
        match self.agent.phase {
            agent::Phase::Recovered => AgentState::Recovered,
            agent::Phase::Attached(_) => AgentState::Connected,
            agent::Phase::Disconnected => AgentState::Disconnected,
            agent::Phase::Unreachable { since } => AgentState::Unreachable { since },
        }
    }

    /// Whether its operators let nothing of it be offered.
    pub fn is_deactivated(self) -> bool {
        !self.agent.is_offered()
    }

    /// How far it is drained, and since when it is being drained.
    pub fn drain(self) -> Option<(v1::DrainInfo, Timestamp)> {
        drain::info(&self.agent.standing)
    }

    /// Where its connection comes from, `ip:port`; empty before it has one.
    pub fn address(self) -> &'a str {
        &self.agent.address
    }

    /// Its version.
    pub fn version(self) -> &'a str {
        &self.agent.version
    }

    /// When it was admitted, as far as this master knows.
    pub fn registered(self) -> Timestamp {
        self.agent.registered
    }

    /// When it last came back.
    pub fn reregistered(self) -> Option<Timestamp> {
        self.agent.reregistered
    }

    /// All that it has.
    pub fn total(self) -> &'a Resources {
        &self.agent.total
    }

    /// What is offered or in use.
    pub fn used(self) -> &'a Resources {
        &self.view.allocation.agent_usage[self.slot].used
    }

    /// What is in offers that are not answered.
    pub fn offered(self) -> Resources {
        self.offers().map(Offer::resources).sum()
    }

    /// Its offers that are not answered.
    pub fn offers(self) -> impl Iterator<Item = Offer<'a>> {
        let numbers = self.view.allocation.agent_usage[self.slot].offers.iter();
        numbers.filter_map(move |number| self.view.offer_at(*number))
    }

    /// Its tasks.
    pub fn tasks(self) -> impl Iterator<Item = Task<'a>> {
        self.agent.tasks.iter().filter_map(move |slot| self.view.task_at(*slot))
    }

    /// How many of them have not ended.
    pub fn active_tasks(self) -> u64 {
        match self.view.visibility.lists_all() {
            true => self.view.tally().of_agent(self.slot).active,
            false => self.tasks().filter(|task| !task.state().is_terminal()).count() as u64,
        }
    }

    /// As GET_AGENTS tells of it.
    pub fn message(self) -> get_agents::Agent {
        self.view.agent_message(self.slot)
    }
}

/// A framework.
#[derive(Debug, Clone, Copy)]
pub struct Framework<'a> {
    view: &'a View,
    slot: FrameworkSlot,
    framework: &'a framework::Framework,
}

impl<'a> Framework<'a> {
    /// Its id.
    pub fn id(self) -> &'a v1::FrameworkId {
        &self.framework.id
    }

    /// Its description, with hidden roles too. [`Framework::message`] is for callers.
    pub fn info(self) -> &'a v1::FrameworkInfo {
        &self.framework.info
    }

    /// Whether it has a scheduler.
    pub fn is_connected(self) -> bool {
        self.framework.stream().is_some()
    }

    /// Whether its scheduler has not come back since the election.
    pub fn is_recovered(self) -> bool {
        self.framework.phase == framework::Phase::Away { recovered: true }
    }

    /// Whether it is being removed.
    pub fn is_ending(self) -> bool {
        self.framework.removing
    }

    /// Whether it is offered less than its share: it held offers that others waited for, or reads its events too slowly.
    pub fn is_held_back(self) -> bool {
        let trust = &self.view.allocation.framework_allocations[self.slot].trust;
        self.framework.is_behind || trust.last_until().is_some()
    }

    /// When it first subscribed.
    pub fn registered(self) -> Timestamp {
        self.framework.registered
    }

    /// When its scheduler last came back.
    pub fn reregistered(self) -> Option<Timestamp> {
        self.framework.reregistered
    }

    /// When its scheduler left, where it is away and this master saw it leave.
    pub fn left(self) -> Option<Timestamp> {
        let left = self.framework.left;
        (!self.is_connected() && left != Timestamp::default()).then_some(left)
    }

    /// Its roles, also those that it left and still has something of.
    pub fn framework_roles(self) -> impl Iterator<Item = FrameworkRole<'a>> {
        let framework_roles = self.framework.framework_roles.values();
        framework_roles
            .filter(move |slot| self.view.shows_framework_role(**slot))
            .map(move |slot| FrameworkRole {
                view: self.view,
                slot: *slot,
                framework_role: &self.view.allocation.framework_roles[*slot],
            })
    }

    /// Its offers that are not answered.
    pub fn offers(self) -> impl Iterator<Item = Offer<'a>> {
        let numbers = self.view.allocation.framework_allocations[self.slot].offers.iter();
        numbers.filter_map(move |number| self.view.offer_at(*number))
    }

    /// Its tasks that are not forgotten.
    pub fn tasks(self) -> impl Iterator<Item = Task<'a>> {
        self.framework
            .tasks
            .iter()
            .filter_map(move |slot| self.view.task_at(slot))
    }

    /// Its tasks that have ended and are remembered, oldest first.
    pub fn ended_tasks(self) -> impl Iterator<Item = v1::Task> + use<'a> {
        let entries = self.entries(List::CompletedTasks).into_iter();
        entries.filter_map(move |entry| self.view.task(entry))
    }

    /// Of one of the lists of tasks, what is this framework's.
    pub fn entries(self, list: List) -> Vec<Entry> {
        self.view.tasks_of(self.slot, list)
    }

    /// As GET_FRAMEWORKS tells of it.
    pub fn message(self) -> get_frameworks::Framework {
        self.view.framework_message(self.slot)
    }
}

/// One role of one framework.
#[derive(Debug, Clone, Copy)]
pub struct FrameworkRole<'a> {
    view: &'a View,
    slot: FrameworkRoleSlot,
    framework_role: &'a framework::FrameworkRole,
}

impl<'a> FrameworkRole<'a> {
    /// The role.
    pub fn role(self) -> &'a str {
        &self.framework_role.role
    }

    /// Whether the framework has the role now.
    pub fn is_subscribed(self) -> bool {
        self.framework_role.subscribed
    }

    /// Whether the framework wants no offers for it.
    pub fn is_suppressed(self) -> bool {
        self.framework_role.suppressed
    }

    /// How many of its tasks have not ended.
    pub fn active_tasks(self) -> u64 {
        self.view.tally().of_framework_role(self.slot).active
    }

    /// How many of them run.
    pub fn running_tasks(self) -> u64 {
        self.view.tally().of_framework_role(self.slot).running
    }
}

/// A task.
#[derive(Debug, Clone, Copy)]
pub struct Task<'a> {
    view: &'a View,
    slot: TaskSlot,
    task: &'a task::Task,
}

impl<'a> Task<'a> {
    /// Its id, which is its framework's alone.
    pub fn id(self) -> v1::TaskId {
        self.task.record.id()
    }

    /// Its state.
    pub fn state(self) -> TaskState {
        self.task.state()
    }

    /// Its agent.
    pub fn agent(self) -> Agent<'a> {
        self.view.agent_at(self.task.agent)
    }

    /// Its framework.
    pub fn framework(self) -> Framework<'a> {
        self.view.framework_at(self.task.framework)
    }

    /// The role whose resources it has.
    pub fn role(self) -> &'a str {
        &self.view.allocation.framework_roles[self.task.framework_role].role
    }

    /// What it was launched with.
    pub fn resources(self) -> &'a Resources {
        &self.task.resources
    }

    /// Whether that is in use.
    pub fn is_held(self) -> bool {
        self.task.held
    }

    /// As GET_TASKS tells of it.
    pub fn message(self) -> v1::Task {
        self.view.task(Entry::of_task(self.slot)).unwrap_or_default()
    }
}

/// An offer that is not answered.
#[derive(Debug, Clone, Copy)]
pub struct Offer<'a> {
    view: &'a View,
    number: OfferNumber,
    offer: &'a offers::Offer,
}

impl<'a> Offer<'a> {
    /// Its id.
    pub fn id(self) -> v1::OfferId {
        offers::id(&self.view.allocation, self.number)
    }

    /// To whom it is made.
    pub fn framework(self) -> Framework<'a> {
        self.view.framework_at(self.offer.framework)
    }

    /// For which of its roles.
    pub fn role(self) -> &'a str {
        &self.view.allocation.framework_roles[self.offer.framework_role].role
    }

    /// Whose resources are offered.
    pub fn agent(self) -> Agent<'a> {
        self.view.agent_at(self.offer.agent)
    }

    /// What is offered.
    pub fn resources(self) -> &'a Resources {
        &self.offer.resources
    }

    /// When it was made.
    pub fn made(self) -> Timestamp {
        self.offer.made
    }

    /// When it is taken back at the latest.
    pub fn deadline(self) -> Option<Timestamp> {
        self.offer.deadline
    }
}

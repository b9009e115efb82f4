//! The entries of answers' long lists, each to be written when its turn comes: a large cluster's answer is never in memory as a
//! message.

use std::ops::Range;

use proffer_proto::redact;
use proffer_proto::v1::master::response::get_executors;
use proffer_proto::v1::{self, FrameworkId, TaskState};
use prost::Message as _;

use super::{Agent, Detail, View, encoded_task, messages};
use crate::state::agent::Phase;
use crate::state::slots::{AgentSlot, FrameworkSlot, Slot as _, TaskSlot};
use crate::state::task_record::TaskRecord;

/// Most entries are encoded in fewer bytes.
const ENTRY_BYTES: usize = 512;

/// A list that may be long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum List {
    /// `get_tasks.tasks`
    Tasks,
    /// `get_tasks.completed_tasks`
    CompletedTasks,
    /// `get_tasks.unreachable_tasks`
    UnreachableTasks,
    /// `get_executors.executors`
    Executors,
    /// `get_frameworks.frameworks`
    Frameworks,
    /// `get_frameworks.completed_frameworks`
    CompletedFrameworks,
    /// `get_agents.agents`
    Agents,
    /// `get_agents.recovered_agents`
    RecoveredAgents,
    /// `get_agents.unreachable_agents`
    UnreachableAgents,
}

/// An entry of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Entry(Place);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Place {
    Task(TaskSlot),
    Ended(FrameworkSlot, u64),
    Executor(AgentSlot, u32),
    Framework(FrameworkSlot),
    Removed(u32),
    Agent(AgentSlot),
    Recovered(AgentSlot),
}

impl Entry {
    pub(super) fn of_task(slot: TaskSlot) -> Self {
        Self(Place::Task(slot))
    }

    /// Whether a run of neighbours begins here. That depends on the entry alone, so one that comes or goes changes only its own run.
    /// Agents change more often than tasks, and have shorter runs.
    pub fn begins_run(self) -> bool {
        let (number, length) = match self.0 {
            Place::Task(slot) => (slot.index() as u64, 64),
            Place::Ended(_, place) => (place, 64),
            Place::Executor(slot, _) | Place::Agent(slot) | Place::Recovered(slot) => (slot.index() as u64, 16),
            Place::Framework(_) | Place::Removed(_) => return true,
        };
        // Scattered, as the tasks of one framework may have every tenth slot.
        (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32).is_multiple_of(length)
    }
}

impl View {
    /// The visible entries of a list, in its order.
    pub fn entries(&self, list: List) -> Vec<Entry> {
        let allocation = &self.allocation;
        let agents = |is_wanted: fn(&Phase) -> bool| -> Vec<Entry> {
            let wanted = allocation.agents.iter().filter(|(_, agent)| is_wanted(&agent.phase));
            wanted.map(|(slot, _)| Entry(Place::Agent(slot))).collect()
        };
        match list {
            List::Tasks | List::UnreachableTasks | List::CompletedTasks => {
                let frameworks = allocation.frameworks.iter();
                frameworks.flat_map(|(slot, _)| self.tasks_of(slot, list)).collect()
            }
            List::Executors => {
                let agents = allocation.agents.iter();
                let executors = agents.flat_map(|(slot, agent)| {
                    let count = agent.executors.len() as u32;
                    (0..count).map(move |index| Entry(Place::Executor(slot, index)))
                });
                executors.filter(|entry| self.shows(*entry)).collect()
            }
            List::Frameworks => {
                let frameworks = allocation.frameworks.iter();
                let visible = frameworks.filter(|(_, framework)| self.filter().shows(&framework.info));
                visible.map(|(slot, _)| Entry(Place::Framework(slot))).collect()
            }
            List::CompletedFrameworks => {
                let removed = self.registry.completed().zip(0..);
                let visible = removed.filter(|(removed, _)| self.filter().shows(&removed.info));
                visible.map(|(_, index)| Entry(Place::Removed(index))).collect()
            }
            List::Agents => agents(|phase| matches!(phase, Phase::Attached(_) | Phase::Disconnected)),
            List::UnreachableAgents => agents(|phase| matches!(phase, Phase::Unreachable { .. })),
            List::RecoveredAgents => {
                let recovered = allocation
                    .agents
                    .iter()
                    .filter(|(_, agent)| agent.phase == Phase::Recovered);
                recovered.map(|(slot, _)| Entry(Place::Recovered(slot))).collect()
            }
        }
    }

    /// Of the lists of tasks, the part that is a framework's.
    pub(super) fn tasks_of(&self, slot: FrameworkSlot, list: List) -> Vec<Entry> {
        let framework = &self.allocation.frameworks[slot];
        if list == List::CompletedTasks {
            let places = framework.completed.positions();
            let entries = places.map(|place| Entry(Place::Ended(slot, place)));
            return entries.filter(|entry| self.shows(*entry)).collect();
        }
        let unreachable = self.unreachable.get_or_init(|| {
            let tasks = self.allocation.tasks.iter();
            let unreachable = tasks.filter(|(_, task)| task.state() == TaskState::TaskUnreachable);
            unreachable.map(|(slot, _)| slot).collect()
        });
        let is_wanted = |task: &TaskSlot| unreachable.contains(task) == (list == List::UnreachableTasks);
        let wanted = framework.tasks.iter().filter(is_wanted);
        let entries = wanted.map(|task| Entry(Place::Task(task)));
        entries.filter(|entry| self.shows(*entry)).collect()
    }

    fn shows(&self, entry: Entry) -> bool {
        self.visibility.lists_all() || self.detail(entry) != Detail::Hidden
    }

    /// How much of a task or an executor is visible. Other entries are filtered as messages.
    fn detail(&self, entry: Entry) -> Detail {
        if self.visibility.is_everything() {
            return Detail::Full;
        }
        let (allocation, filter) = (&self.allocation, self.filter());
        match entry.0 {
            Place::Task(slot) => {
                let task = &allocation.tasks[slot];
                filter.detail(
                    &allocation.frameworks[task.framework].id,
                    &allocation.framework_roles[task.framework_role].role,
                )
            }
            Place::Ended(slot, _) => {
                let role = self
                    .record(entry)
                    .and_then(|record| encoded_task::role(record.stored()));
                // Only a grant for all roles covers the empty name.
                filter.detail(&allocation.frameworks[slot].id, &role.unwrap_or_default())
            }
            Place::Executor(slot, index) => match allocation.agents[slot].executors.iter().nth(index as usize) {
                Some(((framework, _), executor)) => filter.detail(framework, &executor.role),
                None => Detail::Hidden,
            },
            Place::Framework(_) | Place::Removed(_) | Place::Agent(_) | Place::Recovered(_) => Detail::Full,
        }
    }

    fn record(&self, entry: Entry) -> Option<&TaskRecord> {
        match entry.0 {
            Place::Task(slot) => Some(&self.allocation.tasks[slot].record),
            Place::Ended(framework, place) => self.allocation.frameworks[framework].completed.at(place),
            _ => None,
        }
    }

    /// Returns whether a task's record is its message, so that it can be copied without decoding.
    fn is_verbatim(&self, entry: Entry, record: &TaskRecord) -> bool {
        self.visibility.is_everything()
            || !encoded_task::has_contents(record.stored())
            || self.detail(entry) == Detail::Full
    }

    /// The message of an entry of a list of tasks.
    pub(super) fn task(&self, entry: Entry) -> Option<v1::Task> {
        let mut task = self.record(entry)?.task();
        if self.detail(entry) != Detail::Full {
            redact::task(&mut task);
        }
        Some(task)
    }

    pub(super) fn executor(&self, entry: Entry) -> Option<get_executors::Executor> {
        let Place::Executor(slot, index) = entry.0 else {
            return None;
        };
        let agent = &self.allocation.agents[slot];
        let mut executor = messages::executor_of(agent, agent.executors.values().nth(index as usize)?);
        if self.detail(entry) != Detail::Full {
            redact::executor(&mut executor.executor_info);
        }
        Some(executor)
    }

    pub(super) fn recovered_agent(&self, entry: Entry) -> Option<v1::AgentInfo> {
        let mut info = self.agent(entry)?.info().clone();
        self.filter().anonymize(&mut info.resources);
        Some(info)
    }

    /// The executors of a framework, which may be removed.
    pub fn executors_of(&self, framework: &FrameworkId) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (slot, agent) in self.allocation.agents.iter() {
            let own = agent
                .executors
                .keys()
                .enumerate()
                .filter(|(_, (of, _))| of == framework);
            entries.extend(own.map(|(index, _)| Entry(Place::Executor(slot, index as u32))));
        }
        entries.retain(|entry| self.shows(*entry));
        entries
    }

    /// The agent of an entry of one of the lists of agents.
    pub fn agent(&self, entry: Entry) -> Option<Agent<'_>> {
        match entry.0 {
            Place::Agent(slot) | Place::Recovered(slot) => Some(self.agent_at(slot)),
            _ => None,
        }
    }

    /// Whether an entry is in two views of equal visibility, with the same message. It may deny that where it is so.
    pub fn is_as_in(&self, other: &View, entry: Entry) -> bool {
        self.is_unchanged(other, entry) && self.detail(entry) == other.detail(entry)
    }

    fn is_unchanged(&self, other: &View, entry: Entry) -> bool {
        let (own, other) = (&self.allocation, &other.allocation);
        let is_same_task = |slot: TaskSlot| is_shared(own.tasks.get(slot), other.tasks.get(slot));
        let is_same_agent = |slot: AgentSlot| is_shared(own.agents.get(slot), other.agents.get(slot));
        match entry.0 {
            Place::Task(slot) => is_same_task(slot),
            Place::Ended(framework, place) => {
                let [own, other] =
                    [own, other].map(|allocation| allocation.frameworks.get(framework)?.completed.at(place));
                is_shared(own, other)
            }
            Place::Executor(slot, _) | Place::Recovered(slot) => is_same_agent(slot),
            Place::Agent(slot) => {
                let is_same_offer = |number| own.offers[number].resources == other.offers[number].resources;
                is_same_agent(slot)
                    && std::ptr::eq(&own.agent_usage[slot], &other.agent_usage[slot])
                    && own.agent_usage[slot].parked.is_empty()
                    && own.agent_usage[slot].offers.iter().all(is_same_offer)
                    && own.agents[slot].tasks.iter().copied().all(is_same_task)
            }
            Place::Framework(_) | Place::Removed(_) => false,
        }
    }

    /// Appends the message of an entry of this view, as prost encodes it.
    pub fn write(&self, entry: Entry, out: &mut Vec<u8>) {
        let written = match entry.0 {
            Place::Task(_) | Place::Ended(..) => match self.record(entry) {
                Some(record) if self.is_verbatim(entry, record) => return record.write(out),
                _ => self.task(entry).map_or(Ok(()), |task| task.encode(out)),
            },
            Place::Executor(..) => self.executor(entry).map_or(Ok(()), |executor| executor.encode(out)),
            Place::Framework(slot) => self.framework_message(slot).encode(out),
            Place::Removed(index) => {
                let removed = self.registry.completed().nth(index as usize);
                removed.map_or(Ok(()), |removed| self.removed_message(removed).encode(out))
            }
            Place::Agent(slot) => self.agent_message(slot).encode(out),
            Place::Recovered(_) => self.recovered_agent(entry).map_or(Ok(()), |info| info.encode(out)),
        };
        written.expect("a vector has room for all");
    }

    /// The messages of entries one after the other, and where each of them is.
    pub fn write_all(&self, entries: &[Entry]) -> (Vec<u8>, Vec<Range<usize>>) {
        let mut encoded = Vec::with_capacity(entries.len() * ENTRY_BYTES);
        let write = |entry: &Entry| {
            let begin = encoded.len();
            self.write(*entry, &mut encoded);
            begin..encoded.len()
        };
        let places = entries.iter().map(write).collect();
        (encoded, places)
    }

    /// The length of a task's message, which is known before it is written; none for other entries.
    pub fn length(&self, entry: Entry) -> Option<usize> {
        match self.record(entry)? {
            record if self.is_verbatim(entry, record) => Some(record.length()),
            _ => self.task(entry).map(|task| task.encoded_len()),
        }
    }
}

/// What a view holds is copied before it changes, so what two views share is the same in both.
fn is_shared<T>(one: Option<&T>, other: Option<&T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| std::ptr::eq(one, other))
}

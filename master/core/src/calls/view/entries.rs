//! Handles to the entries of long lists, for streaming a response one entry at a time. The response of a large cluster
//! is never in memory as a whole.

use std::ops::Range;

use proffer_proto::redact;
use proffer_proto::v1::master::response::get_executors;
use proffer_proto::v1::{self, FrameworkId, TaskState};
use prost::Message as _;

use super::{Agent, Detail, View, encoded_task, messages};
use crate::state::agent::Phase;
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::task::Task;
use crate::state::task_record::TaskRecord;

/// A generous estimate of the encoded size of a typical entry.
const ENTRY_BYTES: usize = 512;

/// A list in the responses of the operator API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum List {
    /// The list `get_tasks.tasks`: the tasks that are neither completed nor unreachable.
    Tasks,
    CompletedTasks,
    UnreachableTasks,
    Executors,
    Frameworks,
    CompletedFrameworks,
    Agents,
    RecoveredAgents,
    UnreachableAgents,
}

/// A handle to one entry of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Entry(EntryKind);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum EntryKind {
    Task(TaskSlot),
    CompletedTask(FrameworkSlot, u64),
    Executor(AgentSlot, u32),
    Framework(FrameworkSlot),
    CompletedFramework(u32),
    Agent(AgentSlot),
    RecoveredAgent(AgentSlot),
}

impl Entry {
    pub(super) fn for_task(slot: TaskSlot) -> Self {
        Self(EntryKind::Task(slot))
    }
}

impl View {
    pub fn entries(&self, list: List) -> Vec<Entry> {
        let allocation = &self.allocation;
        let agents = |kind: fn(AgentSlot) -> EntryKind, is_selected: fn(&Phase) -> bool| -> Vec<Entry> {
            let slots = allocation.agents.keys_where(|agent| is_selected(&agent.phase));
            slots.into_iter().map(kind).map(Entry).collect()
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
                    (0..count).map(move |index| Entry(EntryKind::Executor(slot, index)))
                });
                executors.filter(|entry| self.is_visible(*entry)).collect()
            }
            List::Frameworks => {
                let frameworks = allocation.frameworks.iter();
                let visible = frameworks.filter(|(_, framework)| self.filter().is_visible(&framework.info));
                visible.map(|(slot, _)| Entry(EntryKind::Framework(slot))).collect()
            }
            List::CompletedFrameworks => {
                let removed = self.registry.completed().zip(0..);
                let visible = removed.filter(|(removed, _)| self.filter().is_visible(&removed.info));
                visible
                    .map(|(_, index)| Entry(EntryKind::CompletedFramework(index)))
                    .collect()
            }
            List::Agents => agents(EntryKind::Agent, |phase| {
                matches!(phase, Phase::Attached(_) | Phase::Disconnected)
            }),
            List::UnreachableAgents => agents(EntryKind::Agent, |phase| matches!(phase, Phase::Unreachable { .. })),
            List::RecoveredAgents => agents(EntryKind::RecoveredAgent, |phase| *phase == Phase::Recovered),
        }
    }

    /// Returns one framework's entries of a task list.
    pub(super) fn tasks_of(&self, slot: FrameworkSlot, list: List) -> Vec<Entry> {
        let framework = &self.allocation.frameworks[slot];
        if list == List::CompletedTasks {
            let positions = framework.completed.positions();
            let entries = positions.map(|position| Entry(EntryKind::CompletedTask(slot, position)));
            return entries.filter(|entry| self.is_visible(*entry)).collect();
        }
        let unreachable = self.unreachable.get_or_init(|| {
            let is_unreachable = |task: &Task| task.state() == TaskState::TaskUnreachable;
            self.allocation.tasks.keys_where(is_unreachable).into_iter().collect()
        });
        let is_selected = |task: &TaskSlot| unreachable.contains(task) == (list == List::UnreachableTasks);
        let selected = framework.tasks.iter().filter(is_selected);
        let entries = selected.map(|task| Entry(EntryKind::Task(task)));
        entries.filter(|entry| self.is_visible(*entry)).collect()
    }

    fn is_visible(&self, entry: Entry) -> bool {
        self.visibility.lists_all() || self.detail(entry) != Detail::Hidden
    }

    /// Returns how much of a task or executor the caller may see. Returns `Full` for frameworks and agents, which are
    /// filtered when their messages are built.
    fn detail(&self, entry: Entry) -> Detail {
        if self.visibility.is_everything() {
            return Detail::Full;
        }
        let (allocation, filter) = (&self.allocation, self.filter());
        match entry.0 {
            EntryKind::Task(slot) => {
                let task = &allocation.tasks[slot];
                filter.detail(
                    &allocation.frameworks[task.framework].id,
                    &allocation.framework_roles[task.framework_role].role,
                )
            }
            EntryKind::CompletedTask(slot, _) => {
                let role = self
                    .record(entry)
                    .and_then(|record| encoded_task::role(record.stored()));
                // An unknown role becomes the empty name, which only a grant for all roles covers.
                filter.detail(&allocation.frameworks[slot].id, &role.unwrap_or_default())
            }
            EntryKind::Executor(slot, index) => match allocation.agents[slot].executors.iter().nth(index as usize) {
                Some(((framework, _), executor)) => filter.detail(framework, &executor.role),
                None => Detail::Hidden,
            },
            EntryKind::Framework(_)
            | EntryKind::CompletedFramework(_)
            | EntryKind::Agent(_)
            | EntryKind::RecoveredAgent(_) => Detail::Full,
        }
    }

    pub(super) fn record(&self, entry: Entry) -> Option<&TaskRecord> {
        match entry.0 {
            EntryKind::Task(slot) => Some(&self.allocation.tasks[slot].record),
            EntryKind::CompletedTask(framework, position) => {
                self.allocation.frameworks[framework].completed.at(position)
            }
            _ => None,
        }
    }

    /// Returns true if a task needs no redaction, so that its record can be copied without decoding.
    fn is_verbatim(&self, entry: Entry, record: &TaskRecord) -> bool {
        self.visibility.is_everything()
            || !encoded_task::needs_redaction(record.stored())
            || self.detail(entry) == Detail::Full
    }

    /// Decodes and redacts a task entry.
    pub(super) fn task(&self, entry: Entry) -> Option<v1::Task> {
        let mut task = self.record(entry)?.task();
        if self.detail(entry) != Detail::Full {
            redact::task(&mut task);
        }
        Some(task)
    }

    pub(super) fn executor(&self, entry: Entry) -> Option<get_executors::Executor> {
        let EntryKind::Executor(slot, index) = entry.0 else {
            return None;
        };
        let agent = &self.allocation.agents[slot];
        let mut executor = messages::executor_message(agent, agent.executors.values().nth(index as usize)?);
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

    /// Returns the executors of a framework, which may have been removed.
    pub fn executors_of(&self, framework: &FrameworkId) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (slot, agent) in self.allocation.agents.iter() {
            let executors = agent
                .executors
                .keys()
                .enumerate()
                .filter(|(_, (owner, _))| owner == framework);
            entries.extend(executors.map(|(index, _)| Entry(EntryKind::Executor(slot, index as u32))));
        }
        entries.retain(|entry| self.is_visible(*entry));
        entries
    }

    pub fn agent(&self, entry: Entry) -> Option<Agent<'_>> {
        match entry.0 {
            EntryKind::Agent(slot) | EntryKind::RecoveredAgent(slot) => Some(self.agent_at(slot)),
            _ => None,
        }
    }

    /// Appends the protobuf encoding of an entry.
    pub fn write(&self, entry: Entry, out: &mut Vec<u8>) {
        let written = match entry.0 {
            EntryKind::Task(_) | EntryKind::CompletedTask(..) => match self.record(entry) {
                Some(record) if self.is_verbatim(entry, record) => return record.write(out),
                _ => self.task(entry).map_or(Ok(()), |task| task.encode(out)),
            },
            EntryKind::Executor(..) => self.executor(entry).map_or(Ok(()), |executor| executor.encode(out)),
            EntryKind::Framework(slot) => self.framework_message(slot).encode(out),
            EntryKind::CompletedFramework(index) => {
                let removed = self.registry.completed().nth(index as usize);
                removed.map_or(Ok(()), |removed| self.removed_message(removed).encode(out))
            }
            EntryKind::Agent(slot) => self.agent_message(slot).encode(out),
            EntryKind::RecoveredAgent(_) => self.recovered_agent(entry).map_or(Ok(()), |info| info.encode(out)),
        };
        written.expect("writing to a Vec cannot fail");
    }

    /// Encodes entries back to back, and returns the byte range of each.
    pub fn write_all(&self, entries: &[Entry]) -> (Vec<u8>, Vec<Range<usize>>) {
        let mut encoded = Vec::with_capacity(entries.len() * ENTRY_BYTES);
        let write = |entry: &Entry| {
            let start = encoded.len();
            self.write(*entry, &mut encoded);
            start..encoded.len()
        };
        let positions = entries.iter().map(write).collect();
        (encoded, positions)
    }

    /// Returns the encoded length of a task entry, or `None` for other entries.
    pub fn length(&self, entry: Entry) -> Option<usize> {
        match self.record(entry)? {
            record if self.is_verbatim(entry, record) => Some(record.length()),
            _ => self.task(entry).map(|task| task.encoded_len()),
        }
    }
}

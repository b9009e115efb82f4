//! The lowest layer of the master's state machine: the registry, inputs and effects, ids, timers, and the records of
//! agents, frameworks and tasks.

pub(crate) mod agent;
pub(crate) mod agent_info;
pub(crate) mod at_share;
pub(crate) mod call_error;
pub(crate) mod caller;
pub(crate) mod change_queue;
pub(crate) mod change_tracking;
pub(crate) mod completed_tasks;
pub(crate) mod config;
pub(crate) mod effect;
pub(crate) mod event_history;
pub(crate) mod executor;
pub(crate) mod feature_level;
pub(crate) mod framework;
pub(crate) mod input;
pub(crate) mod lookup;
pub(crate) mod rate_limit;
pub(crate) mod registry;
pub(crate) mod scheduler_events;
pub(crate) mod send;
pub(crate) mod sequence_numbers;
pub(crate) mod slots;
pub(crate) mod step;
pub(crate) mod task;
pub(crate) mod task_index;
pub(crate) mod task_record;
pub(crate) mod time;
pub(crate) mod timers;
pub(crate) mod workloads;

use std::collections::BTreeMap;

use proffer_proto::v1::{self, TaskState};

use agent::Agent;
use at_share::AtShare;
use change_tracking::ChangeTracker;
use framework::{Framework, FrameworkRole};
use input::ConnectionId;
use lookup::Lookup;
use slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot, Slots, TaskSlot};
use task::Task;
use time::Timestamp;
use timers::Timers;

/// The leader's tables of agents, frameworks and tasks. Entries refer to each other by *slot*, a typed table index.
#[derive(Debug, Default)]
pub(crate) struct BaseState {
    /// The unique prefix of the ids that are created in this leadership term.
    pub(crate) incarnation: String,
    pub(crate) elected: Timestamp,
    pub(crate) counters: Counters,
    pub(crate) agents: Slots<AgentSlot, Agent>,
    pub(crate) agent_ids: Lookup<v1::AgentId, AgentSlot>,
    /// The open link streams. The value is `None` while registration is in progress.
    pub(crate) connections: Lookup<ConnectionId, Option<AgentSlot>>,
    pub(crate) frameworks: Slots<FrameworkSlot, Framework>,
    pub(crate) framework_ids: Lookup<v1::FrameworkId, FrameworkSlot>,
    pub(crate) framework_roles: Slots<FrameworkRoleSlot, FrameworkRole>,
    pub(crate) tasks: Slots<TaskSlot, Task>,
    pub(crate) timers: Timers,
    pub(crate) changes: ChangeTracker,
    pub(crate) at_share: AtShare,
}

/// Id sequences and task counters for the current leadership term.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) frameworks: u64,
    pub(crate) agents: u64,
    pub(crate) offers: u64,
    /// The id sequence for resources that are withheld from allocation.
    pub(crate) withheld: u64,
    pub(crate) tasks: u64,
    /// Counted by terminal state.
    pub(crate) ended_tasks: BTreeMap<TaskState, u64>,
}

/// Makes a layer of the leader's state dereference to the layer below, which it holds in a field.
macro_rules! deref_to {
    ($outer:ty, $field:ident: $inner:ty) => {
        impl std::ops::Deref for $outer {
            type Target = $inner;

            fn deref(&self) -> &$inner {
                &self.$field
            }
        }

        impl std::ops::DerefMut for $outer {
            fn deref_mut(&mut self) -> &mut $inner {
                &mut self.$field
            }
        }
    };
}
pub(crate) use deref_to;

impl BaseState {
    /// Creates empty tables. New ids start with `incarnation`, and are numbered from `counters` on.
    pub(crate) fn new(incarnation: String, counters: Counters, elected: Timestamp) -> Self {
        BaseState {
            incarnation,
            elected,
            counters,
            ..Self::default()
        }
    }

    /// Returns the roles of these frameworks that are subscribed and not suppressed.
    pub(crate) fn roles_wanting_offers<'a>(
        &self,
        frameworks: impl Iterator<Item = &'a Framework>,
    ) -> Vec<FrameworkRoleSlot> {
        let slots = frameworks.flat_map(|framework| framework.framework_roles.values().copied());
        let wants = |role: &FrameworkRole| role.subscribed && !role.suppressed;
        slots.filter(|slot| wants(&self.framework_roles[*slot])).collect()
    }

    pub(crate) fn tasks_on(&self, agent: AgentSlot) -> impl Iterator<Item = &Task> {
        self.agents[agent].tasks.iter().map(|task| &self.tasks[*task])
    }

    /// Returns a cheap snapshot for read-only views. Large tables are shared.
    pub(crate) fn snapshot(&self) -> Self {
        BaseState {
            agents: self.agents.snapshot(),
            frameworks: self.frameworks.snapshot_with(Framework::snapshot),
            framework_ids: self.framework_ids.clone(),
            framework_roles: self.framework_roles.snapshot(),
            tasks: self.tasks.snapshot(),
            at_share: self.at_share.clone(),
            ..BaseState::new(self.incarnation.clone(), Counters::default(), self.elected)
        }
    }
}

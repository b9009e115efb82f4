//! What is known of a task, and of what is left of one.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1::{self, KillPolicy, TaskState};

use crate::state::sequence_numbers::GangNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::task_record::Record;

/// A task that is not forgotten.
#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) framework: FrameworkSlot,
    pub(crate) agent: AgentSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    /// Without allocation role.
    pub(crate) resources: Resources,
    /// The resources are counted as in use.
    pub(crate) held: bool,
    /// Its state is UNREACHABLE while its agent is, whatever the framework is told.
    pub(crate) record: Record,
    /// The agent has told of it.
    pub(crate) reported: bool,
    /// The update that waits for its acknowledgement, encoded: one allocation instead of one for each text.
    pub(crate) pending: Option<Box<[u8]>>,
    /// The uuid that was acknowledged last.
    pub(crate) acknowledged: Option<[u8; 16]>,
    /// It was to be killed while its agent was away.
    pub(crate) kill: Option<Box<Option<KillPolicy>>>,
    /// What it uses is lent by a gang.
    pub(crate) lent: Option<Lent>,
    /// It was killed because what it uses was lent and is wanted back.
    pub(crate) preempted: bool,
    /// It is to run together with the others of this gang.
    pub(crate) gang: Option<GangNumber>,
}

/// How it stands with a task on what a gang lends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lent {
    /// The gang has what it needs but for this: the task is being killed.
    Preempting,
    Out,
}

impl Task {
    pub(crate) fn state(&self) -> TaskState {
        self.record.state()
    }

    /// Takes a newer state over. Nothing follows a terminal state.
    pub(crate) fn advance(&mut self, state: TaskState) {
        if !self.state().is_terminal() {
            self.record.set_state(state);
        }
    }

    /// Whether this uuid was acknowledged last.
    pub(crate) fn is_acknowledged(&self, uuid: &[u8]) -> bool {
        self.acknowledged.as_ref().is_some_and(|own| own == uuid)
    }
}

/// What one task still holds.
#[derive(Debug, Clone)]
pub(crate) struct Orphan {
    /// Without allocation role; empty once the task has ended.
    pub(crate) resources: Resources,
    /// Which role it was allocated to.
    pub(crate) role: String,
}

/// The orphans on one agent.
pub(crate) type Orphans = BTreeMap<(v1::FrameworkId, v1::TaskId), Orphan>;

//! What is known of a framework and its roles.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::{self, TaskState};

use crate::state::caller::Caller;
use crate::state::completed_tasks::Completed;
use crate::state::input::{Dialect, StreamId};
use crate::state::slots::{FrameworkRoleSlot, FrameworkSlot};
use crate::state::task_index::TaskIndex;
use crate::state::time::Timestamp;
use crate::state::workloads::Subjects;

/// A framework of the registry.
#[derive(Debug, Clone)]
pub(crate) struct Framework {
    pub(crate) id: v1::FrameworkId,
    pub(crate) info: v1::FrameworkInfo,
    pub(crate) phase: Phase,
    /// As whom its scheduler subscribed; none since the election.
    pub(crate) caller: Option<Caller>,
    /// The rules for its scheduler, as long as that is connected.
    pub(crate) dialect: Dialect,
    /// Its removal is proposed: it is offered nothing more.
    pub(crate) removing: bool,
    /// A change of it is proposed; what comes meanwhile waits.
    pub(crate) in_flight: bool,
    /// By role; a role that it left stays here without being offered to.
    pub(crate) framework_roles: BTreeMap<String, FrameworkRoleSlot>,
    pub(crate) tasks: TaskIndex,
    pub(crate) completed: Completed,
    /// Its scheduler reads more slowly than its events come, and so is offered nothing for now.
    pub(crate) is_behind: bool,
    pub(crate) registered: Timestamp,
    pub(crate) reregistered: Option<Timestamp>,
    /// When its stream last ended here.
    pub(crate) left: Timestamp,
    /// Its stream ended, not only because another master leads now.
    pub(crate) is_missed: bool,
    /// When it may have reported no event at all, for what counts now.
    pub(crate) reports_idle_at: Timestamp,
    /// What its scheduler published of what it runs.
    pub(crate) subjects: Arc<Subjects>,
    /// Its scheduler answers requests.
    pub(crate) takes_requests: bool,
}

/// Where a framework stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Connected(StreamId),
    /// Without a stream; the registry knows until when. `recovered` when it was so since the election.
    Away {
        recovered: bool,
    },
}

/// One role of one framework.
#[derive(Debug, Clone)]
pub(crate) struct FrameworkRole {
    pub(crate) framework: FrameworkSlot,
    pub(crate) role: String,
    /// The framework's description names the role.
    pub(crate) subscribed: bool,
    pub(crate) suppressed: bool,
}

impl Framework {
    pub(crate) fn new(id: v1::FrameworkId, info: v1::FrameworkInfo, recovered: bool, registered: Timestamp) -> Self {
        Framework {
            id,
            info,
            phase: Phase::Away { recovered },
            caller: None,
            dialect: Dialect::default(),
            removing: false,
            in_flight: false,
            framework_roles: BTreeMap::new(),
            tasks: TaskIndex::default(),
            completed: Completed::default(),
            is_behind: false,
            registered,
            reregistered: None,
            left: Timestamp::default(),
            is_missed: false,
            reports_idle_at: Timestamp::default(),
            subjects: Arc::default(),
            takes_requests: false,
        }
    }

    /// Its stream, while it has one.
    pub(crate) fn stream(&self) -> Option<StreamId> {
        match self.phase {
            Phase::Connected(stream) => Some(stream),
            Phase::Away { .. } => None,
        }
    }

    /// As it is now, for who only reads: without what tasks are found by.
    pub(crate) fn snapshot(&self) -> Self {
        Framework {
            id: self.id.clone(),
            info: self.info.clone(),
            caller: self.caller.clone(),
            framework_roles: self.framework_roles.clone(),
            tasks: self.tasks.snapshot(),
            completed: self.completed.snapshot(),
            subjects: self.subjects.clone(),
            ..*self
        }
    }

    pub(crate) fn has(&self, capability: Capability) -> bool {
        self.info
            .capabilities
            .iter()
            .any(|own| own.r#type == Some(capability as i32))
    }

    /// Whether its scheduler is a client of the Mesos v1 API, which knows nothing of where we differ.
    pub(crate) fn speaks_mesos(&self) -> bool {
        self.dialect == Dialect::Mesos
    }

    pub(crate) fn partition_aware(&self) -> bool {
        self.has(Capability::PartitionAware)
    }

    /// What it hears instead of a state that only PARTITION_AWARE ones know.
    pub(crate) fn hears(&self, state: TaskState) -> TaskState {
        match state {
            TaskState::TaskUnreachable
            | TaskState::TaskDropped
            | TaskState::TaskGone
            | TaskState::TaskGoneByOperator
            | TaskState::TaskUnknown
                if !self.partition_aware() =>
            {
                TaskState::TaskLost
            }
            state => state,
        }
    }

    pub(crate) fn failover_timeout(&self) -> Duration {
        Duration::try_from_secs_f64(self.info.failover_timeout()).unwrap_or(Duration::MAX)
    }
}

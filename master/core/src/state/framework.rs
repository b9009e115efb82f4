//! The leader's record of a framework and its roles.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::{self, TaskState};

use crate::state::caller::Caller;
use crate::state::completed_tasks::CompletedTasks;
use crate::state::input::{Dialect, StreamId};
use crate::state::rate_limit::TeamBuckets;
use crate::state::slots::{FrameworkRoleSlot, FrameworkSlot};
use crate::state::task_index::TaskIndex;
use crate::state::time::Timestamp;
use crate::state::workloads::Workloads;

#[derive(Debug, Clone, Default)]
pub(crate) struct Framework {
    pub(crate) id: v1::FrameworkId,
    pub(crate) info: v1::FrameworkInfo,
    pub(crate) phase: Phase,
    /// The caller that subscribed. `None` if there was no subscription since the election.
    pub(crate) caller: Option<Caller>,
    pub(crate) dialect: Dialect,
    /// True once its removal is proposed. It gets no more offers.
    pub(crate) removing: bool,
    /// True while a registry change for this framework is pending. Further changes wait for it.
    pub(crate) change_pending: bool,
    /// Keyed by role. A role that the framework has left stays here, but gets no offers.
    pub(crate) framework_roles: BTreeMap<String, FrameworkRoleSlot>,
    pub(crate) tasks: TaskIndex,
    pub(crate) completed: CompletedTasks,
    /// True while the scheduler lags behind its event stream. Offers are paused.
    pub(crate) is_lagging: bool,
    pub(crate) registered: Timestamp,
    pub(crate) reregistered: Option<Timestamp>,
    /// The time of its last disconnection from this master.
    pub(crate) disconnected_at: Timestamp,
    /// True if the registry records the framework as disconnected. False if it lost its connection only through a
    /// master failover.
    pub(crate) disconnection_recorded: bool,
    /// The rate limits of REPORT, which adds an entry to the event history.
    pub(crate) report_buckets: TeamBuckets,
    /// The services and jobs that its scheduler has published.
    pub(crate) workloads: Arc<Workloads>,
    /// True if its scheduler handles the HTTP requests that masters forward from operators.
    pub(crate) takes_requests: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Connected(StreamId),
    /// Disconnected; the registry has the failover deadline. `recovered` is true if it has not subscribed since the
    /// election.
    Disconnected {
        recovered: bool,
    },
}

impl Default for Phase {
    fn default() -> Self {
        Phase::Disconnected { recovered: false }
    }
}

/// One role of one framework.
#[derive(Debug, Clone)]
pub(crate) struct FrameworkRole {
    pub(crate) framework: FrameworkSlot,
    pub(crate) role: String,
    /// True if the current `FrameworkInfo` names the role.
    pub(crate) subscribed: bool,
    pub(crate) suppressed: bool,
}

pub(crate) fn has_capability(info: &v1::FrameworkInfo, capability: Capability) -> bool {
    let wanted = Some(capability as i32);
    info.capabilities.iter().any(|entry| entry.r#type == wanted)
}

impl Framework {
    pub(crate) fn new(id: v1::FrameworkId, info: v1::FrameworkInfo, recovered: bool, registered: Timestamp) -> Self {
        Framework {
            id,
            info,
            phase: Phase::Disconnected { recovered },
            registered,
            ..Framework::default()
        }
    }

    /// Returns the event stream, if the framework is connected.
    pub(crate) fn stream(&self) -> Option<StreamId> {
        match self.phase {
            Phase::Connected(stream) => Some(stream),
            Phase::Disconnected { .. } => None,
        }
    }

    /// Returns a copy for read-only views, without the task indices by id.
    pub(crate) fn snapshot(&self) -> Self {
        Framework {
            id: self.id.clone(),
            info: self.info.clone(),
            caller: self.caller.clone(),
            framework_roles: self.framework_roles.clone(),
            tasks: self.tasks.snapshot(),
            completed: self.completed.snapshot(),
            workloads: self.workloads.clone(),
            report_buckets: TeamBuckets::default(),
            ..*self
        }
    }

    pub(crate) fn has(&self, capability: Capability) -> bool {
        has_capability(&self.info, capability)
    }

    /// Returns true if the scheduler uses the Mesos v1 API and expects Mesos behaviour.
    pub(crate) fn uses_mesos_api(&self) -> bool {
        self.dialect == Dialect::Mesos
    }

    pub(crate) fn partition_aware(&self) -> bool {
        self.has(Capability::PartitionAware)
    }

    /// Maps the states that need PARTITION_AWARE to TASK_LOST, unless the framework has that capability.
    pub(crate) fn compatible_state(&self, state: TaskState) -> TaskState {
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

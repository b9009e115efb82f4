//! The state of one task: its container, its phase in the life cycle, and its queue of status updates.

use std::collections::VecDeque;
use std::time::Duration;

use proffer_proto::{secrets, v1};

use super::{EXITED_PID, TaskName, Timestamp};
use crate::spec::{ContainerId, RefusedBinds, RefusedConnections};
use crate::storage::checkpoint::record::{Cause, Launch, Lifecycle};

/// A task that is running, or has unacknowledged updates.
#[derive(Debug, Clone)]
pub struct Task {
    /// The task as the framework described it.
    pub info: v1::TaskInfo,
    pub container: ContainerId,
    pub phase: Phase,
    /// The time at which the agent accepted the task.
    pub launched_at: Timestamp,
    /// The unacknowledged updates, oldest first. The first is in flight.
    pub updates: VecDeque<v1::TaskStatus>,
    /// The newest state, acknowledged or not.
    pub latest: v1::TaskState,
    /// The digest of its image, once resolved.
    pub image: Option<String>,
    /// The container's `bind(2)` calls that the `ports` isolator has refused. After a restart they are read from the
    /// kernel again.
    pub(super) refused_binds: Option<RefusedBinds>,
    pub(super) refused_connections: Option<RefusedConnections>,
    /// Its executor; `None` for a command task.
    pub executor: Option<String>,
    /// For a task in a task group: the ID of the group's first task.
    pub group: Option<String>,
    /// The UUIDs of recently acknowledged updates from the task's executor, to detect updates that the executor sends
    /// again.
    pub(super) acknowledged_uuids: Vec<Vec<u8>>,
    /// True if its framework was removed or the master has marked this agent as gone. Its updates are then dropped, and
    /// the task is removed when it terminates.
    pub muted: bool,
    pub(super) lifecycle: Lifecycle,
    /// While the task's before-stop command runs: its deadline, at which the stop signal is sent.
    pub(super) signal_at: Option<Timestamp>,
    pub(super) delivery: Delivery,
    pub(super) timer: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Restored from the journal; its container has not been recovered yet.
    Recovering {
        /// Set if it was being terminated.
        termination: Option<Termination>,
    },
    /// Its container is being started.
    Launching {
        /// Set if the launch was cancelled.
        cancelled: Option<Cause>,
    },
    /// Its program runs.
    Running { pid: u32 },
    /// It is being terminated.
    Terminating(Termination),
    /// A custom executor runs the task inside the executor's container.
    Delegated {
        /// Whether the task was sent to the executor.
        sent: SentToExecutor,
        /// Set if it is being killed.
        killed: Option<Kill>,
    },
    /// Its container has exited, or its executor has reported a terminal state.
    Terminated,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SentToExecutor {
    /// The task is queued until the executor subscribes.
    No,
    /// The task was sent, or may have been sent before the agent restarted. An executor lists the tasks that it has
    /// received when it resubscribes.
    Yes,
}

/// A kill that was forwarded to an executor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kill {
    pub grace: Duration,
    pub cause: Cause,
}

/// A termination in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Termination {
    pub pid: u32,
    pub cause: Cause,
    /// The deadline for `SIGKILL`; `None` once it was sent.
    pub kill_at: Option<Timestamp>,
}

/// The retry state of the update in flight.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Delivery {
    pub(super) attempts: u32,
    pub(super) retry_at: Option<Timestamp>,
    /// The `latest_state` with which the update was last sent.
    pub(super) reported_state: v1::TaskState,
    /// True if the message `Freed` has since told the master that the task's resources are free.
    pub(super) is_freed: bool,
}

impl Termination {
    pub(super) fn new(pid: u32, cause: Cause, kill_at: Option<Timestamp>) -> Self {
        Self { pid, cause, kill_at }
    }

    /// Restores a termination from the journal. The pid is unknown until the container is recovered.
    pub(super) fn restore((kill_at, cause): (u64, Cause)) -> Self {
        Self::new(0, cause, Some(Timestamp(kill_at)))
    }
}

/// Converts a duration of the v1 API. A negative one becomes zero.
pub(crate) fn to_duration(duration: v1::DurationInfo) -> Duration {
    Duration::from_nanos(u64::try_from(duration.nanoseconds).unwrap_or(0))
}

impl Task {
    pub(super) fn new(launch: &Launch) -> Self {
        Self {
            info: launch.task.clone(),
            container: ContainerId(launch.container.clone()),
            phase: Phase::Launching { cancelled: None },
            launched_at: Timestamp(launch.accepted_at),
            updates: VecDeque::new(),
            latest: v1::TaskState::TaskStaging,
            image: None,
            refused_binds: None,
            refused_connections: None,
            executor: launch.executor.clone(),
            group: launch.group.clone(),
            acknowledged_uuids: launch.acknowledged_uuids.clone(),
            muted: false,
            lifecycle: Lifecycle::default(),
            signal_at: None,
            delivery: Delivery::default(),
            timer: None,
        }
    }

    /// Returns the pid of the main process, if it runs.
    pub fn pid(&self) -> Option<u32> {
        match self.phase {
            Phase::Running { pid } | Phase::Terminating(Termination { pid, .. }) => Some(pid),
            Phase::Recovering { .. } | Phase::Launching { .. } | Phase::Delegated { .. } | Phase::Terminated => None,
        }
    }

    /// Returns true if its program runs and is not being terminated.
    pub(super) fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running { .. })
    }

    /// Returns true if `TASK_RUNNING` has not been reported yet.
    pub(super) fn is_starting(&self) -> bool {
        matches!(self.latest, v1::TaskState::TaskStaging | v1::TaskState::TaskStarting)
    }

    /// Returns true if a custom executor runs it. `container` is then the executor's.
    pub fn is_delegated(&self) -> bool {
        self.executor.is_some() && self.container.pod().is_none()
    }

    /// Returns the kill that was forwarded to its custom executor, if any.
    pub(super) fn pending_kill(&self) -> Option<Kill> {
        match self.phase {
            Phase::Delegated { killed, .. } => killed,
            _ => None,
        }
    }

    /// Returns true if its container may still have processes.
    pub fn is_alive(&self) -> bool {
        self.phase != Phase::Terminated
    }

    /// Converts the task to its v1 API form.
    pub fn to_wire(&self, name: &TaskName, user: Option<String>) -> v1::Task {
        let head = self.updates.front();
        let mut task = v1::Task {
            name: self.info.name.clone(),
            task_id: self.info.task_id.clone(),
            framework_id: name.framework.as_str().into(),
            executor_id: self.executor.clone().map(|value| v1::ExecutorId { value }),
            agent_id: self.info.agent_id.clone(),
            // A muted task reports no states. This one tells the master that it still holds its resources.
            state: if self.muted {
                v1::TaskState::TaskKilling
            } else {
                self.latest
            }
            .into(),
            resources: self.info.resources.clone(),
            statuses: self.updates.back().cloned().into_iter().collect(),
            status_update_state: head.map(|status| status.state),
            status_update_uuid: head.and_then(|status| status.uuid.clone()),
            labels: self.info.labels.clone(),
            discovery: self.info.discovery.clone(),
            container: self.info.container.clone(),
            user,
            health_check: self.info.health_check.clone(),
            kill_policy: self.info.kill_policy,
            limits: self.info.limits.clone(),
        };
        secrets::hide_in_task(&mut task);
        task
    }

    /// Returns the deadline from `max_completion_time`.
    pub(super) fn completion_deadline(&self) -> Option<Timestamp> {
        Some(self.launched_at.after(to_duration(self.info.max_completion_time?)))
    }

    /// Returns the earliest of the task's deadlines.
    pub(super) fn next_deadline(&self, registered: bool) -> Option<Timestamp> {
        let phase = match self.phase {
            Phase::Running { pid: EXITED_PID } => None,
            Phase::Running { .. } | Phase::Launching { cancelled: None } => self.completion_deadline(),
            Phase::Terminating(termination) => self.signal_at.or(termination.kill_at),
            Phase::Recovering { .. }
            | Phase::Launching { cancelled: Some(_) }
            | Phase::Delegated { .. }
            | Phase::Terminated => None,
        };
        let retry = self.delivery.retry_at.filter(|_| registered);
        phase.into_iter().chain(retry).min()
    }
}

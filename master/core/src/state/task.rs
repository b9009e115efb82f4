//! The leader's records of tasks and orphans.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::demand;
use proffer_proto::resources::Resources;
use proffer_proto::v1::{self, KillPolicy, TaskState};

use crate::state::sequence_numbers::GangNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::task_record::TaskRecord;
use crate::state::time::Timestamp;

/// A task that has not completed.
#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) framework: FrameworkSlot,
    pub(crate) agent: AgentSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    /// The task's resources, with `allocation_info` removed.
    pub(crate) resources: Resources,
    /// True while the resources count as in use.
    pub(crate) holds_resources: bool,
    /// The task's message and status history. Its state is TASK_UNREACHABLE while the agent is unreachable, even if the
    /// framework is sent TASK_LOST.
    pub(crate) record: TaskRecord,
    /// True once the agent has reported the task.
    pub(crate) reported_by_agent: bool,
    /// The sequence number of the task's launch among the framework's launches, for admission control. It is 0 if an
    /// earlier leader launched the task.
    pub(crate) launch_sequence: u64,
    /// The uuid of the last acknowledged update.
    pub(crate) acknowledged: Option<[u8; 16]>,
    /// True if the scheduler has acknowledged the terminal update while the agent was disconnected.
    pub(crate) is_result_acknowledged: bool,
    /// The latest kill, with its optional kill policy. It is sent again whenever the agent reregisters.
    pub(crate) pending_kill: Option<Box<Option<KillPolicy>>>,
    pub(crate) lifetime: Lifetime,
    /// The long-running workload that the task belongs to, until it has left its resources to a successor.
    pub(crate) workload: Option<Arc<str>>,
    /// True if the task may be killed for another role's guarantee.
    pub(crate) is_preemptible: bool,
    /// The time of the launch, or of the election if an earlier leader launched the task.
    pub(crate) launched_at: Timestamp,
    /// Set for a preemptible backfill task. It runs on resources held for waiting work, and is killed when that needs
    /// them.
    pub(crate) backfill: Option<BackfillState>,
    /// True if the task was killed to preempt its revocable resources, or as an elastic or preemptible task.
    pub(crate) preempted: bool,
    /// The gang that this leader has launched the task in.
    pub(crate) gang: Option<GangNumber>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BackfillState {
    /// The waiting work needs the resources, so the task is being killed.
    Preempting,
    Running,
}

/// The master's knowledge of when a task will free its resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// Its time limit and its grace period have passed at this time.
    Until(Timestamp),
    /// It finishes by itself.
    Unknown,
    /// It runs until it is stopped, and the master may stop it after a notice of this many milliseconds.
    Elastic(u64),
    /// It runs until it is stopped.
    LongRunning,
}

impl Lifetime {
    pub(crate) fn new(task: &v1::Task) -> Self {
        let labels = task.labels.as_ref();
        let is_server = task.discovery.is_some() || task.health_check.is_some();
        let is_service = is_server && !demand::is_batch_work(labels) || demand::workload(labels).is_some();
        match (demand::elastic_notice(labels), demand::ends_by(labels).map(Timestamp)) {
            (Some(notice), _) => Lifetime::Elastic(u64::try_from(notice.as_millis()).unwrap_or(u64::MAX)),
            (None, Some(end)) => Lifetime::Until(end.plus(grace_period(task.kill_policy))),
            (None, None) if is_service || demand::is_long_running(labels) => Lifetime::LongRunning,
            (None, None) => Lifetime::Unknown,
        }
    }

    pub(crate) fn is_long_running(self) -> bool {
        self == Lifetime::LongRunning
    }
}

/// Returns the grace period that a task has asked for. The master does not know the default of its agent.
pub(crate) fn grace_period(policy: Option<KillPolicy>) -> Duration {
    let nanoseconds = policy.and_then(|policy| u64::try_from(policy.grace_period?.nanoseconds).ok());
    Duration::from_nanos(nanoseconds.unwrap_or(0))
}

/// Returns a task's `max_completion_time`.
pub(crate) fn time_limit(info: &v1::TaskInfo) -> Option<Duration> {
    u64::try_from(info.max_completion_time?.nanoseconds)
        .ok()
        .map(Duration::from_nanos)
}

impl Task {
    pub(crate) fn state(&self) -> TaskState {
        self.record.state()
    }

    /// Returns true if the task holds resources, and finishes by itself.
    pub(crate) fn will_free_resources(&self) -> bool {
        self.holds_resources && matches!(self.lifetime, Lifetime::Until(_) | Lifetime::Unknown)
    }

    /// Returns true if this leader kills the task because other work needs its resources.
    pub(crate) fn is_preempted(&self) -> bool {
        self.preempted || self.backfill == Some(BackfillState::Preempting)
    }

    /// Sets a newer state, unless the current one is terminal.
    pub(crate) fn advance(&mut self, state: TaskState) {
        if !self.state().is_terminal() {
            self.record.set_state(state);
        }
    }

    /// Returns true if this uuid was the last to be acknowledged.
    pub(crate) fn is_acknowledged(&self, uuid: &[u8]) -> bool {
        self.acknowledged.as_ref().is_some_and(|last| last == uuid)
    }
}

/// The resources of an *orphan*: a task that an agent still runs, but that no registered framework tracks.
#[derive(Debug, Clone)]
pub(crate) struct Orphan {
    /// The task's resources, with `allocation_info` removed. Empty once the task has terminated.
    pub(crate) resources: Resources,
    /// The role that the resources were allocated to.
    pub(crate) role: String,
}

pub(crate) type Orphans = BTreeMap<(v1::FrameworkId, v1::TaskId), Orphan>;

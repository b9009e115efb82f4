//! Custom executors and pods.
//!
//! A *custom executor* is a framework's program in its own container. It subscribes to the agent, receives tasks and
//! reports their states. The agent acknowledges each update once the update is in the journal.
//!
//! The *default executor* is built into the agent and has no process. Each task of a task group gets its own container,
//! and these containers form a *pod*, which exists as long as any of them does. If one task fails or is killed, the
//! rest of its group is killed.
//!
//! ```text
//! custom:   Launching --started--> Running --SHUTDOWN, deadline--> Terminating --container exited--> (removed)
//!           Recovering (of a previous agent process) --container found--> Running (must resubscribe)
//! default:  Pod --last task terminated--> (removed)
//! ```
//!
//! An executor's subscription is independent of these phases: its event stream may close and reopen at any time.

mod call;
mod container_events;
mod launch;
mod terminate;
mod update_share;

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::task_labels::has_batch_priority;
use proffer_proto::v1;
use proffer_proto::v1::executor_info::Type;

use super::task::Termination;
use super::{Core, ExecutorName, Owner, ResizeRequest, ResourceShare, TaskName, Timestamp};
use crate::spec::ContainerId;
use crate::storage::checkpoint::record::Cause;
use crate::storage::checkpoint::state::SavedExecutor;

pub(crate) use call::constant_time_eq;
pub use call::{ExecutorCall, Rejection, RejectionKind};

pub(super) use call::{call, disconnected, message};
pub(super) use container_events::{exited, launched, recovered};
pub(super) use launch::launch;
pub(super) use terminate::{
    disk_exceeded, expire, kill_delegated_task, set_drain_deadline, shut_down_all, shutdown, task_terminated,
    terminate_group,
};

#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// The time to subscribe after the launch.
    pub registration: Duration,
    /// The time to resubscribe after an agent restart.
    pub reregistration: Duration,
    /// The time to resubscribe after the executor's event stream breaks. Executors stop trying after the same time.
    pub recovery: Duration,
    /// The default grace period of a shutdown.
    pub shutdown_grace: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            registration: Duration::from_secs(60),
            reregistration: Duration::from_secs(15),
            recovery: Duration::from_secs(900),
            shutdown_grace: Duration::from_secs(5),
        }
    }
}

/// An executor that has not terminated.
#[derive(Debug, Clone)]
pub struct Executor {
    /// The executor as the framework described it.
    pub info: v1::ExecutorInfo,
    /// Its container, or its pod.
    pub container: ContainerId,
    pub phase: Phase,
    /// Its non-terminal tasks.
    pub tasks: BTreeSet<String>,
    /// The tasks to send when it subscribes, oldest first.
    queue: Vec<String>,
    token: String,
    /// The event stream, while it is subscribed.
    stream: Option<u64>,
    /// True once it has subscribed, even if its stream has closed since. Also set after its recovery or exit.
    subscribed: bool,
    /// The deadline for subscribing.
    subscribe_deadline: Option<Timestamp>,
    /// The time by which a custom executor must have killed its drained tasks.
    drain_deadline: Option<Timestamp>,
    /// True if its tasks changed during its launch, before it had a container to resize.
    needs_resize: bool,
    timer: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The default executor, which has no process.
    Pod,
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
}

impl Executor {
    fn new(info: v1::ExecutorInfo, container: String, token: String) -> Self {
        let phase = match info.r#type() {
            Type::Default => Phase::Pod,
            Type::Unknown | Type::Custom => Phase::Launching { cancelled: None },
        };
        Self {
            info,
            container: ContainerId(container),
            phase,
            tasks: BTreeSet::new(),
            queue: Vec::new(),
            token,
            stream: None,
            subscribed: false,
            subscribe_deadline: None,
            drain_deadline: None,
            needs_resize: false,
            timer: None,
        }
    }

    pub(super) fn restore(saved: SavedExecutor) -> Self {
        let mut executor = Self::new(saved.launch.info, saved.launch.container, saved.launch.token);
        executor.subscribed = true;
        if !executor.is_pod() {
            let termination = saved.termination.map(Termination::restore);
            executor.phase = Phase::Recovering { termination };
        }
        executor
    }

    pub fn is_pod(&self) -> bool {
        self.phase == Phase::Pod
    }

    pub fn is_subscribed(&self) -> bool {
        self.stream.is_some()
    }

    /// Returns the pid of the main process, if it runs.
    pub fn pid(&self) -> Option<u32> {
        match self.phase {
            Phase::Running { pid } | Phase::Terminating(Termination { pid, .. }) => Some(pid),
            _ => None,
        }
    }

    /// Returns true if it accepts no more tasks.
    fn is_terminating(&self) -> bool {
        matches!(
            self.phase,
            Phase::Terminating(_)
                | Phase::Launching { cancelled: Some(_) }
                | Phase::Recovering { termination: Some(_) }
        )
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        match self.phase {
            Phase::Terminating(termination) => termination.kill_at,
            Phase::Running { .. } if self.stream.is_none() => {
                self.subscribe_deadline.into_iter().chain(self.drain_deadline).min()
            }
            Phase::Running { .. } => self.drain_deadline,
            _ => None,
        }
    }
}

/// A task's membership in an executor and a task group.
#[derive(Debug, Clone)]
pub(super) struct Membership {
    executor: ExecutorName,
    task: String,
    group: Option<String>,
}

impl Membership {
    /// Returns `None` for a command task.
    pub(super) fn find(core: &Core, name: &TaskName) -> Option<Self> {
        let task = core.tasks.get(name)?;
        Some(Self {
            executor: ExecutorName::new(&name.framework, task.executor.clone()?),
            task: name.task.clone(),
            group: task.group.clone(),
        })
    }
}

/// Links recovered tasks to their executors, and removes empty pods.
pub(super) fn link_tasks(core: &mut Core, effects: &mut Vec<super::Effect>) {
    for (name, task) in &core.tasks {
        let Some(executor) = task.executor.clone().filter(|_| task.is_alive()) else {
            continue;
        };
        let executor = ExecutorName::new(&name.framework, executor);
        if let Some(executor) = core.executors.get_mut(&executor) {
            executor.tasks.insert(name.task.clone());
        }
    }
    let empty = core.executors.iter();
    let empty = empty.filter(|(_, executor)| executor.is_pod() && executor.tasks.is_empty());
    for name in empty.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        terminate::forget(core, &name, effects);
    }
}

impl Core {
    fn set_executor_timer(&mut self, name: &ExecutorName) {
        let Some(executor) = self.executors.get_mut(name) else {
            return;
        };
        let next = executor.next_deadline();
        let owner = || Owner::Executor(name.clone());
        super::reschedule(&mut self.timers, &mut executor.timer, next, owner);
    }

    /// Returns the custom executor that runs in a container, with its synthetic task and the resources of the
    /// container.
    pub fn executor_of(&self, container: &ContainerId) -> Option<(&ExecutorName, v1::TaskInfo, Vec<ResourceShare>)> {
        let Some(Owner::Executor(name)) = self.containers.get(container) else {
            return None;
        };
        let (name, executor) = self.executors.get_key_value(name)?;
        executor.pid()?;
        Some((
            name,
            self.synthetic_task(name, executor),
            self.executor_resources(name)?.shares,
        ))
    }

    /// Describes an executor's program as a `TaskInfo`, so that it can be launched like a task.
    fn synthetic_task(&self, name: &ExecutorName, executor: &Executor) -> v1::TaskInfo {
        v1::TaskInfo {
            name: executor.info.name.clone().unwrap_or_else(|| name.executor.clone()),
            task_id: name.executor.as_str().into(),
            agent_id: self.id.clone().unwrap_or_default(),
            command: executor.info.command.clone(),
            container: executor.info.container.clone(),
            resources: executor.info.resources.clone(),
            ..v1::TaskInfo::default()
        }
    }

    /// Returns the resources of an executor's container or pod.
    pub(crate) fn executor_resources(&self, name: &ExecutorName) -> Option<ResizeRequest> {
        let executor = self.executors.get(name)?;
        let mut shares = vec![ResourceShare {
            resources: executor.info.resources.clone(),
            // An executor has the priority of its tasks.
            is_batch: !executor.tasks.is_empty(),
            ..ResourceShare::default()
        }];
        for task in &executor.tasks {
            if let Some(task) = self.tasks.get(&task_name(name, task)) {
                shares.push(ResourceShare {
                    resources: task.info.resources.clone(),
                    limits: task.info.limits.clone(),
                    is_batch: has_batch_priority(task.info.labels.as_ref()),
                });
            }
        }
        Some(ResizeRequest {
            executor: name.clone(),
            container: executor.container.clone(),
            shares,
        })
    }
}

fn task_name(executor: &ExecutorName, task: &str) -> TaskName {
    TaskName::new(&executor.framework, task)
}

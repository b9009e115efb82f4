//! Recovery of tasks and executors after an agent restart.
//!
//! A task that is in the journal but has no container was never started. Recovery reports it as dropped or lost and
//! does not start it, so a crash can never launch a task twice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::v1;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::task_status::Reason;
use proffer_units::unix_time;

use super::executors::{self, Executor};
use super::status_updates::{self, StatusDraft};
use super::task::{Kill, SentToExecutor, Task, Termination};
use super::{
    Core, Effect, IdGenerator, Owner, Phase, Session, Settings, TaskName, Timestamp, checks, commands,
    container_events, stop, time_limit, volumes,
};
use crate::spec::{ContainerId, Recovered};
use crate::storage::checkpoint::record::{Boot, RecordBody};
use crate::storage::checkpoint::state::{SavedState, SavedTask};

impl Core {
    /// Restores the core from the journal. Also returns the containers that may still run: the agent's event loop must
    /// report each with [`Input::Recovered`](super::Input::Recovered).
    pub fn recover(
        settings: Settings,
        ids: Box<dyn IdGenerator>,
        saved: SavedState,
        effects: &mut Vec<Effect>,
    ) -> (Self, Vec<ContainerId>) {
        let rebooted = saved.boot.as_ref().is_some_and(|boot| *boot != settings.boot_id);
        if saved.boot.as_ref() != Some(&settings.boot_id) {
            let id = settings.boot_id.clone();
            effects.push(Effect::Checkpoint(RecordBody::Boot(Boot { id }).into()));
        }
        let mut checks = checks::Checks::default();
        let (mut tasks, mut executors, mut containers) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (name, saved) in saved.tasks {
            checks.restore(&name, &saved.launch, saved.checked.clone());
            let task = restore(saved);
            if !task.is_delegated() {
                containers.insert(task.container.clone(), Owner::Task(name.clone()));
            }
            tasks.insert(name, task);
        }
        for (name, saved) in saved.executors {
            let executor = Executor::restore(saved);
            containers.insert(executor.container.clone(), Owner::Executor(name.clone()));
            executors.insert(name, executor);
        }
        let mut core = Self {
            settings,
            ids,
            id: saved.agent.id,
            cluster: saved.agent.cluster,
            starts: saved.starts,
            unrecorded_start: None,
            session: Session::None,
            master_retries_updates: false,
            frameworks: saved.frameworks,
            containers,
            networks: BTreeMap::new(),
            tasks,
            executors,
            unreported_exits: Vec::new(),
            vacancies: Vec::new(),
            volumes: saved.volumes.map(volumes::migrate),
            unlisted_volumes: Vec::new(),
            applied_volumes: None,
            timers: BTreeSet::new(),
            checks,
            rebooted,
            terminated_counts: BTreeMap::new(),
            leaving: false,
        };
        let ended = core.tasks.iter().filter(|(_, task)| task.muted && !task.is_alive());
        for name in ended.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            core.remove_task(&name, effects);
        }
        executors::link_tasks(&mut core, effects);
        let tasks = core.tasks.values();
        let tasks = tasks.filter(|task| task.is_alive() && !task.is_delegated());
        let tasks = tasks.map(|task| task.container.clone());
        let executors = core.executors.values().filter(|executor| !executor.is_pod());
        let executors = executors.map(|executor| executor.container.clone());
        let alive = tasks.chain(executors).collect();
        (core, alive)
    }
}

/// Handles the recovered state of a task's container.
pub(super) fn recovered(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    container: &ContainerId,
    found: Recovered,
    effects: &mut Vec<Effect>,
) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    let Phase::Recovering { termination } = task.phase else {
        return;
    };
    match found {
        Recovered::Running { pid } => {
            effects.push(Effect::Watch(container.clone()));
            task.phase = match termination {
                Some(termination) => Phase::Terminating(Termination { pid, ..termination }),
                None => Phase::Running { pid },
            };
            let unreported = task.is_starting() && termination.is_none();
            stop::begin(core, now, name, effects);
            checks::resume(core, now, name);
            if unreported {
                status_updates::push(core, now, name, StatusDraft::new(v1::TaskState::TaskRunning), effects);
            }
        }
        Recovered::Exited(exit) => {
            if let Some(termination) = termination {
                task.phase = Phase::Terminating(termination);
            } else if let Some(ended_at) = exit.ended_at {
                let age = Duration::from_nanos(now.0).saturating_sub(unix_time::from_system_time(ended_at));
                time_limit::program_exited(core, now, name, age);
            }
            container_events::exited(core, now, name, container, &exit, effects);
        }
        Recovered::Unknown => {
            task.phase = Phase::Terminated;
            let draft = lost_status(core, name, termination);
            container_events::finish(core, now, name, container, draft, effects);
        }
    }
    core.set_timer(name);
}

fn restore(saved: SavedTask) -> Task {
    let mut task = Task::new(&saved.launch);
    task.latest = saved.latest().unwrap_or(v1::TaskState::TaskStaging);
    task.updates = saved.updates;
    task.muted = saved.muted;
    task.lifecycle = commands::restore(saved.lifecycle);
    task.phase = if task.latest.is_terminal() {
        Phase::Terminated
    } else if task.is_delegated() {
        Phase::Delegated {
            sent: SentToExecutor::Yes,
            killed: saved.termination.map(|(_, cause)| Kill {
                grace: Duration::ZERO,
                cause,
            }),
        }
    } else {
        let termination = saved.termination.map(Termination::restore);
        Phase::Recovering { termination }
    };
    task
}

pub(super) fn lost_status(core: &Core, name: &TaskName, termination: Option<Termination>) -> StatusDraft {
    let ran = core.tasks.get(name).is_some_and(|task| !task.is_starting());
    if let (Some(termination), false) = (termination, ran) {
        return container_events::cancelled_status(termination.cause);
    }
    // `TASK_RUNNING` is not synced, so after a reboot a task that looks unstarted may have run.
    let (state, detail) = match ran || core.rebooted {
        true => (v1::TaskState::TaskGone, "its container no longer exists"),
        false => (v1::TaskState::TaskDropped, "it had not been started"),
    };
    let message = match core.rebooted {
        true => format!("the agent's machine was rebooted: {detail}"),
        false => format!("the agent was restarted: {detail}"),
    };
    StatusDraft::new(state_or_lost(core, &name.framework, state))
        .by_agent(Reason::AgentRestarted)
        .with_message(message)
}

/// Returns `state`, or `TASK_LOST` if the framework lacks the `PARTITION_AWARE` capability.
pub(super) fn state_or_lost(core: &Core, framework: &str, state: v1::TaskState) -> v1::TaskState {
    match core.has_capability(framework, Capability::PartitionAware) {
        true => state,
        false => v1::TaskState::TaskLost,
    }
}

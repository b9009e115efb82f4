//! Handling of the events of a custom executor's container: the result of its launch, its recovery after an agent
//! restart, and its exit. When the container is gone, the executor's remaining tasks get a terminal status.

use proffer_proto::v1;
use proffer_proto::v1::task_status::Reason;

use super::super::status_updates::StatusDraft;
use super::super::task::Termination;
use super::super::{Core, Effect, ExecutorName, LaunchFailure, Timestamp, container_events, recover};
use super::{Phase, task_name, terminate};
use crate::spec::{Exit, Recovered};

/// Handles the result of the container's launch. If it failed, the exit status is reported as -1 (unknown).
pub(in crate::core) fn launched(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    result: Result<u32, LaunchFailure>,
    effects: &mut Vec<Effect>,
) {
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    let Phase::Launching { cancelled } = executor.phase else {
        return;
    };
    let container = executor.container.clone();
    match (result, cancelled) {
        (Ok(pid), None) => {
            executor.phase = Phase::Running { pid };
            effects.push(Effect::Watch(container));
            if executor.needs_resize {
                terminate::resize(core, name, effects);
            }
        }
        (Ok(pid), Some(cause)) => {
            executor.phase = Phase::Terminating(Termination::new(pid, cause, None));
            effects.push(Effect::Watch(container.clone()));
            effects.push(Effect::Destroy(container));
        }
        (Err(mut failure), cancelled) => {
            failure.message = format!("its executor failed to start: {}", failure.message);
            let draft = match cancelled {
                Some(cause) => container_events::cancelled_status(cause),
                None => container_events::failure_status(failure),
            };
            finish(core, now, name, -1, |_, _| draft.clone(), effects);
        }
    }
    core.set_executor_timer(name);
}

/// Handles the recovered state of the executor's container.
pub(in crate::core) fn recovered(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    found: Recovered,
    effects: &mut Vec<Effect>,
) {
    let resubscribe_timeout = core.settings.executors.reregistration;
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    let Phase::Recovering { termination } = executor.phase else {
        return;
    };
    match found {
        Recovered::Running { pid } => {
            effects.push(Effect::Watch(executor.container.clone()));
            executor.subscribe_deadline = Some(now.after(resubscribe_timeout));
            executor.phase = Phase::Running { pid };
            if let Some(termination) = termination {
                executor.phase = Phase::Terminating(Termination { pid, ..termination });
                effects.push(Effect::Terminate(executor.container.clone(), None));
            }
            // The previous agent process may have stopped before it adjusted the container's limits to the executor's
            // current tasks.
            terminate::resize(core, name, effects);
            core.set_executor_timer(name);
        }
        Recovered::Exited(exit) => {
            if let Some(termination) = termination {
                executor.phase = Phase::Terminating(termination);
            }
            exited(core, now, name, &exit, effects);
        }
        Recovered::Unknown => finish(
            core,
            now,
            name,
            -1,
            |core, task| recover::lost_status(core, task, termination),
            effects,
        ),
    }
}

pub(in crate::core) fn exited(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    exit: &Exit,
    effects: &mut Vec<Effect>,
) {
    let Some(executor) = core.executors.get(name) else {
        return;
    };
    let cause = match executor.phase {
        Phase::Terminating(termination) => Some(termination.cause),
        _ => None,
    };
    let status = exit.code.unwrap_or_else(|| -exit.signal.unwrap_or(1));
    let draft = |core: &Core, task: &super::TaskName| match cause
        .or_else(|| Some(core.tasks.get(task)?.pending_kill()?.cause))
    {
        Some(cause) => container_events::killed_status(cause, exit),
        None => exit_status(exit),
    };
    finish(core, now, name, status, draft, effects);
}

fn exit_status(exit: &Exit) -> StatusDraft {
    let task_draft = container_events::exit_status(exit);
    if exit.oom.is_some() {
        return task_draft;
    }
    let description = task_draft.message.unwrap_or_else(|| "exited with code 0".into());
    StatusDraft::new(v1::TaskState::TaskFailed)
        .by_agent(Reason::ExecutorTerminated)
        .with_message(format!("its executor {description}"))
}

/// Terminates the remaining tasks and releases the container.
fn finish(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    status: i32,
    draft: impl Fn(&Core, &super::TaskName) -> StatusDraft,
    effects: &mut Vec<Effect>,
) {
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    // Prevents a shutdown of the exited executor when its last task is removed.
    executor.subscribed = true;
    let (container, tasks) = (executor.container.clone(), executor.tasks.clone());
    for task in tasks {
        let task = task_name(name, &task);
        let draft = draft(core, &task);
        terminate::finish_delegated_task(core, now, &task, draft, effects);
    }
    effects.push(Effect::Release(container));
    terminate::forget(core, name, effects);
    terminate::report_exit(core, name, status, effects);
    super::super::terminate::leave_if_idle(core, effects);
}

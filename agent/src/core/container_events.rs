//! Handling of the events of a task's container: the progress and result of its launch, and its exit. Each handler
//! changes the task's phase and queues a status update for the framework.

use proffer_proto::internal::results::{ABORTED, NOT_STARTED, OVERLOADED};
use proffer_proto::lifecycle::SIGNAL_NAMES;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::{task_labels, v1};
use proffer_units::unix_time;

use super::executors::{self, Membership};
use super::status_updates::{self, StatusDraft};
use super::task::Termination;
use super::{
    Core, Effect, FailureKind, LaunchFailure, Phase, TaskName, Timestamp, cause_status, checks, stop, terminate,
    volumes,
};
use super::{refused_binds, refused_connections};
use crate::spec::{ContainerId, Exit, Oom, output_labels, scalar_resource};
use crate::storage::checkpoint::record::Cause;

pub(super) fn launched(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    container: &ContainerId,
    result: Result<u32, LaunchFailure>,
    effects: &mut Vec<Effect>,
) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    let Phase::Launching { cancelled } = task.phase else {
        return;
    };
    match (result, cancelled) {
        (Ok(pid), None) => {
            task.phase = Phase::Running { pid };
            effects.push(Effect::Watch(container.clone()));
            checks::start(core, now, name, effects);
            volumes::recheck_pending(core, name, effects);
            status_updates::push(core, now, name, StatusDraft::new(v1::TaskState::TaskRunning), effects);
        }
        (Ok(pid), Some(cause)) => {
            task.phase = Phase::Terminating(Termination::new(pid, cause, None));
            effects.push(Effect::Watch(container.clone()));
            effects.push(Effect::Destroy(container.clone()));
        }
        (Err(failure), cancelled) => {
            task.phase = Phase::Terminated;
            let not_started = match failure.kind {
                FailureKind::MayHaveRun => None,
                FailureKind::Overloaded if cancelled.is_none() => Some(OVERLOADED),
                _ => Some(ABORTED),
            };
            let draft = match cancelled {
                Some(cause) => cancelled_status(cause),
                None => failure_status(failure),
            };
            let draft = draft.with_label(NOT_STARTED, not_started);
            finish(core, now, name, container, draft, effects);
        }
    }
    core.set_timer(name);
}

/// Reports the progress of an image pull as `TASK_STARTING`.
pub(super) fn report_launch_progress(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    text: String,
    effects: &mut Vec<Effect>,
) {
    let is_waiting = |task: &super::Task| task.phase == Phase::Launching { cancelled: None };
    if core.tasks.get(name).is_some_and(is_waiting) {
        let mut draft = StatusDraft::new(v1::TaskState::TaskStarting).with_message(text);
        draft.source = v1::task_status::Source::Agent;
        status_updates::push(core, now, name, draft, effects);
    }
}

pub(super) fn exited(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    container: &ContainerId,
    exit: &Exit,
    effects: &mut Vec<Effect>,
) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    if task.phase == Phase::Terminated {
        return;
    }
    if task.executor.is_none() && !task.muted {
        status_updates::report_resources_freed(core, name, effects);
    }
    let Some(task) = core.tasks.get_mut(name) else { return };
    let never_ran = task.is_starting();
    let mut draft = match task.phase {
        Phase::Terminating(Termination {
            cause, kill_at: None, ..
        }) if never_ran => cancelled_status(cause),
        Phase::Terminating(termination) => killed_status(termination.cause, exit),
        _ => exit_status(exit),
    };
    draft = super::outputs::amend(draft, exit);
    draft.exit_status = exit.wait_status();
    draft.at = exit
        .ended_at
        .map(|at| Timestamp(0).after(unix_time::from_system_time(at)));
    stop::report_failure(task, &mut draft);
    let is_unhealthy = matches!(task.phase, Phase::Terminating(termination) if termination.cause == Cause::Unhealthy);
    refused_binds::explain(&mut draft, exit.refused_binds.as_ref(), is_unhealthy);
    refused_binds::explain(&mut draft, exit.refused_connections.as_deref(), is_unhealthy);
    task.phase = Phase::Terminated;
    if let Some(refused) = exit.refused_connections.as_deref() {
        refused_connections::record(core, container, refused.clone());
    }
    if let Some(refused) = &exit.refused_binds {
        refused_binds::record(core, container, refused.clone());
    }
    finish(core, now, name, container, with_usage(draft, exit), effects);
}

/// Adds labels to the status: the CPU time, the peak memory, and how many bytes of the task's output were stored and
/// lost. The counts are not written to the sandbox, because its disk may be full.
fn with_usage(mut draft: StatusDraft, exit: &Exit) -> StatusDraft {
    if let Some(loss) = exit.output_lost_bytes.map(output_labels::describe_loss) {
        draft.message = Some(match draft.message {
            Some(message) => format!("{message}; {loss}"),
            None => loss,
        });
    }
    draft
        .with_label(task_labels::CPU_TIME, exit.cpu_usec)
        .with_label(task_labels::MEMORY_PEAK, exit.memory_peak_bytes)
        .with_label(output_labels::BYTES, exit.output_bytes)
        .with_label(output_labels::LOST_BYTES, exit.output_lost_bytes)
}

/// Sends the terminal update and releases the container.
pub(super) fn finish(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    container: &ContainerId,
    draft: StatusDraft,
    effects: &mut Vec<Effect>,
) {
    let member = Membership::find(core, name);
    let succeeded = draft.state == v1::TaskState::TaskFinished;
    status_updates::push(core, now, name, draft, effects);
    effects.push(Effect::Release(container.clone()));
    core.set_timer(name);
    if let Some(member) = member {
        executors::task_terminated(core, now, &member, succeeded, effects);
    }
    terminate::leave_if_idle(core, effects);
}

pub(super) fn cancelled_status(cause: Cause) -> StatusDraft {
    let (state, reason, message) = cause_status(cause);
    StatusDraft::new(state)
        .by_agent(reason.unwrap_or(Reason::TaskKilledDuringLaunch))
        .with_message(format!("{message} before it ran"))
}

pub(super) fn killed_status(cause: Cause, exit: &Exit) -> StatusDraft {
    let (state, reason, message) = cause_status(cause);
    let mut draft = StatusDraft::new(state).with_message(format!("{message}; {}", describe(exit)));
    draft.reason = reason;
    draft
}

pub(super) fn failure_status(failure: LaunchFailure) -> StatusDraft {
    let (state, reason) = match failure.kind {
        FailureKind::Failed | FailureKind::Overloaded | FailureKind::MayHaveRun => {
            (v1::TaskState::TaskFailed, Reason::ContainerLaunchFailed)
        }
        FailureKind::Unauthorized => (v1::TaskState::TaskError, Reason::TaskUnauthorized),
        FailureKind::NoRoom => (v1::TaskState::TaskDropped, Reason::ContainerLimitationDisk),
        FailureKind::Invalid => (v1::TaskState::TaskError, Reason::TaskInvalid),
    };
    StatusDraft::new(state).by_agent(reason).with_message(failure.message)
}

pub(super) fn exit_status(exit: &Exit) -> StatusDraft {
    if exit.code == Some(0) {
        return StatusDraft::new(v1::TaskState::TaskFinished);
    }
    if let Some(oom) = exit.oom {
        return oom_status(oom, exit);
    }
    let mut description = describe(exit);
    if exit.is_oom_outside {
        description = format!("{description}; the host ran out of memory, not the task: its own limit was not reached");
    }
    let mut draft = StatusDraft::new(v1::TaskState::TaskFailed).with_message(description);
    if exit.lost {
        return draft.by_agent(Reason::ExecutorTerminated);
    }
    draft.reason = Some(Reason::CommandExecutorFailed);
    draft
}

fn oom_status(oom: Oom, exit: &Exit) -> StatusDraft {
    let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let message = format!(
        "out of memory: the limit is {:.1} MiB and {:.1} MiB were used; {}",
        mebibytes(oom.limit_bytes),
        mebibytes(oom.used_bytes),
        describe(exit)
    );
    let mut draft = StatusDraft::new(v1::TaskState::TaskFailed)
        .by_agent(Reason::ContainerLimitationMemory)
        .with_message(message);
    let used = scalar_resource("mem", (mebibytes(oom.used_bytes) * 1000.0).round() / 1000.0);
    draft.limitation = Some(v1::TaskResourceLimitation { resources: vec![used] });
    draft
}

/// Released streaming schedulers parse `exited with code`, `by signal` and `its supervisor died` from this text.
fn describe(exit: &Exit) -> String {
    match (exit.code, exit.signal) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => format!("ended by signal {}", signal_name(signal)),
        (None, None) => "terminated when its supervisor died; the exit code is unknown".into(),
    }
}

fn signal_name(signal: i32) -> String {
    match signal {
        1..=13 | 15 | 31 => format!("{signal} (SIG{})", SIGNAL_NAMES[signal as usize - 1]),
        _ => signal.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_descriptions_keep_the_text_that_released_schedulers_parse() {
        for (code, signal, text) in [
            (Some(3), None, "exited with code 3"),
            (None, Some(9), "by signal 9"),
            (None, None, "its supervisor died"),
        ] {
            let description = describe(&Exit {
                code,
                signal,
                ..Exit::default()
            });
            assert!(description.contains(text), "{description}");
        }
    }
}

//! The graceful part of a task's termination: its before-stop command, then its stop signal.
//!
//! The *before-stop command* is an optional shell command that runs in the task's container. It may use four fifths of
//! the grace period. The signal follows whether or not the command succeeds, so the program always has time to shut
//! down. If an agent restart interrupts the command, it runs again.

use std::time::Duration;

use proffer_proto::lifecycle::{BEFORE_STOP_VARIABLE, STOP_SIGNAL_LABEL, StopReason, parse_signal};
use proffer_proto::{secrets, v1};

use super::commands::{self, CommandKind, CommandResult};
use super::status_updates::StatusDraft;
use super::{Core, Effect, Phase, Task, TaskName, Timestamp};
use crate::spec::task_label;
use crate::storage::checkpoint::record::{Cause, CommandOutcome};

/// Returns the validation error of a task's stop signal, if any.
pub(super) fn validate(task: &v1::TaskInfo) -> Option<String> {
    let text = task_label(task, STOP_SIGNAL_LABEL)?;
    parse_signal(text).is_none().then(|| {
        let text = text.escape_debug();
        format!("labels: {STOP_SIGNAL_LABEL} is `{text}`; it must be a signal name or number, such as INT or 2")
    })
}

/// Starts or resumes the graceful stop of a terminating task.
pub(super) fn begin(core: &mut Core, now: Timestamp, name: &TaskName, effects: &mut Vec<Effect>) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    let Phase::Terminating(termination) = task.phase else {
        return;
    };
    let timeout = command_timeout(now, termination.kill_at.unwrap_or(now));
    let is_due = task.lifecycle.before_stop.is_none() && !timeout.is_zero();
    let Some(command) = before_stop(&task.info).filter(|_| is_due).map(str::to_owned) else {
        return signal(task, effects);
    };
    let reason = match termination.cause {
        Cause::Killed | Cause::Preempted if task.lifecycle.is_removed() => StopReason::Remove,
        _ => StopReason::Restart,
    };
    task.signal_at = Some(now.after(timeout));
    commands::start(core, name, CommandKind::BeforeStop(reason), command, timeout, effects);
}

/// Moves the deadline of a running before-stop command, after the grace period was shortened.
pub(super) fn shorten_command_deadline(task: &mut Task, now: Timestamp, kill_at: Timestamp) {
    let deadline = now.after(command_timeout(now, kill_at));
    task.signal_at = task.signal_at.map(|at| at.min(deadline));
}

/// Sends the signal if the before-stop command has reached its deadline.
pub(super) fn expire(core: &mut Core, now: Timestamp, name: &TaskName, effects: &mut Vec<Effect>) {
    let deadline = core.tasks.get(name).and_then(|task| task.signal_at);
    if deadline.is_some_and(|at| at <= now) {
        let result = CommandResult::failed("timed out, because the grace period was about to end");
        command_finished(core, name, result, effects);
    }
}

/// Records the result of the before-stop command, and sends the signal.
pub(super) fn command_finished(core: &mut Core, name: &TaskName, result: CommandResult, effects: &mut Vec<Effect>) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    if task.signal_at.take().is_none() || !task.is_alive() {
        return;
    }
    // A command that stops the program is killed with the container, which does not count as a failure.
    let error = result.error.filter(|_| !result.has_container_exited);
    if let Some(error) = &error {
        tracing::warn!(
            framework_id = name.framework,
            task_id = name.task,
            error,
            "the before-stop command failed"
        );
    }
    let output = result.output;
    task.lifecycle.before_stop = Some(CommandOutcome { error, output });
    effects.push(commands::checkpoint_lifecycle(name, task));
    signal(task, effects);
    core.set_timer(name);
}

/// Adds the failure of the before-stop command to a terminal status. The command's output goes into the field `data`,
/// which only callers with the `read` permission see.
pub(super) fn report_failure(task: &Task, draft: &mut StatusDraft) {
    let Some(CommandOutcome {
        error: Some(error),
        output,
    }) = &task.lifecycle.before_stop
    else {
        return;
    };
    let message = draft.message.take().unwrap_or_default();
    draft.message = Some(format!("{message}; its before-stop command failed: {error}"));
    draft.data = (!output.is_empty()).then(|| output.clone().into_bytes());
}

fn signal(task: &Task, effects: &mut Vec<Effect>) {
    let signal = task_label(&task.info, STOP_SIGNAL_LABEL).and_then(parse_signal);
    effects.push(Effect::Terminate(task.container.clone(), signal));
}

fn command_timeout(now: Timestamp, kill_at: Timestamp) -> Duration {
    Duration::from_nanos(kill_at.0.saturating_sub(now.0) / 5 * 4)
}

fn before_stop(task: &v1::TaskInfo) -> Option<&str> {
    let variables = &task.command.as_ref()?.environment.as_ref()?.variables;
    let variable = variables
        .iter()
        .rfind(|variable| variable.name == BEFORE_STOP_VARIABLE)?;
    secrets::variable(variable).ok().filter(|command| !command.is_empty())
}

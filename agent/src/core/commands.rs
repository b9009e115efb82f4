//! The life cycle requests that schedulers send for their tasks ([`proffer_proto::lifecycle`]): run a command in the
//! task's container, set the reason for its stop, or query the size of its volume.
//!
//! A request's ID is in the journal before its command starts, so a repeated request does not run the command twice,
//! even after an agent restart. The master sets the framework ID of a request, so a framework reaches only its own tasks.

use std::time::Duration;

use proffer_proto::internal::link::{ExecutorMessage, FrameworkMessage, agent_message};
use proffer_proto::lifecycle::{COMMAND_BYTES_MAX, EXECUTOR_ID, REQUEST_ID_BYTES_MAX, Reply, Request, StopReason};
use proffer_proto::v1;

use super::{Core, Effect, Task, TaskName, volumes};
use crate::spec::ContainerId;
use crate::storage::checkpoint::record::{CommandOutcome, Lifecycle, RecordBody, RequestedCommand, TaskLifecycle};

/// The number of requests that are kept for each task, for deduplication.
const REQUEST_HISTORY_MAX: usize = 16;
/// The number of requested commands that may run at once in one task.
const RUNNING_MAX: usize = 4;

/// A shell line to run in a task's container.
#[derive(Debug, Clone, PartialEq)]
pub struct CommandRequest {
    pub container: ContainerId,
    /// The task's framework, which supplies the default user.
    pub framework: v1::FrameworkInfo,
    pub task: v1::TaskInfo,
    pub kind: CommandKind,
    pub command: String,
    pub timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandKind {
    BeforeStop(StopReason),
    /// A scheduler's request with this ID.
    Requested(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandResult {
    /// Why the command failed. It never contains the command's output.
    pub error: Option<String>,
    /// The end of stdout and stderr, which is never logged.
    pub output: String,
    /// True if the command was killed because the container exited.
    pub has_container_exited: bool,
}

impl CommandResult {
    pub fn failed(error: impl Into<String>) -> Self {
        Self {
            error: Some(error.into()),
            ..Self::default()
        }
    }
}

/// Handles a framework message for [`EXECUTOR_ID`].
pub(super) fn handle_request(core: &mut Core, message: FrameworkMessage, effects: &mut Vec<Effect>) {
    let framework = message.framework_id.value;
    match Request::decode(&message.data) {
        Some(Request::Run {
            task_id,
            id,
            command,
            timeout_ms,
        }) => {
            let name = TaskName::new(framework, task_id);
            run(core, &name, id, command, Duration::from_millis(timeout_ms), effects);
        }
        Some(Request::SetStopReason { task_id, reason }) => {
            let name = TaskName::new(&framework, &task_id);
            let is_removed = reason == StopReason::Remove;
            if let Some(task) = core.tasks.get_mut(&name)
                && task.lifecycle.is_removed() != is_removed
            {
                task.lifecycle.is_removed = Some(is_removed);
                effects.push(checkpoint_lifecycle(&name, task));
            }
            reply(core, &framework, &Reply::StopReasonSet { task_id, reason }, effects);
        }
        Some(Request::GetVolumeSize { task_id, volume_id }) => {
            if let Some(size) = volumes::size_reply(core, TaskName::new(&framework, task_id), volume_id) {
                reply(core, &framework, &size, effects);
            }
        }
        None => tracing::debug!(framework_id = framework, "ignored an invalid life cycle request"),
    }
}

fn run(core: &mut Core, name: &TaskName, id: String, command: String, timeout: Duration, effects: &mut Vec<Effect>) {
    let Some(task) = core.tasks.get_mut(name) else {
        return reply_with_outcome(core, name, id, failure("the task is not running"), effects);
    };
    if let Some(known) = task.lifecycle.commands.iter().find(|known| known.id == id) {
        if let Some(outcome) = known.outcome.clone() {
            reply_with_outcome(core, name, id, outcome, effects);
        }
        return;
    }
    if let Some(problem) = validate(task, &id, &command) {
        return reply_with_outcome(core, name, id, failure(problem), effects);
    }
    let commands = &mut task.lifecycle.commands;
    if commands.len() >= REQUEST_HISTORY_MAX
        && let Some(oldest) = commands.iter().position(|known| known.outcome.is_some())
    {
        commands.remove(oldest);
    }
    commands.push(RequestedCommand {
        id: id.clone(),
        outcome: None,
    });
    effects.push(checkpoint_lifecycle(name, task));
    start(core, name, CommandKind::Requested(id), command, timeout, effects);
}

/// Returns why a requested command cannot start, if it cannot.
fn validate(task: &Task, id: &str, command: &str) -> Option<String> {
    let running = task.lifecycle.commands.iter().filter(|known| known.outcome.is_none());
    if id.len() > REQUEST_ID_BYTES_MAX {
        Some(format!("id: exceeds the limit of {REQUEST_ID_BYTES_MAX} bytes"))
    } else if command.is_empty() || command.len() > COMMAND_BYTES_MAX || command.contains('\0') {
        Some(format!("command: must have 1 to {COMMAND_BYTES_MAX} bytes, and no NUL"))
    } else if task.is_delegated() {
        Some("a task of a custom executor has no container of its own".into())
    } else if !task.is_running() {
        Some("the task is not running".into())
    } else if running.count() >= RUNNING_MAX {
        Some(format!("too many running commands: the limit is {RUNNING_MAX}"))
    } else {
        None
    }
}

pub(super) fn start(
    core: &Core,
    name: &TaskName,
    kind: CommandKind,
    command: String,
    timeout: Duration,
    effects: &mut Vec<Effect>,
) {
    let (Some(task), Some(framework)) = (core.tasks.get(name), core.frameworks.get(&name.framework)) else {
        return;
    };
    effects.push(Effect::RunCommand(Box::new(CommandRequest {
        container: task.container.clone(),
        framework: framework.clone(),
        task: task.info.clone(),
        kind,
        command,
        timeout,
    })));
}

/// Records the result of a requested command, and replies.
pub(super) fn finished(core: &mut Core, name: &TaskName, id: String, result: CommandResult, effects: &mut Vec<Effect>) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    let Some(known) = task.lifecycle.commands.iter_mut().find(|known| known.id == id) else {
        return;
    };
    let CommandResult { error, output, .. } = result;
    let outcome = CommandOutcome { error, output };
    known.outcome = Some(outcome.clone());
    effects.push(checkpoint_lifecycle(name, task));
    reply_with_outcome(core, name, id, outcome, effects);
}

/// Fails the commands that were killed with the previous agent process.
pub(super) fn restore(mut lifecycle: Lifecycle) -> Lifecycle {
    for known in lifecycle.commands.iter_mut().filter(|known| known.outcome.is_none()) {
        known.outcome = Some(failure("the agent restarted while the command ran"));
    }
    lifecycle
}

/// Returns the effect that journals a task's life cycle state. No fsync is needed: the task does not survive a reboot.
pub(super) fn checkpoint_lifecycle(name: &TaskName, task: &Task) -> Effect {
    let record = TaskLifecycle {
        task: name.clone(),
        lifecycle: task.lifecycle.clone(),
    };
    Effect::Write(RecordBody::Lifecycle(record).into())
}

fn failure(error: impl Into<String>) -> CommandOutcome {
    CommandOutcome {
        error: Some(error.into()),
        output: String::new(),
    }
}

fn reply_with_outcome(core: &Core, name: &TaskName, id: String, outcome: CommandOutcome, effects: &mut Vec<Effect>) {
    let ran = Reply::Ran {
        task_id: name.task.clone(),
        id,
        error: outcome.error,
        output: outcome.output,
    };
    reply(core, &name.framework, &ran, effects);
}

fn reply(core: &Core, framework: &str, reply: &Reply, effects: &mut Vec<Effect>) {
    let message = ExecutorMessage {
        framework_id: framework.into(),
        executor_id: EXECUTOR_ID.into(),
        data: reply.encode(),
    };
    core.send_if_registered(agent_message::Body::ExecutorMessage(message), effects);
}

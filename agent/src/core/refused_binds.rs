//! Reporting of refused binds: `bind(2)` calls that the `ports` isolator denied, because the port is not allocated to
//! the task. They appear in a log line, and in a label on the task's status updates.

use proffer_proto::v1;

use super::status_updates::{self, StatusDraft};
use super::{Core, Effect, Owner, Timestamp};
use crate::spec::{ContainerId, RefusedBinds};

/// Handles the refused binds of a running container. The tasks of a custom executor get no update, because their
/// updates come from the executor.
pub(super) fn report(
    core: &mut Core,
    now: Timestamp,
    container: &ContainerId,
    refused: RefusedBinds,
    effects: &mut Vec<Effect>,
) {
    record(core, container, refused);
    let Some(Owner::Task(name)) = core.containers.get(container).cloned() else {
        return;
    };
    let task = core.tasks.get(&name).filter(|task| task.is_running());
    if let Some(refused) = task.and_then(|task| task.refused_binds.as_ref()) {
        let draft = StatusDraft::new(v1::TaskState::TaskRunning).with_message(refused.to_string());
        status_updates::push(core, now, &name, draft, effects);
    }
}

/// Logs the refused binds, and keeps them for all later updates of the container's task.
pub(super) fn record(core: &mut Core, container: &ContainerId, refused: RefusedBinds) {
    match core.containers.get(container) {
        Some(Owner::Task(name)) => {
            let Some(task) = core.tasks.get_mut(name) else { return };
            if task.refused_binds.as_ref() != Some(&refused) {
                tracing::warn!(
                    framework_id = name.framework,
                    task_id = name.task,
                    reason = %refused,
                    "denied bind() to a port that is not allocated to the task"
                );
                task.refused_binds = Some(refused);
            }
        }
        Some(Owner::Executor(name)) => {
            let (framework_id, executor_id) = (&name.framework, &name.executor);
            tracing::warn!(
                framework_id,
                executor_id,
                reason = %refused,
                "denied bind() to a port that is not allocated to the executor or its tasks"
            );
        }
        None => {}
    }
}

/// Adds refused binds or connections to the message of a task that failed, or that its health check killed.
pub(super) fn explain(draft: &mut StatusDraft, refused: Option<&impl std::fmt::Display>, is_unhealthy: bool) {
    if let (Some(message), Some(refused)) = (&mut draft.message, refused)
        && (is_unhealthy || draft.state == v1::TaskState::TaskFailed)
    {
        *message = format!("{message}; {refused}");
    }
}

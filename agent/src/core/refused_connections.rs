//! Reporting of connections that private ports have refused: a log line, and a label on the task's status updates.

use proffer_proto::v1;

use super::status_updates::{self, StatusDraft};
use super::{Core, Effect, Owner, Timestamp};
use crate::spec::{ContainerId, RefusedConnections};

/// Handles the refused connections of a running container. The tasks of a custom executor get no update.
pub(super) fn report(
    core: &mut Core,
    now: Timestamp,
    container: &ContainerId,
    refused: RefusedConnections,
    effects: &mut Vec<Effect>,
) {
    let draft = StatusDraft::new(v1::TaskState::TaskRunning).with_message(refused.to_string());
    record(core, container, refused);
    if let Some(Owner::Task(name)) = core.containers.get(container).cloned()
        && core.tasks.get(&name).is_some_and(|task| task.is_running())
    {
        status_updates::push(core, now, &name, draft, effects);
    }
}

/// Logs the refused connections, and keeps them for all later updates of the container's task.
pub(super) fn record(core: &mut Core, container: &ContainerId, refused: RefusedConnections) {
    let (framework_id, id) = match core.containers.get(container) {
        Some(Owner::Task(name)) => {
            let Some(task) = core.tasks.get_mut(name) else { return };
            if task.refused_connections.replace(refused.clone()).as_ref() == Some(&refused) {
                return;
            }
            (&name.framework, &name.task)
        }
        Some(Owner::Executor(name)) => (&name.framework, &name.executor),
        None => return,
    };
    tracing::warn!(framework_id, task_id = id, reason = %refused, "denied a connection to a private port");
}

//! The executor protocol: calls from custom executors to the agent, and events from the agent to them. A custom
//! executor is a framework's own program that runs tasks inside its container.

use std::collections::VecDeque;
use std::time::Duration;

use proffer_proto::internal::link::{ExecutorMessage, FrameworkMessage, agent_message};
use proffer_proto::limits::{DESCRIPTION_BYTES_MAX, check_size};
use proffer_proto::v1::executor::{Call, Event, call, event};
use proffer_proto::{abridge, v1};
use prost::Message as _;

use super::super::task::{SentToExecutor, Task};
use super::super::{
    Core, Effect, ExecutorName, Phase as TaskPhase, TaskName, Timestamp, cause_status, container_events, status_updates,
};
use super::{Executor, Membership, Phase, task_name, terminate, update_share};
use crate::spec::ContainerId;

const UUID_BYTES: usize = 16;
/// The limit on the total size of one task's status updates that its scheduler has not acknowledged. Small and terminal
/// updates are exempt.
const PENDING_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Clone)]
pub struct ExecutorCall {
    /// The ID that the event loop gave this call, to match the response to it.
    pub request: u64,
    /// For SUBSCRIBE, the ID of the event stream that the call opens.
    pub stream: Option<u64>,
    /// The caller's bearer token; empty if it sent none.
    pub token: String,
    /// The caller's container, if the kernel reports it.
    pub container: Option<ContainerId>,
    pub call: Call,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// Determines the status code.
    pub kind: RejectionKind,
    /// The error, and the accepted values.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionKind {
    /// The caller lacks the executor's token. HTTP 401.
    Unauthenticated,
    /// The executor is not subscribed. HTTP 403.
    NotSubscribed,
    /// The call is invalid. HTTP 400.
    Invalid,
}

pub(in crate::core) fn call(core: &mut Core, now: Timestamp, incoming: ExecutorCall, effects: &mut Vec<Effect>) {
    let request = incoming.request;
    if let Err(rejection) = dispatch(core, now, incoming, effects) {
        effects.push(Effect::Respond(request, Err(rejection)));
    }
}

/// Handles a call, and emits the response if the call succeeds. [`call`] emits error responses.
fn dispatch(
    core: &mut Core,
    now: Timestamp,
    incoming: ExecutorCall,
    effects: &mut Vec<Effect>,
) -> Result<(), Rejection> {
    use call::Type;
    let ExecutorCall {
        request,
        stream,
        token,
        container,
        call,
    } = incoming;
    let kind = call.r#type();
    let name = ExecutorName::new(call.framework_id.value, call.executor_id.value);
    let executor = core
        .executors
        .get(&name)
        .filter(|executor| authenticate(&token, container.as_ref(), executor));
    let Some(executor) = executor else {
        let message = "`authorization` does not hold the token of this executor; send `Bearer` and the value of \
         MESOS_EXECUTOR_AUTHENTICATION_TOKEN, which is valid while the executor runs. Callers in the \
         executor's own container need no token if the kernel reports their cgroup";
        return Err(rejection(RejectionKind::Unauthenticated, message));
    };
    if kind != Type::Subscribe && !executor.is_subscribed() {
        let message = "the executor is not subscribed; send SUBSCRIBE first";
        return Err(rejection(RejectionKind::NotSubscribed, message));
    }
    let missing = |field: &str| invalid(format!("`{field}` is missing; the field is required"));
    match kind {
        Type::Subscribe => {
            let Some(stream) = stream else {
                return Err(invalid("`type` is SUBSCRIBE, which needs its own stream".into()));
            };
            let subscribe = call.subscribe.unwrap_or_default();
            effects.push(Effect::Respond(request, Ok(())));
            handle_subscribe(core, now, &name, stream, subscribe, effects);
        }
        Type::Update => {
            let update = call.update.ok_or_else(|| missing("update"))?;
            handle_update(core, now, &name, update.status, effects)?;
            effects.push(Effect::Respond(request, Ok(())));
        }
        Type::Message => {
            let message = call.message.ok_or_else(|| missing("message"))?;
            effects.push(Effect::Respond(request, Ok(())));
            let message = ExecutorMessage {
                framework_id: name.framework.into(),
                executor_id: name.executor.into(),
                data: message.data,
            };
            core.send_if_registered(agent_message::Body::ExecutorMessage(message), effects);
        }
        Type::Heartbeat => effects.push(Effect::Respond(request, Ok(()))),
        Type::Unknown => {
            let message = "`type` is missing, or UNKNOWN; accepted: SUBSCRIBE, UPDATE, MESSAGE or HEARTBEAT";
            return Err(invalid(message.into()));
        }
    }
    Ok(())
}

/// Authenticates a caller as an executor. It must either present the token and not be in another container, or present
/// none and be in the executor's container. No caller can authenticate as a pod.
fn authenticate(token: &str, container: Option<&ContainerId>, executor: &Executor) -> bool {
    let is_authenticated = match token {
        "" => container == Some(&executor.container),
        token => {
            constant_time_eq(token.as_bytes(), executor.token.as_bytes())
                && container.is_none_or(|container| *container == executor.container)
        }
    };
    is_authenticated && !executor.is_pod()
}

/// Compares two byte strings in constant time. The comparison in `proffer_identity` cannot be used here: it draws
/// random numbers, and the agent's state machine must be deterministic.
pub(crate) fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    let difference = left.iter().zip(right).fold(0, |bits, (a, b)| bits | (a ^ b));
    left.len() == right.len() && difference == 0
}

/// Handles a first or repeated subscription, and replays the events that the executor missed.
fn handle_subscribe(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    stream: u64,
    subscribe: call::Subscribe,
    effects: &mut Vec<Effect>,
) {
    let agent_info = core.agent_info();
    let framework_info = core.frameworks.get(&name.framework).cloned().unwrap_or_default();
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    tracing::info!(
        framework_id = name.framework,
        executor_id = name.executor,
        "executor subscribed"
    );
    if let Some(old) = executor.stream.replace(stream) {
        effects.push(Effect::CloseExecutor(old));
    }
    executor.subscribed = true;
    let subscribed = event::Subscribed {
        executor_info: executor.info.clone(),
        framework_info,
        agent_info,
        container_id: Some(executor.container.to_wire()),
    };
    let mut event = new_event(event::Type::Subscribed);
    event.subscribed = Some(subscribed);
    effects.push(send_event(stream, event));
    for update in subscribe.unacknowledged_updates {
        let status = update.status;
        let (task_id, uuid) = (status.task_id.clone(), status.uuid.clone());
        let known = core.tasks.contains_key(&task_name(name, &task_id.value));
        if let Err(rejection) = handle_update(core, now, name, status, effects) {
            tracing::warn!(executor_id = name.executor, %task_id, message = rejection.message, "ignored an invalid update from a resubscribing executor");
            if let (false, Some(uuid)) = (known, uuid) {
                // A task is forgotten only after its last update was acknowledged.
                effects.push(send_event(stream, acknowledged(task_id, uuid)));
            }
        }
    }
    let received: Vec<String> = subscribe
        .unacknowledged_tasks
        .into_iter()
        .map(|task| task.task_id.value)
        .collect();
    reconcile_tasks(core, now, name, &received, effects);
    core.set_executor_timer(name);
    deliver_tasks(core, name, effects);
    resend_kills(core, name, stream, effects);
    if let Some(Phase::Terminating(_)) = core.executors.get(name).map(|executor| executor.phase) {
        effects.push(shut_down(stream));
    }
}

/// Reconciles the tasks sent to the executor with those that it reports as `received`. A broken stream or an agent
/// restart can lose a task.
fn reconcile_tasks(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    received: &[String],
    effects: &mut Vec<Effect>,
) {
    let mut queue = Vec::new();
    let mut killed = Vec::new();
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    for id in &executor.tasks {
        let task_name = task_name(name, id);
        let Some(task) = core.tasks.get_mut(&task_name) else {
            continue;
        };
        let TaskPhase::Delegated { sent, killed: kill } = &mut task.phase else {
            continue;
        };
        // An update from the executor proves that it received the task.
        if *sent == SentToExecutor::No || task.latest != v1::TaskState::TaskStaging {
            continue;
        }
        *sent = if received.contains(id) {
            SentToExecutor::Yes
        } else {
            SentToExecutor::No
        };
        match (*sent, kill) {
            (SentToExecutor::Yes, _) => {}
            (_, Some(kill)) => killed.push((task_name, kill.cause)),
            (_, None) => queue.push((task.launched_at, id.clone())),
        }
    }
    queue.sort();
    // They are older than the tasks that were never sent.
    executor.queue.splice(..0, queue.into_iter().map(|(_, id)| id));
    let needs_resize = !killed.is_empty();
    for (name, cause) in killed {
        let draft = container_events::cancelled_status(cause);
        terminate::finish_delegated_task(core, now, &name, draft, effects);
    }
    if needs_resize {
        terminate::resize(core, name, effects);
    }
}

/// Sends the queued tasks to a subscribed executor, each task group in one event.
pub(super) fn deliver_tasks(core: &mut Core, name: &ExecutorName, effects: &mut Vec<Effect>) {
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    let Some(stream) = executor.stream else { return };
    let mut group: Option<(String, Vec<v1::TaskInfo>)> = None;
    for id in std::mem::take(&mut executor.queue) {
        let Some(task) = core.tasks.get_mut(&task_name(name, &id)) else {
            continue;
        };
        let TaskPhase::Delegated { sent, .. } = &mut task.phase else {
            continue;
        };
        *sent = SentToExecutor::Yes;
        if group.as_ref().map(|(name, _)| name) != task.group.as_ref() {
            launch_group(stream, group.take(), effects);
        }
        match (&task.group, &mut group) {
            (None, _) => {
                let (mut event, task) = (new_event(event::Type::Launch), task.info.clone());
                event.launch = Some(event::Launch { task });
                effects.push(send_event(stream, event));
            }
            (Some(_), Some((_, tasks))) => tasks.push(task.info.clone()),
            (Some(name), None) => group = Some((name.clone(), vec![task.info.clone()])),
        }
    }
    launch_group(stream, group, effects);
}

fn launch_group(stream: u64, group: Option<(String, Vec<v1::TaskInfo>)>, effects: &mut Vec<Effect>) {
    if let Some((_, tasks)) = group {
        let (mut event, task_group) = (new_event(event::Type::LaunchGroup), v1::TaskGroupInfo { tasks });
        event.launch_group = Some(event::LaunchGroup { task_group });
        effects.push(send_event(stream, event));
    }
}

/// Resends the kills that the executor may have missed.
fn resend_kills(core: &Core, name: &ExecutorName, stream: u64, effects: &mut Vec<Effect>) {
    let Some(executor) = core.executors.get(name) else {
        return;
    };
    for id in &executor.tasks {
        let task = core.tasks.get(&task_name(name, id));
        effects.extend(
            task.and_then(Task::pending_kill)
                .map(|pending| kill(stream, id, pending.grace)),
        );
    }
}

fn handle_update(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    status: v1::TaskStatus,
    effects: &mut Vec<Effect>,
) -> Result<(), Rejection> {
    let task_name = task_name(name, &status.task_id.value);
    let uuid = check(&status)?;
    let Some(task) = core
        .tasks
        .get(&task_name)
        .filter(|task| task.executor.as_ref() == Some(&name.executor))
    else {
        return Err(invalid(format!(
            "`update.status.task_id` is {:?}, which is not a task of this executor",
            task_name.task
        )));
    };
    let task_id = status.task_id.clone();
    let stream = core.executors.get(name).and_then(|executor| executor.stream);
    let is_pending = task.updates.iter().any(|update| update.uuid.as_ref() == Some(&uuid));
    if is_pending || task.acknowledged_uuids.contains(&uuid) {
        // A duplicate: the executor missed the acknowledgement.
        effects.extend(stream.map(|stream| send_event(stream, acknowledged(task_id, uuid))));
        return Ok(());
    }
    let status = fail_oversized_result(status);
    check_update_size(&status, &task.updates)?;
    let delegated = core.tasks.values().filter(|task| task.is_delegated());
    let all = delegated.map(|task| (&task.info, &task.updates));
    if let Err(exceeded) = update_share::check(&status, (&task.info, &task.updates), all) {
        let text = format!(
            "{} of this agent are limited, and {exceeded} bytes; the schedulers must acknowledge them",
            update_share::NAME
        );
        effects.push(Effect::AtShare(exceeded.tenant, update_share::NAME, text.clone()));
        return Err(invalid(text));
    }
    let Some(TaskPhase::Delegated { sent, .. }) = core.tasks.get_mut(&task_name).map(|task| &mut task.phase) else {
        return Err(invalid(format!(
            "`update.status.state` is {}, but the task has already reached a terminal state",
            status.state().as_str_name()
        )));
    };
    *sent = SentToExecutor::Yes;
    let state = status.state();
    let member = Membership::find(core, &task_name);
    let status = fill_in_status(core, now, &task_name, name, status);
    if state.is_terminal()
        && let Some(task) = core.tasks.get_mut(&task_name)
    {
        task.phase = TaskPhase::Terminated;
    }
    crate::core::history::record_end(core, now, &task_name, &status, effects);
    if !status_updates::record_state(core, now, &task_name, state, effects) {
        status_updates::push_status(core, now, &task_name, status, effects);
    }
    effects.extend(stream.map(|stream| send_event(stream, acknowledged(task_id, uuid))));
    if let (true, Some(member)) = (state.is_terminal(), member) {
        terminate::task_terminated(core, now, &member, true, effects);
    }
    Ok(())
}

/// Replaces a terminal update that is too large with a failure. After a rejection, its task would never terminate.
fn fail_oversized_result(status: v1::TaskStatus) -> v1::TaskStatus {
    let bytes = status.encoded_len();
    if bytes <= DESCRIPTION_BYTES_MAX || !status.state().is_terminal() {
        return status;
    }
    let message = format!(
        "its status update {} has {bytes} bytes, and the limit is {} MiB",
        status.state().as_str_name(),
        DESCRIPTION_BYTES_MAX >> 20
    );
    v1::TaskStatus {
        task_id: status.task_id,
        state: v1::TaskState::TaskFailed.into(),
        message: Some(message),
        uuid: status.uuid,
        ..v1::TaskStatus::default()
    }
}

fn check_update_size(status: &v1::TaskStatus, pending: &VecDeque<v1::TaskStatus>) -> Result<(), Rejection> {
    let bytes = check_size(status, "a status", DESCRIPTION_BYTES_MAX);
    let bytes = bytes.map_err(|rejection| invalid(rejection.within("update.status").to_string()))?;
    if bytes <= abridge::STATUS_BYTES_MAX || status.state().is_terminal() {
        return Ok(());
    }
    let pending_bytes: usize = pending.iter().map(v1::TaskStatus::encoded_len).sum();
    if pending_bytes + bytes <= PENDING_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(format!(
        "`update.status` has {bytes} bytes, and {pending_bytes} bytes of the task's updates are not acknowledged by \
         its scheduler; the limit is {} MiB in total",
        PENDING_BYTES_MAX >> 20
    )))
}

/// Validates an update and returns its UUID.
fn check(status: &v1::TaskStatus) -> Result<Vec<u8>, Rejection> {
    use v1::TaskState::{
        TaskError, TaskFailed, TaskFinished, TaskGone, TaskKilled, TaskKilling, TaskLost, TaskRunning, TaskStarting,
    };
    let allowed = [
        TaskStarting,
        TaskRunning,
        TaskKilling,
        TaskFinished,
        TaskFailed,
        TaskKilled,
        TaskError,
        TaskLost,
        TaskGone,
    ];
    if v1::TaskState::try_from(status.state).map_or(true, |state| !allowed.contains(&state)) {
        let names: Vec<&str> = allowed.iter().map(v1::TaskState::as_str_name).collect();
        let state_name = v1::TaskState::try_from(status.state).map_or("no state", |state| state.as_str_name());
        let accepted = names.join(", ");
        return Err(invalid(format!(
            "`update.status.state` is {state_name}; accepted: {accepted}"
        )));
    }
    match &status.uuid {
        Some(uuid) if uuid.len() == UUID_BYTES => Ok(uuid.clone()),
        _ => {
            let message = "`update.status.uuid` is missing or has the wrong length; it must be 16 bytes and unique";
            Err(invalid(message.into()))
        }
    }
}

/// Fills in the fields that the agent knows.
fn fill_in_status(
    core: &Core,
    now: Timestamp,
    name: &TaskName,
    executor: &ExecutorName,
    status: v1::TaskStatus,
) -> v1::TaskStatus {
    let Some(task) = core.tasks.get(name) else {
        return status;
    };
    let agent_view = status_updates::container_status(core.networks_of(&task.container), task);
    let reported = status.container_status.clone().unwrap_or_default();
    let network_infos = match reported.network_infos.is_empty() {
        true => agent_view.network_infos,
        false => reported.network_infos,
    };
    let container_status = v1::ContainerStatus {
        network_infos,
        container_id: reported.container_id.or(agent_view.container_id),
        executor_pid: reported.executor_pid.or(agent_view.executor_pid),
        ..reported
    };
    // The executor does not know why the agent has killed the task, or has shut the executor down.
    let shutdown_cause = match core.executors.get(executor).map(|executor| executor.phase) {
        Some(Phase::Terminating(termination)) => Some(termination.cause),
        _ => None,
    };
    let cause = task.pending_kill().map(|kill| kill.cause).or(shutdown_cause);
    let kill_reason = match cause.map(cause_status) {
        Some((_, reason, _)) if status.state() == v1::TaskState::TaskKilled => reason,
        _ => None,
    };
    v1::TaskStatus {
        reason: status.reason.or(kill_reason.map(Into::into)),
        agent_id: Some(task.info.agent_id.clone()),
        executor_id: Some(executor.executor.as_str().into()),
        source: Some(v1::task_status::Source::Executor.into()),
        timestamp: status.timestamp.or_else(|| Some(now.seconds())),
        container_status: Some(container_status),
        ..status
    }
}

/// Handles a closed event stream. The executor may subscribe again.
pub(in crate::core) fn disconnected(core: &mut Core, now: Timestamp, stream: u64) {
    let found = core
        .executors
        .iter_mut()
        .find(|(_, executor)| executor.stream == Some(stream));
    let Some((name, executor)) = found else { return };
    executor.stream = None;
    executor.subscribe_deadline = Some(now.after(core.settings.executors.recovery));
    let name = name.clone();
    core.set_executor_timer(&name);
}

/// Forwards a framework message to its executor, at most once.
pub(in crate::core) fn message(core: &Core, message: FrameworkMessage, effects: &mut Vec<Effect>) {
    let name = ExecutorName::new(message.framework_id.value, message.executor_id.value);
    let Some(stream) = core.executors.get(&name).and_then(|executor| executor.stream) else {
        tracing::debug!(
            executor_id = name.executor,
            "dropped a message for an executor that is not subscribed"
        );
        return;
    };
    let mut event = new_event(event::Type::Message);
    event.message = Some(event::Message { data: message.data });
    effects.push(send_event(stream, event));
}

pub(super) fn shut_down(stream: u64) -> Effect {
    send_event(stream, new_event(event::Type::Shutdown))
}

pub(super) fn kill(stream: u64, task: &str, grace: Duration) -> Effect {
    let nanoseconds = i64::try_from(grace.as_nanos()).unwrap_or(i64::MAX);
    let grace_period = Some(v1::DurationInfo { nanoseconds });
    let mut event = new_event(event::Type::Kill);
    event.kill = Some(event::Kill {
        task_id: task.into(),
        kill_policy: Some(v1::KillPolicy { grace_period }),
    });
    send_event(stream, event)
}

fn acknowledged(task_id: v1::TaskId, uuid: Vec<u8>) -> Event {
    Event {
        acknowledged: Some(event::Acknowledged { task_id, uuid }),
        ..new_event(event::Type::Acknowledged)
    }
}

fn new_event(kind: event::Type) -> Event {
    Event {
        r#type: Some(kind.into()),
        ..Event::default()
    }
}

fn send_event(stream: u64, event: Event) -> Effect {
    Effect::SendToExecutor(stream, Box::new(event))
}

fn invalid(message: String) -> Rejection {
    rejection(RejectionKind::Invalid, message)
}

fn rejection(kind: RejectionKind, message: impl Into<String>) -> Rejection {
    Rejection {
        kind,
        message: message.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: v1::TaskState, data_bytes: usize) -> v1::TaskStatus {
        v1::TaskStatus {
            state: state.into(),
            data: Some(vec![0; data_bytes]),
            ..v1::TaskStatus::default()
        }
    }

    #[test]
    fn an_oversized_result_becomes_a_failure() {
        use v1::TaskState::{TaskFailed, TaskFinished, TaskRunning};
        let failed = fail_oversized_result(status(TaskFinished, 5 << 20));
        assert_eq!(failed.state(), TaskFailed);
        assert!(failed.message().ends_with("the limit is 4 MiB") && failed.data.is_none());
        for kept in [status(TaskFinished, 3 << 20), status(TaskRunning, 5 << 20)] {
            assert!(fail_oversized_result(kept.clone()) == kept);
        }
    }

    #[test]
    fn updates_are_limited_alone_and_together() {
        use v1::TaskState::{TaskFinished, TaskRunning};
        let rejection = check_update_size(&status(TaskFinished, 5 << 20), &VecDeque::new()).unwrap_err();
        assert!(
            rejection.message.starts_with("`update.status.data` is the largest"),
            "{rejection:?}"
        );
        let pending = VecDeque::from(vec![status(TaskRunning, 3 << 20); 5]);
        let rejection = check_update_size(&status(TaskRunning, 3 << 20), &pending).unwrap_err();
        assert!(
            rejection.message.ends_with("the limit is 16 MiB in total"),
            "{rejection:?}"
        );
        assert_eq!(check_update_size(&status(TaskFinished, 3 << 20), &pending), Ok(()));
        assert_eq!(check_update_size(&status(TaskRunning, 100_000), &pending), Ok(()));
    }
}

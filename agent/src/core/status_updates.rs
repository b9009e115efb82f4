//! Reliable delivery of status updates: in order, at least once, one in flight per task.
//!
//! An update is sent once in each *session* (one connection to a master). That suffices, because the connection is
//! reliable and the master retries the update to the scheduler. The agent repeats an update only to report a newer
//! state of its task. Older masters do not retry, so with them the agent retries with backoff.
//!
//! A *muted* task is being killed without status updates, because its framework was removed or this agent was marked as
//! gone.

use std::net::IpAddr;
use std::time::Duration;

use proffer_proto::internal::link::{Acknowledge, Freed, StatusUpdate, agent_message};
use proffer_proto::internal::private_ports::REFUSED_CONNECTIONS_LABEL;
use proffer_proto::lifecycle::REFUSED_BINDS_LABEL;
use proffer_proto::{redact, v1};

use super::task::Delivery;
use super::{Core, Effect, Session, TaskName, Timestamp, history, send};
use crate::storage::checkpoint::record::{RecordBody, Update};
use crate::storage::checkpoint::state::remember_uuid;

/// The status label that holds the digest of the task's image.
const IMAGE_LABEL: &str = "image_digest";
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The delay before a newer state is reported. The acknowledgement of the update in flight usually arrives first.
const LATEST_STATE_DELAY: Duration = Duration::from_secs(1);

/// The contents of a status update, before IDs and the timestamp are added.
#[derive(Clone, Default)]
pub(super) struct StatusDraft {
    pub(super) state: v1::TaskState,
    pub(super) source: v1::task_status::Source,
    pub(super) reason: Option<v1::task_status::Reason>,
    pub(super) message: Option<String>,
    /// The output of a check.
    pub(super) data: Option<Vec<u8>>,
    pub(super) limitation: Option<v1::TaskResourceLimitation>,
    /// The exit status, encoded as by `waitpid`.
    pub(super) exit_status: Option<i32>,
    pub(super) labels: Vec<v1::Label>,
    /// The time of the change, if it is in the past.
    pub(super) at: Option<Timestamp>,
}

impl StatusDraft {
    pub(super) fn new(state: v1::TaskState) -> Self {
        let source = v1::task_status::Source::Executor;
        Self {
            state,
            source,
            ..Self::default()
        }
    }

    pub(super) fn by_agent(mut self, reason: v1::task_status::Reason) -> Self {
        self.source = v1::task_status::Source::Agent;
        self.reason = Some(reason);
        self
    }

    pub(super) fn with_message(mut self, message: impl Into<String>) -> Self {
        self.message = Some(message.into());
        self
    }

    /// Adds a label, if there is a value.
    pub(super) fn with_label(mut self, key: &str, value: Option<impl ToString>) -> Self {
        self.labels.extend(value.map(|value| v1::Label {
            key: key.into(),
            value: Some(value.to_string()),
        }));
        self
    }
}

/// Queues a status update. For a muted task the update is dropped, and a terminal one removes the task.
pub(super) fn push(core: &mut Core, now: Timestamp, name: &TaskName, draft: StatusDraft, effects: &mut Vec<Effect>) {
    if let Some(task) = core.tasks.get(name).filter(|_| draft.state.is_terminal()) {
        let status = status(task, name, draft.clone(), now, [0; 16], Vec::new());
        history::record_end(core, now, name, &status, effects);
    }
    if record_state(core, now, name, draft.state, effects) {
        return;
    }
    let Some(task) = core.tasks.get(name) else { return };
    let networks = core.networks_of(&task.container);
    let mut status = status(task, name, draft, now, core.ids.update(), networks);
    core.checks.add_results(name, &mut status);
    push_status(core, now, name, status, effects);
}

/// Tells the master that a task's resources are free. This message arrives before the task's terminal update, which
/// must first be written to the journal.
pub(super) fn report_resources_freed(core: &mut Core, name: &TaskName, effects: &mut Vec<Effect>) {
    let (Session::Registered(session), Some(task)) = (core.session, core.tasks.get_mut(name)) else {
        return;
    };
    task.delivery.is_freed = true;
    let freed = Freed {
        framework_id: name.framework.as_str().into(),
        task_id: name.task.as_str().into(),
    };
    effects.push(send(session, agent_message::Body::Freed(freed)));
}

/// Records the new state and returns true if the task is muted. A muted task is removed when it terminates.
pub(super) fn record_state(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    state: v1::TaskState,
    effects: &mut Vec<Effect>,
) -> bool {
    let Some(task) = core.tasks.get_mut(name) else {
        return true;
    };
    task.latest = state;
    let muted = task.muted;
    if state.is_terminal() {
        *core.terminated_counts.entry(state).or_default() += 1;
    }
    if muted && state.is_terminal() {
        remove_muted(core, now, name, effects);
    }
    muted
}

/// Journals and queues a complete status.
pub(super) fn push_status(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    status: v1::TaskStatus,
    effects: &mut Vec<Effect>,
) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    let state = status.state();
    tracing::info!(
        framework_id = name.framework, task_id = name.task, container_id = %task.container,
        state = state.as_str_name(), message = status.message.as_deref().map(redact::text), "task state changed"
    );
    let update = Update {
        framework: name.framework.clone(),
        status: status.clone(),
    };
    let record = RecordBody::Update(update).into();
    effects.push(match state.is_terminal() {
        true => Effect::Checkpoint(record),
        false => Effect::Write(record),
    });
    task.updates.push_back(status);
    // A terminal state frees resources at the master, so the update in flight is resent with it as `latest_state`.
    // That is not urgent if the message `Freed` has already told the master.
    let is_urgent = state.is_terminal() && !(core.master_retries_updates && task.delivery.is_freed);
    if task.updates.len() == 1 || is_urgent {
        task.delivery = Delivery::default();
        send_head(core, now, name, effects);
    } else if core.master_retries_updates && task.delivery.reported_state != task.latest {
        task.delivery.retry_at.get_or_insert(now.after(LATEST_STATE_DELAY));
    }
    core.set_timer(name);
}

/// Removes a muted task whose container is gone. A registered master still accounts for its resources, so it gets one
/// update that needs no acknowledgement. During registration, the task is kept for [`remove_all_muted`].
pub(super) fn remove_muted(core: &mut Core, now: Timestamp, name: &TaskName, effects: &mut Vec<Effect>) {
    if matches!(core.session, Session::Registering(_)) {
        return;
    }
    if let (Session::Registered(session), Some(task)) = (core.session, core.tasks.get(name)) {
        let draft = StatusDraft::new(v1::TaskState::TaskKilled)
            .by_agent(v1::task_status::Reason::FrameworkRemoved)
            .with_message("framework removed");
        let networks = core.networks_of(&task.container);
        let update = StatusUpdate {
            framework_id: name.framework.as_str().into(),
            latest_state: draft.state.into(),
            status: status(task, name, draft, now, core.ids.update(), networks),
        };
        effects.push(send(session, agent_message::Body::StatusUpdate(update)));
    }
    core.remove_task(name, effects);
}

/// Removes the muted tasks that terminated during registration.
pub(super) fn remove_all_muted(core: &mut Core, now: Timestamp, effects: &mut Vec<Effect>) {
    let ended = core.tasks.iter().filter(|(_, task)| task.muted && !task.is_alive());
    for name in ended.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        remove_muted(core, now, &name, effects);
    }
}

/// Handles an acknowledgement: sends the next update, or removes the task after its terminal update.
pub(super) fn acknowledge(core: &mut Core, now: Timestamp, acknowledge: Acknowledge, effects: &mut Vec<Effect>) {
    let name = TaskName::new(acknowledge.framework_id.value, acknowledge.task_id.value);
    let Some(task) = core.tasks.get_mut(&name) else { return };
    let head = task.updates.front().and_then(|status| status.uuid.as_deref());
    if head != Some(&acknowledge.uuid) {
        tracing::debug!(
            framework_id = name.framework,
            task_id = name.task,
            "ignored an acknowledgement of an update that is not in flight"
        );
        return;
    }
    let head = task.updates.pop_front();
    let is_terminal = head.as_ref().is_some_and(|status| status.state().is_terminal());
    if let (Some(_), Some(uuid)) = (&task.executor, head.and_then(|status| status.uuid)) {
        remember_uuid(&mut task.acknowledged_uuids, uuid);
    }
    if is_terminal {
        core.remove_task(&name, effects);
        return;
    }
    effects.push(Effect::WriteLazily(RecordBody::Acknowledged(name.clone()).into()));
    task.delivery = Delivery::default();
    send_head(core, now, &name, effects);
    core.set_timer(&name);
}

/// Resends the update in flight if its retry is due.
pub(super) fn retry(core: &mut Core, now: Timestamp, name: &TaskName, effects: &mut Vec<Effect>) {
    let due = |task: &super::Task| task.delivery.retry_at.is_some_and(|at| at <= now);
    if core.tasks.get(name).is_some_and(due) {
        send_head(core, now, name, effects);
    }
}

/// Sends every task's first pending update, after registration.
pub(super) fn send_all(core: &mut Core, now: Timestamp, effects: &mut Vec<Effect>) {
    let names: Vec<TaskName> = core.tasks.keys().cloned().collect();
    for name in names {
        if let Some(task) = core.tasks.get_mut(&name) {
            task.delivery = Delivery::default();
        }
        send_head(core, now, &name, effects);
        core.set_timer(&name);
    }
}

fn send_head(core: &mut Core, now: Timestamp, name: &TaskName, effects: &mut Vec<Effect>) {
    let Session::Registered(session) = core.session else {
        return;
    };
    let Some(task) = core.tasks.get_mut(name) else { return };
    let Some(status) = task.updates.front() else { return };
    let update = StatusUpdate {
        framework_id: name.framework.as_str().into(),
        status: status.clone(),
        latest_state: task.latest.into(),
    };
    effects.push(send(session, agent_message::Body::StatusUpdate(update)));
    let backoff = RETRY_MIN
        .saturating_mul(1 << task.delivery.attempts.min(10))
        .min(RETRY_MAX);
    task.delivery = Delivery {
        attempts: task.delivery.attempts + 1,
        retry_at: (!core.master_retries_updates).then(|| now.after(backoff)),
        reported_state: task.latest,
        is_freed: false,
    };
}

fn status(
    task: &super::Task,
    name: &TaskName,
    draft: StatusDraft,
    now: Timestamp,
    id: [u8; 16],
    networks: Vec<v1::NetworkInfo>,
) -> v1::TaskStatus {
    let draft = draft
        .with_label(IMAGE_LABEL, task.image.as_ref())
        .with_label(REFUSED_BINDS_LABEL, task.refused_binds.as_ref())
        .with_label(REFUSED_CONNECTIONS_LABEL, task.refused_connections.as_ref());
    v1::TaskStatus {
        task_id: task.info.task_id.clone(),
        state: draft.state.into(),
        message: draft.message.as_deref().map(redact::text),
        data: draft.data,
        agent_id: Some(task.info.agent_id.clone()),
        timestamp: Some(draft.at.map_or(now, |at| at.max(task.launched_at).min(now)).seconds()),
        executor_id: Some(v1::ExecutorId {
            value: task.executor.clone().unwrap_or_else(|| name.task.clone()),
        }),
        source: Some(draft.source.into()),
        reason: draft.reason.map(Into::into),
        uuid: Some(id.to_vec()),
        container_status: Some(container_status(networks, task)),
        limitation: draft.limitation,
        exit_status: draft.exit_status,
        labels: (!draft.labels.is_empty()).then_some(v1::Labels { labels: draft.labels }),
        ..v1::TaskStatus::default()
    }
}

pub(super) fn container_status(networks: Vec<v1::NetworkInfo>, task: &super::Task) -> v1::ContainerStatus {
    v1::ContainerStatus {
        network_infos: networks,
        executor_pid: task.pid(),
        container_id: Some(task.container.to_wire()),
        ..v1::ContainerStatus::default()
    }
}

/// Returns the `NetworkInfo` of the host network.
pub(super) fn host_network(address: IpAddr) -> v1::NetworkInfo {
    let address = v1::network_info::IpAddress {
        ip_address: Some(address.to_string()),
        ..Default::default()
    };
    v1::NetworkInfo {
        ip_addresses: vec![address],
        ..Default::default()
    }
}

//! Task status updates and their acknowledgements.
//!
//! An agent's update has a uuid, and must be acknowledged. The master forwards updates to the scheduler, and
//! acknowledgements to the agent. An agent sends an update once on each connection, and the master resends it to the
//! scheduler: see [`pending_updates`]. Agents of older releases resend updates too, but their duplicates are not
//! forwarded. If an agent repeats an update that the scheduler has already acknowledged, the master sends the
//! acknowledgement itself.
//!
//! Updates that the master generates have no uuid and are sent once; a scheduler that misses one must reconcile.

use proffer_proto::Rejection;
use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::link::{self};
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskId, TaskState, TaskStatus, scheduler};

use crate::allocation::admission::{self, BacklogKind};
use crate::allocation::{task_resources, waiting::gangs};
use crate::cluster::pending_updates::{self, UpdateKey};
use crate::cluster::{Cluster, agents, event_recording, oom_events, orphans, proposals, tasks};
use crate::state::call_error::CallError;
use crate::state::config::PlantedBug;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::send;
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;

const UUID_BYTES: usize = 16;
/// The maximum number of unacknowledged updates, for one agent and framework, whose tasks the master does not track.
const UNTRACKED_MAX: usize = 1000;

/// Handles a status update. It is the task's oldest unacknowledged update on the agent, and also carries the task's
/// latest state.
pub(crate) fn status_update(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, update: link::StatusUpdate) {
    let Some(update) = orphans::consume_update(cluster, step, agent, update) else {
        return;
    };
    let Some(&framework) = cluster.framework_ids.get(&update.framework_id) else {
        // The framework was removed or never existed, and the agent does not know that yet.
        return send::shut_down_framework(cluster, step, agent, &update.framework_id);
    };
    let latest = update.latest_state();
    let mut status = update.status;
    status.agent_id = Some(cluster.agents[agent].id.clone());
    status.timestamp = status.timestamp.or(Some(step.now.as_secs_f64()));
    let found = cluster.frameworks[framework].tasks.get(&status.task_id);
    let Some(slot) = found.filter(|slot| cluster.tasks[*slot].agent == agent) else {
        return handle_unknown_task(cluster, step, framework, agent, status);
    };
    let launch = cluster.tasks[slot].launch_sequence;
    admission::on_answered(cluster, step, framework, BacklogKind::Launch, launch);
    let task = &mut cluster.tasks[slot];
    task.reported_by_agent = true;
    task.advance(latest);
    if task.is_preempted() && status.state() == TaskState::TaskKilled {
        // An agent of 0.1.3 or earlier does not report that the kill was a preemption.
        status.reason = Some(Reason::ContainerPreempted as i32);
    }
    // Only the scheduler's acknowledgement of a terminal update completes the task.
    let non_terminal_uuid = status.uuid.as_ref().filter(|_| !status.state().is_terminal());
    let should_forward = match non_terminal_uuid.filter(|uuid| task.is_acknowledged(uuid)) {
        // The scheduler has already acknowledged this update. Its acknowledgement is in flight to the agent, or was
        // lost.
        Some(uuid) => {
            if task.record.unacknowledged() == Some(uuid) {
                task.record.acknowledge();
            }
            send_acknowledgement(cluster, step, framework, agent, status.task_id.clone(), uuid.clone());
            false
        }
        None => {
            task.record.mark_sent(Some(status.state), status.uuid.clone());
            true
        }
    };
    cluster.record(slot, &status);
    if oom_events::is_oom_kill(&status) {
        record_oom_kill(cluster, step, slot, &status);
    }
    if latest.is_terminal() {
        task_resources::release(cluster, slot);
    }
    if should_forward {
        pending_updates::forward(cluster, step, framework, UpdateKey::Task(slot), status);
    }
    gangs::task_state_changed(cluster, step, slot);
}

fn record_oom_kill(cluster: &mut Cluster, step: &mut Step<'_>, slot: TaskSlot, status: &TaskStatus) {
    let event = event_recording::task_killed(cluster, step, slot);
    let task = &cluster.allocation.tasks[slot];
    let host = cluster.allocation.agents[task.agent].info.hostname.as_str();
    if let Some(event) = cluster
        .oom_events
        .admit(step.history, event, (&task.record, status, host))
    {
        proposals::record_event(cluster, step, event);
    }
}

fn send_acknowledgement(
    cluster: &Cluster,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    agent: AgentSlot,
    task_id: TaskId,
    uuid: Vec<u8>,
) {
    let connection = cluster.agents[agent].connection();
    if let Some(connection) = connection.filter(|_| !step.config.has_planted_bug(PlantedBug::AcknowledgementsDropped)) {
        let acknowledge = link::Acknowledge {
            framework_id: cluster.frameworks[framework].id.clone(),
            task_id,
            uuid,
        };
        step.effects.send_agent(connection, ToAgent::Acknowledge(acknowledge));
    }
}

/// Frees a task's resources when its container is gone, ahead of the terminal update.
pub(crate) fn on_resources_freed(cluster: &mut Cluster, agent: AgentSlot, freed: &link::Freed) {
    let framework = cluster.framework_ids.get(&freed.framework_id);
    let task = framework.and_then(|slot| cluster.frameworks[*slot].tasks.get(&freed.task_id));
    if let Some(slot) = task.filter(|slot| cluster.tasks[*slot].agent == agent) {
        task_resources::release(cluster, slot);
    }
}

/// Handles an update for a task that is not active on this agent. If the task has completed, the agent missed the
/// acknowledgement, which is resent. Any other update goes to the framework.
fn handle_unknown_task(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    agent: AgentSlot,
    status: TaskStatus,
) {
    if cluster.frameworks[framework].completed.contains(&status.task_id) {
        if let Some(uuid) = status.uuid {
            send_acknowledgement(cluster, step, framework, agent, status.task_id, uuid);
        }
        return;
    }
    if pending_updates::count_untracked(cluster, framework, agent) >= UNTRACKED_MAX {
        // The agent's next registration lists these tasks, so that they are tracked.
        return agents::disconnect(cluster, step, agent);
    }
    let key = UpdateKey::Untracked(agent, status.task_id.clone());
    pending_updates::forward(cluster, step, framework, key, status);
}

pub(crate) fn acknowledge(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    request: RequestId,
    call: scheduler::call::Acknowledge,
) {
    let agent = cluster.agent_ids.get(&call.agent_id).copied();
    if let Some(agent) = agent.filter(|_| pending_updates::has_untracked(cluster, framework)) {
        let key = UpdateKey::Untracked(agent, call.task_id.clone());
        if pending_updates::acknowledge(cluster, step, framework, &key, &call.uuid) {
            step.effects.answer(request, Answer::Accepted);
            return send_acknowledgement(cluster, step, framework, agent, call.task_id, call.uuid);
        }
    }
    if pending_updates::has_untracked(cluster, framework) {
        let key = UpdateKey::Completed(call.task_id.clone());
        if pending_updates::acknowledge(cluster, step, framework, &key, &call.uuid) {
            return step.effects.answer(request, Answer::Accepted);
        }
    }
    let task = cluster.frameworks[framework].tasks.get(&call.task_id);
    match check_acknowledge(cluster, task, &call) {
        Ok(()) => step.effects.answer(request, Answer::Accepted),
        Err(error) => return step.effects.answer(request, error.within("acknowledge").into()),
    }
    let Some(agent) = agent else { return };
    if let Some(task) = task {
        pending_updates::acknowledge(cluster, step, framework, &UpdateKey::Task(task), &call.uuid);
    }
    if let Some(task) = task.map(|task| &cluster.tasks[task])
        && task.is_acknowledged(&call.uuid)
        && task.record.unacknowledged() != Some(&call.uuid)
    {
        // The acknowledgement was forwarded, and the agent has not retried the update since.
        return;
    }
    if cluster.agents[agent].connection().is_none() {
        if let Some(task) = task.map(|task| &mut cluster.tasks[task])
            && task.record.unacknowledged() == Some(&call.uuid)
        {
            task.is_result_acknowledged |= task.record.sent_state().is_some_and(TaskState::is_terminal);
        }
        // The agent will resend the update when it reconnects.
        return;
    }
    let uuid = call.uuid.as_slice().try_into().ok();
    send_acknowledgement(cluster, step, framework, agent, call.task_id, call.uuid);
    let Some(task) = task else { return };
    let state = &mut cluster.tasks[task];
    let is_terminal = state.record.sent_state().is_some_and(TaskState::is_terminal);
    state.record.acknowledge();
    state.acknowledged = uuid;
    if is_terminal {
        tasks::complete(cluster, step, task);
    }
}

/// Validates ACKNOWLEDGE. An unknown task or a disconnected agent is not an error, because this master may be newly
/// elected.
fn check_acknowledge(
    cluster: &Cluster,
    task: Option<TaskSlot>,
    call: &scheduler::call::Acknowledge,
) -> Result<(), CallError> {
    if call.uuid.len() != UUID_BYTES {
        let problem = format!("has {} bytes", call.uuid.len());
        let accepted = "the 16 bytes of the update's `status.uuid`";
        return Err(Rejection::new("uuid", problem, accepted).into());
    }
    let Some(task) = task else { return Ok(()) };
    let task = &cluster.tasks[task];
    let agent = &cluster.agents[task.agent];
    if agent.id != call.agent_id {
        let problem = format!("is {:?}, but the task is on another agent", call.agent_id.value);
        let rejection = Rejection::new("agent_id", problem, format!("{:?}", agent.id.value));
        return Err(CallError::NoEffect(rejection));
    }
    let found = task.record.unacknowledged() == Some(&call.uuid) || task.is_acknowledged(&call.uuid);
    if !found && agent.connection().is_some() && task.reported_by_agent {
        let accepted = "the `status.uuid` of the task's latest update";
        let rejection = Rejection::new("uuid", "does not match an unacknowledged update", accepted);
        return Err(CallError::NoEffect(rejection));
    }
    Ok(())
}

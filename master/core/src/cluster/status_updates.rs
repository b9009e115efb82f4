//! Task status updates and their acknowledgements.
//!
//! An agent's update has a uuid, and the agent retries it until it is acknowledged. The master forwards updates to the
//! scheduler, and acknowledgements to the agent. If the agent retries an update that the scheduler has already
//! acknowledged, the master acknowledges it itself. Updates that the master generates have no uuid and are sent once; a
//! scheduler that misses one must reconcile.

use proffer_proto::Rejection;
use proffer_proto::link::master_message::Body as ToAgent;
use proffer_proto::link::{self};
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskId, TaskState, TaskStatus, scheduler};
use prost::Message as _;

use crate::allocation::{gangs, task_resources};
use crate::cluster::{Cluster, orphans, tasks};
use crate::state::call_error::CallError;
use crate::state::config::PlantedBug;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::task::BackfillState;
use crate::state::{scheduler_events, send};

const UUID_BYTES: usize = 16;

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
    let task = &mut cluster.tasks[slot];
    task.reported_by_agent = true;
    task.advance(latest);
    let preempted = task.preempted || task.backfill == Some(BackfillState::Preempting);
    if preempted && status.state() == TaskState::TaskKilled {
        // The agent does not know that the kill was a preemption.
        status.reason = Some(Reason::ContainerPreempted as i32);
    }
    // Always forward a terminal update: only its acknowledgement completes the task.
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
            task.pending = Some(status.encode_to_vec().into());
            true
        }
    };
    cluster.record(slot, &status);
    if latest.is_terminal() {
        task_resources::release(cluster, slot);
    }
    if should_forward {
        send::event(cluster, step, framework, scheduler_events::update(status));
    }
    gangs::task_state_changed(cluster, step, slot);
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
    cluster: &Cluster,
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
    send::event(cluster, step, framework, scheduler_events::update(status));
}

pub(crate) fn acknowledge(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    request: RequestId,
    call: scheduler::call::Acknowledge,
) {
    match check_acknowledge(cluster, framework, &call) {
        Ok(()) => step.effects.answer(request, Answer::Accepted),
        Err(error) => return step.effects.answer(request, error.within("acknowledge").into()),
    }
    let Some(&agent) = cluster.agent_ids.get(&call.agent_id) else {
        return;
    };
    let task = cluster.frameworks[framework].tasks.get(&call.task_id);
    if let Some(task) = task.map(|task| &cluster.tasks[task])
        && task.is_acknowledged(&call.uuid)
        && task.record.unacknowledged() != Some(&call.uuid)
    {
        // The acknowledgement was forwarded, and the agent has not retried the update since.
        return;
    }
    if cluster.agents[agent].connection().is_none() {
        // The agent will resend the update when it reconnects.
        return;
    }
    send_acknowledgement(cluster, step, framework, agent, call.task_id, call.uuid.clone());
    let Some(task) = task else { return };
    let state = &mut cluster.tasks[task];
    let is_terminal = state.record.sent_state().is_some_and(TaskState::is_terminal);
    state.pending = None;
    state.record.acknowledge();
    state.acknowledged = call.uuid.try_into().ok();
    if is_terminal {
        tasks::complete(cluster, step, task);
    }
}

/// Validates ACKNOWLEDGE. An unknown task or a disconnected agent is not an error, because this master may be newly
/// elected.
fn check_acknowledge(
    cluster: &Cluster,
    framework: FrameworkSlot,
    call: &scheduler::call::Acknowledge,
) -> Result<(), CallError> {
    if call.uuid.len() != UUID_BYTES {
        let problem = format!("has {} bytes", call.uuid.len());
        let accepted = "the 16 bytes of the update's `status.uuid`";
        return Err(Rejection::new("uuid", problem, accepted).into());
    }
    let Some(task) = cluster.frameworks[framework].tasks.get(&call.task_id) else {
        return Ok(());
    };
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

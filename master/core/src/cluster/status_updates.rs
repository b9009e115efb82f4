//! What agents tell of tasks, and what the master tells of them by itself.
//!
//! An update of an agent carries a uuid and comes again until it is acknowledged; the master passes both on. It keeps a repeat from a
//! scheduler that has acknowledged the update. Updates that the master makes have no uuid and are sent once: who misses
//! one asks by RECONCILE.

use proffer_proto::Rejection;
use proffer_proto::link::{self, master_message};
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
use crate::state::task::Lent;
use crate::state::{scheduler_events, send};

/// How many bytes a uuid has.
const UUID_BYTES: usize = 16;

/// The head of a task's queue of updates.
pub(crate) fn status_update(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, update: link::StatusUpdate) {
    let Some(update) = orphans::update(cluster, step, agent, update) else {
        return;
    };
    let Some(&framework) = cluster.framework_ids.get(&update.framework_id) else {
        // Removed, or never here: the agent has missed that.
        return send::shut_down_framework(cluster, step, agent, &update.framework_id);
    };
    let latest = update.latest_state();
    let mut status = update.status;
    status.agent_id = Some(cluster.agents[agent].id.clone());
    status.timestamp = status.timestamp.or(Some(step.now.as_secs_f64()));
    let known = cluster.frameworks[framework].tasks.get(&status.task_id);
    let Some(slot) = known.filter(|slot| cluster.tasks[*slot].agent == agent) else {
        return unknown_task(cluster, step, framework, agent, status);
    };
    let task = &mut cluster.tasks[slot];
    task.reported = true;
    task.advance(latest);
    let called_back = task.preempted || task.lent == Some(Lent::Preempting);
    if called_back && status.state() == TaskState::TaskKilled {
        // The agent does not know why.
        status.reason = Some(Reason::ContainerPreempted as i32);
    }
    // An end is always passed on: only its acknowledgement completes the task.
    let passed = status.uuid.as_ref().filter(|_| !status.state().is_terminal());
    let is_due = match passed.filter(|uuid| task.is_acknowledged(uuid)) {
        // The acknowledgement is on its way to the agent, or was lost there.
        Some(uuid) => {
            if task.record.unacknowledged() == Some(uuid) {
                task.record.acknowledge();
            }
            tell_acknowledged(cluster, step, framework, agent, status.task_id.clone(), uuid.clone());
            false
        }
        None => {
            task.record.tell(Some(status.state), status.uuid.clone());
            task.pending = Some(status.encode_to_vec().into());
            true
        }
    };
    cluster.record(slot, &status);
    if latest.is_terminal() {
        task_resources::release(cluster, slot);
    }
    if is_due {
        send::event(cluster, step, framework, scheduler_events::update(status));
    }
    gangs::task_state_changed(cluster, step, slot);
}

fn tell_acknowledged(
    cluster: &Cluster,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    agent: AgentSlot,
    task_id: TaskId,
    uuid: Vec<u8>,
) {
    let connection = cluster.agents[agent].connection();
    if let Some(connection) = connection.filter(|_| !step.config.plants(PlantedBug::AcknowledgementsKeptBack)) {
        let acknowledge = link::Acknowledge {
            framework_id: cluster.frameworks[framework].id.clone(),
            task_id,
            uuid,
        };
        step.effects
            .send_agent(connection, master_message::Body::Acknowledge(acknowledge));
    }
}

/// The container of a task has gone; its last state follows.
pub(crate) fn freed(cluster: &mut Cluster, agent: AgentSlot, freed: &link::Freed) {
    let framework = cluster.framework_ids.get(&freed.framework_id);
    let task = framework.and_then(|slot| cluster.frameworks[*slot].tasks.get(&freed.task_id));
    if let Some(slot) = task.filter(|slot| cluster.tasks[*slot].agent == agent) {
        task_resources::release(cluster, slot);
    }
}

/// An update of a task that is forgotten, or that is known on another agent. What was forgotten was acknowledged, so the
/// acknowledgement did not reach the agent; of what was never known the framework decides.
fn unknown_task(
    cluster: &Cluster,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    agent: AgentSlot,
    status: TaskStatus,
) {
    if cluster.frameworks[framework].completed.contains(&status.task_id) {
        if let Some(uuid) = status.uuid {
            tell_acknowledged(cluster, step, framework, agent, status.task_id, uuid);
        }
        return;
    }
    send::event(cluster, step, framework, scheduler_events::update(status));
}

/// A scheduler's ACKNOWLEDGE.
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
        // The agent was told, and has not sent the update again since.
        return;
    }
    if cluster.agents[agent].connection().is_none() {
        // The agent will send the update again when it is back.
        return;
    }
    tell_acknowledged(cluster, step, framework, agent, call.task_id, call.uuid.clone());
    let Some(task) = task else { return };
    let state = &mut cluster.tasks[task];
    let ended = state.record.told().is_some_and(TaskState::is_terminal);
    state.pending = None;
    state.record.acknowledge();
    state.acknowledged = call.uuid.try_into().ok();
    if ended {
        tasks::complete(cluster, step, task);
    }
}

/// A task that is not known, or an agent that is not here, is no fault of the caller: the master may be new.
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
    let known = task.record.unacknowledged() == Some(&call.uuid) || task.is_acknowledged(&call.uuid);
    if !known && agent.connection().is_some() && task.reported {
        let accepted = "the `status.uuid` of the task's update that was sent last";
        let rejection = Rejection::new("uuid", "names no update that waits", accepted);
        return Err(CallError::NoEffect(rejection));
    }
    Ok(())
}

//! Task reconciliation (RECONCILE): reports the master's view of a framework's tasks.
//!
//! | the task is | the agent in the call is | response |
//! |---|---|---|
//! | terminal, and its terminal update is the next to be acknowledged | | that update, as soon as the master has it |
//! | otherwise known | | the state that was last sent |
//! | waiting for an operation | | TASK_STAGING |
//! | waiting in a gang | | TASK_STAGING |
//! | unknown | not reregistered since the election | none: the framework retries |
//! | unknown | omitted, and some agent has not reregistered | none |
//! | unknown | registered | TASK_GONE |
//! | unknown | unreachable | TASK_UNREACHABLE |
//! | unknown | gone | TASK_GONE_BY_OPERATOR |
//! | unknown | unknown or omitted | TASK_UNKNOWN |
//!
//! A framework that is not PARTITION_AWARE gets TASK_LOST in the last four cases. [`crate::cluster::update_replay`]
//! sends the responses in batches.
//!
//! A scheduler acts on the first terminal status of a task. So the master never generates one while the agent's terminal
//! update, which has the exit status, reason and data, can still be delivered.

use proffer_proto::v1::scheduler::call::Reconcile;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};

use crate::allocation::{waiting::gangs, withheld_resources};
use crate::cluster::pending_updates::{self, UpdateKey};
use crate::cluster::{Cluster, tasks, update_replay};
use crate::state::agent::{Agent, Phase};
use crate::state::config::PlantedBug;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::task::Task;
use crate::state::task_record::{self, TaskRecord};
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send};

/// Handles RECONCILE for the named tasks, or for all non-terminal ones if none is named.
pub(crate) fn reconcile(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: Reconcile,
) {
    if let Err(reason) = update_replay::check_capacity(cluster, slot, call.tasks.len()) {
        return step.effects.answer(request, Answer::Exhausted(reason));
    }
    step.effects.answer(request, Answer::Accepted);
    if call.tasks.is_empty() {
        for (task, agent) in withheld_resources::waiting(cluster, slot) {
            let status = staging_status(cluster, step, task, agent);
            send::event(cluster, step, slot, scheduler_events::update(status));
        }
        update_replay::start_implicit(cluster, step, slot);
    } else {
        update_replay::queue_explicit(cluster, step, slot, call.tasks);
    }
}

/// Sends the status of a task unless it is terminal.
pub(crate) fn send_if_active(cluster: &Cluster, step: &mut Step<'_>, slot: FrameworkSlot, task: TaskSlot) {
    let state = cluster.tasks[task].state();
    // For a framework that is not partition-aware, an unreachable task is lost, which is terminal.
    let aware = cluster.frameworks[slot].partition_aware();
    if !state.is_terminal()
        && (aware || state != TaskState::TaskUnreachable)
        && let Some(status) = current_status(cluster, step, task)
    {
        send::event(cluster, step, slot, scheduler_events::update(status));
    }
}

fn staging_status(cluster: &Cluster, step: &Step<'_>, task: &v1::TaskId, agent: AgentSlot) -> TaskStatus {
    let (state, reason) = (TaskState::TaskStaging, Some(Reason::Reconciliation));
    TaskStatus {
        agent_id: Some(cluster.agents[agent].id.clone()),
        ..scheduler_events::master_status(step.now, task, state, reason, "the latest state of the task")
    }
}

/// Sends the status of one task. `recovering` caches, across a batch, whether some agent has not reregistered since the
/// election.
pub(crate) fn send_status(
    cluster: &Cluster,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    task_id: &v1::TaskId,
    agent_id: Option<&v1::AgentId>,
    recovering: &mut Option<bool>,
) {
    let framework = &cluster.frameworks[slot];
    let completed_key = UpdateKey::Completed(task_id.clone());
    let status = if let Some(task) = framework.tasks.get(task_id) {
        current_status(cluster, step, task)
    } else if pending_updates::is_terminal(cluster, slot, &completed_key) {
        pending_updates::repeat(cluster, slot, &completed_key)
    } else if let Some(completed) = framework.completed.get(task_id) {
        Some(status_from_record(step, completed, completed.state()))
    } else if let Some((task, agent)) = withheld_resources::waiting(cluster, slot).find(|(task, _)| *task == task_id) {
        Some(staging_status(cluster, step, task, agent))
    } else if let Some(waiting) = gangs::status(cluster, step, slot, task_id) {
        Some(waiting)
    } else {
        unknown_task_status(cluster, step, slot, task_id, agent_id, recovering)
    };
    if let Some(status) = status {
        send::event(cluster, step, slot, scheduler_events::update(status));
    }
}

/// Returns the status of a tracked task, or `None` if its terminal update will follow.
fn current_status(cluster: &Cluster, step: &Step<'_>, slot: TaskSlot) -> Option<TaskStatus> {
    let task: &Task = &cluster.tasks[slot];
    if let Some(since) = cluster.agents[task.agent].unreachable_since()
        && !tasks::has_result(cluster, slot)
    {
        return Some(TaskStatus {
            reason: Some(Reason::Reconciliation as i32),
            ..tasks::unreachable_status(cluster, step.now, slot, since)
        });
    }
    // Use the state that was last sent, so that the framework never sees states out of order.
    let state = task.record.sent_state().unwrap_or(task.state());
    let would_overtake = state.is_terminal() && !task.is_result_acknowledged;
    if would_overtake && !step.config.has_planted_bug(PlantedBug::ResultsOvertaken) {
        return pending_updates::repeat(cluster, task.framework, &UpdateKey::Task(slot));
    }
    Some(status_from_record(step, &task.record, state))
}

fn status_from_record(step: &Step<'_>, record: &TaskRecord, state: TaskState) -> TaskStatus {
    let mut task = record.task();
    let reason = Some(Reason::Reconciliation);
    let status =
        scheduler_events::master_status(step.now, &task.task_id, state, reason, "the latest state of the task");
    let mut status = TaskStatus {
        agent_id: Some(task.agent_id),
        executor_id: task.executor_id,
        ..status
    };
    let mut latest = task.statuses.pop().unwrap_or_default();
    if state.is_terminal() && latest.state() == state {
        status.exit_status = latest.exit_status;
        status.data = latest.data.take();
        status.limitation = latest.limitation.take();
    }
    task_record::fill_missing(&mut status, latest);
    status
}

/// Returns true if the leader expects the agent's first list of tasks. That includes an unreachable agent whose return
/// is committed, but whose registration is not complete.
fn is_recovering(agent: &Agent) -> bool {
    !agent.has_reported_tasks && agent.unreachable_since().is_none()
}

fn unknown_task_status(
    cluster: &Cluster,
    step: &Step<'_>,
    slot: FrameworkSlot,
    task_id: &v1::TaskId,
    agent_id: Option<&v1::AgentId>,
    recovering: &mut Option<bool>,
) -> Option<TaskStatus> {
    let agent = agent_id.and_then(|id| cluster.agent_ids.get(id));
    let agent = agent.map(|agent| &cluster.agents[*agent]);
    if agent.is_some_and(is_recovering) {
        return None;
    }
    let mut since = None;
    let (state, message) = match (agent_id, agent.map(|agent| &agent.phase)) {
        (_, Some(Phase::Unreachable { since: time })) => {
            since = Some(*time);
            (TaskState::TaskUnreachable, "the agent is unreachable")
        }
        (_, Some(_)) => (TaskState::TaskGone, "the agent does not know the task"),
        (Some(id), None) if step.registry.is_gone(id) => (
            TaskState::TaskGoneByOperator,
            "the agent was marked gone by an operator",
        ),
        (Some(_), None) => (TaskState::TaskUnknown, "neither the task nor the agent is known"),
        (None, None) => {
            let any_recovering = || cluster.agents.values().any(is_recovering);
            if *recovering.get_or_insert_with(any_recovering) {
                return None;
            }
            (TaskState::TaskUnknown, "the task is not known")
        }
    };
    let state = cluster.frameworks[slot].compatible_state(state);
    Some(TaskStatus {
        agent_id: agent_id.cloned(),
        unreachable_time: since.map(Timestamp::to_wire),
        ..scheduler_events::master_status(step.now, task_id, state, Some(Reason::Reconciliation), message)
    })
}

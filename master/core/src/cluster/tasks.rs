//! The life cycle of tasks on the master.
//!
//! Agents are the source of truth for tasks. A task is tracked from its launch, or from an agent's report, until its
//! terminal update is acknowledged. It then moves to a bounded history. Its resources are freed at the first terminal
//! state, even if its framework was removed earlier.

use std::collections::BTreeSet;

use proffer_proto::internal::link;
use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::resources::Resources;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};

use crate::allocation::{framework_roles, task_resources, waiting::gangs};
use crate::cluster::pending_updates::{self, UpdateKey};
use crate::cluster::{Cluster, orphans, pending_kills};
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send, task_record};

/// The terminal status that the master generates for a task whose agent cannot report one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Termination {
    /// The state for frameworks with the PARTITION_AWARE capability. Other frameworks get TASK_LOST.
    pub(crate) state: TaskState,
    pub(crate) reason: Reason,
    pub(crate) message: &'static str,
}

/// Moves a task to its framework's completed tasks.
pub(crate) fn complete(cluster: &mut Cluster, step: &Step<'_>, slot: TaskSlot) {
    task_resources::release(cluster, slot);
    let Some(task) = cluster.tasks.remove(slot) else { return };
    pending_updates::remove(cluster, task.framework, &UpdateKey::Task(slot));
    *cluster.counters.ended_tasks.entry(task.state()).or_default() += 1;
    cluster.agents[task.agent].tasks.remove(&slot);
    let base = &mut cluster.base;
    let framework = &mut base.frameworks[task.framework];
    let (id, role) = (task.record.id(), &base.framework_roles[task.framework_role].role);
    framework.tasks.remove(&id);
    framework
        .completed
        .push(id, task.record, role, step.config.completed_tasks_max);
}

/// Turns the tasks of a removed framework into orphans, which keep their resources until they terminate.
pub(crate) fn orphan_all(cluster: &mut Cluster, framework: FrameworkSlot) {
    for slot in std::mem::take(&mut cluster.frameworks[framework].tasks).iter() {
        if let Some(task) = cluster.tasks.remove(slot) {
            cluster.agents[task.agent].tasks.remove(&slot);
            cluster.waiting.elastic.remove(slot, &task);
            orphans::add_from_task(cluster, task);
        }
    }
}

/// Returns true if the scheduler needs nothing more from the agent to learn how a task terminated: the master holds the
/// terminal update, or the scheduler has acknowledged it. The master can know the terminal state earlier.
pub(crate) fn has_result(cluster: &Cluster, slot: TaskSlot) -> bool {
    let task = &cluster.tasks[slot];
    task.is_result_acknowledged || pending_updates::is_terminal(cluster, task.framework, &UpdateKey::Task(slot))
}

/// Completes a task of which its agent will report nothing more. The framework gets the agent's terminal update if the
/// master holds it, and otherwise `termination`.
fn terminate(cluster: &mut Cluster, step: &mut Step<'_>, slot: TaskSlot, termination: Termination) {
    if has_result(cluster, slot) {
        pending_updates::keep_after_completion(cluster, step, slot);
        return complete(cluster, step, slot);
    }
    let base = &mut cluster.base;
    let task = &mut base.tasks[slot];
    let framework = task.framework;
    let was_terminal = task.state().is_terminal();
    let state = base.frameworks[framework].compatible_state(termination.state);
    task.record.set_state(state);

    let reason = Some(termination.reason);
    let mut status = scheduler_events::master_status(step.now, &task.record.id(), state, reason, termination.message);
    status.agent_id = Some(base.agents[task.agent].id.clone());
    task.record.fill_status(&mut status);
    base.record(slot, &status);
    send::event(cluster, step, framework, scheduler_events::update(status));
    if !was_terminal {
        gangs::task_state_changed(cluster, step, slot);
    }
    complete(cluster, step, slot);
}

/// Terminates all tasks of a removed agent.
pub(crate) fn terminate_all(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, termination: Termination) {
    for slot in cluster.agents[agent].tasks.clone() {
        terminate(cluster, step, slot, termination);
    }
}

/// Marks the tasks of an unreachable agent as unreachable, and frees their resources.
pub(crate) fn mark_unreachable(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, since: Timestamp) {
    for slot in cluster.agents[agent].tasks.clone() {
        task_resources::release(cluster, slot);
        if has_result(cluster, slot) {
            continue;
        }
        let task = &mut cluster.tasks[slot];
        task.advance(TaskState::TaskUnreachable);
        let is_terminal = task.state().is_terminal();
        let framework = task.framework;
        let mut status = unreachable_status(cluster, step.now, slot, since);
        status.reason = Some(Reason::AgentRemoved as i32);
        if is_terminal {
            // The task keeps its state, but the scheduler must not wait for an update that only the agent has.
            send::event(cluster, step, framework, scheduler_events::update(status));
            continue;
        }
        cluster.record(slot, &status);
        send::event(cluster, step, framework, scheduler_events::update(status));
        gangs::task_state_changed(cluster, step, slot);
    }
}

/// Builds the status of a task on an unreachable agent.
pub(crate) fn unreachable_status(cluster: &Cluster, now: Timestamp, slot: TaskSlot, since: Timestamp) -> TaskStatus {
    let task = &cluster.tasks[slot];
    let state = cluster.frameworks[task.framework].compatible_state(TaskState::TaskUnreachable);
    let mut status = TaskStatus {
        agent_id: Some(cluster.agents[task.agent].id.clone()),
        unreachable_time: Some(since.to_wire()),
        ..scheduler_events::master_status(now, &task.record.id(), state, None, "the agent is unreachable")
    };
    task.record.fill_status(&mut status);
    status
}

/// Reconciles the master's tasks with the authoritative list from a registering agent. If `was_missing` is set, a
/// running task that is new to this master is reported as reachable, because an earlier leader may have reported it as
/// unreachable or unknown. The frameworks in `unknown_frameworks` have executors on the agent but are not registered, so
/// the agent is told to shut them down.
pub(crate) fn reconcile_reported(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    agent: AgentSlot,
    reported: Vec<v1::Task>,
    was_missing: bool,
    mut unknown_frameworks: BTreeSet<v1::FrameworkId>,
) {
    orphans::remove_all(cluster, agent);
    let mut unreported = cluster.agents[agent].tasks.clone();
    let mut held = Vec::new();
    for message in reported {
        let Some(&framework) = cluster.framework_ids.get(&message.framework_id) else {
            unknown_frameworks.insert(message.framework_id.clone());
            orphans::add_reported(cluster, agent, message);
            continue;
        };
        // The task was launched under the agent's former id, whose tasks were all given up.
        let has_former_agent_id = !message.agent_id.value.is_empty() && message.agent_id != cluster.agents[agent].id;
        match cluster.frameworks[framework].tasks.get(&message.task_id) {
            Some(slot) if cluster.tasks[slot].agent == agent => {
                unreported.remove(&slot);
                update_from_report(cluster, step, slot, message);
                held.push(slot);
            }
            None if !has_former_agent_id => {
                let slot = adopt(cluster, framework, agent, message);
                pending_kills::on_task_adopted(cluster, step, slot);
                if was_missing && !cluster.tasks[slot].state().is_terminal() {
                    report_reachable(cluster, step, slot, v1::TaskStatus::default());
                }
                held.push(slot);
            }
            _ => {
                kill_orphan(cluster, step, agent, &message);
                orphans::add_reported(cluster, agent, message);
            }
        }
    }
    task_resources::hold(cluster, agent, &held);
    for id in unknown_frameworks {
        send::shut_down_framework(cluster, step, agent, &id);
    }
    for slot in unreported {
        let state = if cluster.tasks[slot].reported_by_agent {
            TaskState::TaskGone
        } else {
            TaskState::TaskDropped
        };
        let termination = Termination {
            state,
            reason: Reason::Reconciliation,
            message: "the agent does not know the task",
        };
        terminate(cluster, step, slot, termination);
    }
    send_kills(cluster, step, agent);
    pending_kills::on_agent_resolved(cluster, agent);
}

/// Updates a known task from the agent's report.
fn update_from_report(cluster: &mut Cluster, step: &mut Step<'_>, slot: TaskSlot, mut message: v1::Task) {
    // The agent resends the task's unacknowledged update next. After an agent restart, that may be an older update than
    // the one stored here.
    let task = &cluster.tasks[slot];
    let is_same_result =
        has_result(cluster, slot) && task.record.unacknowledged() == message.status_update_uuid.as_ref();
    if !is_same_result {
        pending_updates::remove(cluster, task.framework, &UpdateKey::Task(slot));
    }
    let task = &mut cluster.tasks[slot];
    let was_unreachable = task.state() == TaskState::TaskUnreachable;
    let state = message.state();
    task.advance(state);
    task.reported_by_agent = true;
    task.record
        .mark_sent(message.status_update_state, message.status_update_uuid);
    if task.state().is_terminal() {
        task_resources::release(cluster, slot);
        return;
    }
    if was_unreachable {
        report_reachable(cluster, step, slot, message.statuses.pop().unwrap_or_default());
    }
}

/// Notifies a framework that an unreachable task is back, with the status from the agent's report.
fn report_reachable(cluster: &mut Cluster, step: &mut Step<'_>, slot: TaskSlot, reported: TaskStatus) {
    let base = &mut cluster.base;
    let task = &mut base.tasks[slot];
    let reason = Some(Reason::AgentReregistered);
    let mut status = scheduler_events::master_status(
        step.now,
        &task.record.id(),
        task.state(),
        reason,
        "the agent has reregistered",
    );
    status.agent_id = Some(base.agents[task.agent].id.clone());
    task_record::fill_missing(&mut status, reported);
    task.record.fill_status(&mut status);
    let framework = task.framework;
    base.record(slot, &status);
    send::event(cluster, step, framework, scheduler_events::update(status));
}

/// Adds a reported task that this newly elected master does not know.
fn adopt(cluster: &mut Cluster, framework: FrameworkSlot, agent: AgentSlot, mut message: v1::Task) -> TaskSlot {
    let resources = Resources::from_wire(&message.resources).unwrap_or_default();
    let role = task_resources::role_of(cluster, framework, task_resources::allocation_role(&resources));
    let framework_role = framework_roles::get_or_create(cluster, framework, &role);
    message.agent_id = cluster.agents[agent].id.clone();
    task_resources::insert(
        cluster,
        framework,
        agent,
        framework_role,
        resources.unallocate(),
        message,
        true,
    )
}

/// Kills a reported task whose id is in use on another agent, or that belongs to the agent's former id.
fn kill_orphan(cluster: &Cluster, step: &mut Step<'_>, agent: AgentSlot, message: &v1::Task) {
    let kill = link::Kill {
        framework_id: message.framework_id.clone(),
        task_id: message.task_id.clone(),
        ..link::Kill::default()
    };
    send::to_agent(cluster, step, agent, ToAgent::Kill(kill));
}

/// Sends the kills that the agent may have missed.
fn send_kills(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot) {
    for slot in cluster.agents[agent].tasks.clone() {
        if let Some(kill_policy) = cluster.tasks[slot].pending_kill.take()
            && !cluster.tasks[slot].state().is_terminal()
        {
            send::kill(cluster, step, slot, *kill_policy);
        }
    }
}

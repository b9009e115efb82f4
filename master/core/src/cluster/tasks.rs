//! Tasks: what the master knows of each, and when its resources are free again.
//!
//! Agents are the truth about tasks. A task is known from its launch, or from an agent that lists it, until its terminal
//! update is acknowledged; then it is remembered for people, up to a bound. Its resources are free with the first
//! terminal state that is heard of, also where its framework is removed before.

use std::collections::BTreeSet;

use proffer_proto::link;
use proffer_proto::resources::Resources;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState, TaskStatus};
use prost::Message as _;

use crate::allocation::{framework_roles, gangs, task_resources};
use crate::cluster::{Cluster, orphans};
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send, task_record};

/// How tasks end that no agent will tell of.
#[derive(Debug, Clone, Copy)]
pub(crate) struct End {
    /// For frameworks that are PARTITION_AWARE; others hear TASK_LOST.
    pub(crate) state: TaskState,
    pub(crate) reason: Reason,
    pub(crate) message: &'static str,
}

/// Forgets a task; it is remembered for people among the ended ones.
pub(crate) fn complete(cluster: &mut Cluster, step: &Step<'_>, slot: TaskSlot) {
    task_resources::release(cluster, slot);
    let Some(task) = cluster.tasks.remove(slot) else { return };
    *cluster.made.ended_tasks.entry(task.state()).or_default() += 1;
    cluster.agents[task.agent].tasks.remove(&slot);
    let framework = &mut cluster.frameworks[task.framework];
    let id = task.record.id();
    framework.tasks.remove(&id);
    framework
        .completed
        .push(id, task.record, step.config.completed_tasks_max);
}

/// Forgets all tasks of a framework that is removed. What they hold stays in use until they have ended.
pub(crate) fn forget_framework(cluster: &mut Cluster, framework: FrameworkSlot) {
    for slot in std::mem::take(&mut cluster.frameworks[framework].tasks).iter() {
        if let Some(task) = cluster.tasks.remove(slot) {
            cluster.agents[task.agent].tasks.remove(&slot);
            orphans::leave(cluster, task);
        }
    }
}

/// Ends a task that no agent will tell of, and says so.
fn end(cluster: &mut Cluster, step: &mut Step<'_>, slot: TaskSlot, end: End) {
    let base = &mut cluster.base;
    let task = &mut base.tasks[slot];
    let (framework, agent) = (task.framework, task.agent);
    let ended = task.state().is_terminal();
    let state = base.frameworks[framework].compatible_state(end.state);
    task.advance(state);
    if !ended {
        let mut status = scheduler_events::by_master(step.now, &task.record.id(), state, Some(end.reason), end.message);
        status.agent_id = Some(base.agents[agent].id.clone());
        task.record.describe(&mut status);
        base.record(slot, &status);
        send::event(cluster, step, framework, scheduler_events::update(status));
        gangs::task_state_changed(cluster, step, slot);
    }
    complete(cluster, step, slot);
}

/// Ends all tasks of an agent that is removed.
pub(crate) fn end_all(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, how: End) {
    for slot in cluster.agents[agent].tasks.clone() {
        end(cluster, step, slot, how);
    }
}

/// The registry knows that an agent is unreachable: its tasks are, and hold nothing.
pub(crate) fn agent_unreachable(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot, since: Timestamp) {
    for slot in cluster.agents[agent].tasks.clone() {
        task_resources::release(cluster, slot);
        let task = &mut cluster.tasks[slot];
        if task.state().is_terminal() {
            continue;
        }
        task.advance(TaskState::TaskUnreachable);
        let framework = task.framework;
        let mut status = unreachable_status(cluster, step.now, slot, since);
        status.reason = Some(Reason::AgentRemoved as i32);
        cluster.record(slot, &status);
        send::event(cluster, step, framework, scheduler_events::update(status));
        gangs::task_state_changed(cluster, step, slot);
    }
}

/// What a framework hears of a task on an unreachable agent.
pub(crate) fn unreachable_status(cluster: &Cluster, now: Timestamp, slot: TaskSlot, since: Timestamp) -> TaskStatus {
    let task = &cluster.tasks[slot];
    let state = cluster.frameworks[task.framework].compatible_state(TaskState::TaskUnreachable);
    let mut status = TaskStatus {
        agent_id: Some(cluster.agents[task.agent].id.clone()),
        unreachable_time: Some(v1::TimeInfo {
            nanoseconds: since.as_nanos_i64(),
        }),
        ..scheduler_events::by_master(now, &task.record.id(), state, None, "the agent is unreachable")
    };
    task.record.describe(&mut status);
    status
}

/// An agent listed its tasks: the whole truth about them. Frameworks may take tasks for unreachable that this master does
/// not know, where the agent was unreachable before an election. The frameworks of `shut_down` are not known, but have
/// executors there.
pub(crate) fn reconcile_reported(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    agent: AgentSlot,
    listed: Vec<v1::Task>,
    was_unreachable: bool,
    mut shut_down: BTreeSet<v1::FrameworkId>,
) {
    orphans::forget(cluster, agent);
    let mut unlisted = cluster.agents[agent].tasks.clone();
    let mut held = Vec::new();
    for wire in listed {
        let Some(&framework) = cluster.framework_ids.get(&wire.framework_id) else {
            shut_down.insert(wire.framework_id.clone());
            orphans::list(cluster, agent, wire);
            continue;
        };
        // Launched when the agent had another id, which was given up with all that was on it.
        let former = !wire.agent_id.value.is_empty() && wire.agent_id != cluster.agents[agent].id;
        match cluster.frameworks[framework].tasks.get(&wire.task_id) {
            Some(slot) if cluster.tasks[slot].agent == agent => {
                unlisted.remove(&slot);
                resume(cluster, step, slot, wire);
                held.push(slot);
            }
            None if !former => {
                let slot = adopt(cluster, framework, agent, wire);
                if was_unreachable && !cluster.tasks[slot].state().is_terminal() {
                    tell_back(cluster, step, slot, v1::TaskStatus::default());
                }
                held.push(slot);
            }
            _ => {
                kill_orphan(cluster, step, agent, &wire);
                orphans::list(cluster, agent, wire);
            }
        }
    }
    task_resources::hold(cluster, agent, &held);
    for id in shut_down {
        send::shut_down_framework(cluster, step, agent, &id);
    }
    for slot in unlisted {
        let state = if cluster.tasks[slot].reported {
            TaskState::TaskGone
        } else {
            TaskState::TaskDropped
        };
        let how = End {
            state,
            reason: Reason::Reconciliation,
            message: "the agent does not know the task",
        };
        end(cluster, step, slot, how);
    }
    send_kills(cluster, step, agent);
}

/// The agent listed a task that is known.
fn resume(cluster: &mut Cluster, step: &mut Step<'_>, slot: TaskSlot, mut wire: v1::Task) {
    let task = &mut cluster.tasks[slot];
    let was_unreachable = task.state() == TaskState::TaskUnreachable;
    let state = wire.state();
    task.advance(state);
    task.reported = true;
    task.record.tell(wire.status_update_state, wire.status_update_uuid);
    if task.state().is_terminal() {
        task_resources::release(cluster, slot);
        return;
    }
    if was_unreachable {
        tell_back(cluster, step, slot, wire.statuses.pop().unwrap_or_default());
    }
}

/// Tells a framework that a task's agent is back, with what the agent listed of the task.
fn tell_back(cluster: &mut Cluster, step: &mut Step<'_>, slot: TaskSlot, listed: TaskStatus) {
    let base = &mut cluster.base;
    let task = &mut base.tasks[slot];
    let reason = Some(Reason::AgentReregistered);
    let mut status =
        scheduler_events::by_master(step.now, &task.record.id(), task.state(), reason, "the agent is back");
    status.agent_id = Some(base.agents[task.agent].id.clone());
    task_record::complete(&mut status, listed);
    task.record.describe(&mut status);
    let framework = task.framework;
    base.record(slot, &status);
    send::event(cluster, step, framework, scheduler_events::update(status));
}

/// The agent listed a task that this master did not know: it is a new leader.
fn adopt(cluster: &mut Cluster, framework: FrameworkSlot, agent: AgentSlot, mut wire: v1::Task) -> TaskSlot {
    let resources = Resources::from_wire(&wire.resources).unwrap_or_default();
    let role = task_resources::role_of(cluster, framework, task_resources::allocation_role(&resources));
    let framework_role = framework_roles::framework_role(cluster, framework, &role);
    wire.agent_id = cluster.agents[agent].id.clone();
    task_resources::insert(
        cluster,
        framework,
        agent,
        framework_role,
        resources.unallocate(),
        wire,
        true,
    )
}

/// The same task id is known on another agent, or ended with the agent's former id: what is listed here has to go.
fn kill_orphan(cluster: &Cluster, step: &mut Step<'_>, agent: AgentSlot, wire: &v1::Task) {
    if let Some(connection) = cluster.agents[agent].connection() {
        let kill = link::Kill {
            framework_id: wire.framework_id.clone(),
            task_id: wire.task_id.clone(),
            kill_policy: None,
            drain: None,
        };
        step.effects
            .send_agent(connection, link::master_message::Body::Kill(kill));
    }
}

/// Kills what was to be killed while the agent was away.
fn send_kills(cluster: &mut Cluster, step: &mut Step<'_>, agent: AgentSlot) {
    let base = &mut cluster.base;
    let Some(connection) = base.agents[agent].connection() else {
        return;
    };
    for slot in &base.agents[agent].tasks {
        let task = &mut base.tasks[*slot];
        if let Some(kill_policy) = task.kill.take() {
            let kill = link::Kill {
                framework_id: base.frameworks[task.framework].id.clone(),
                task_id: task.record.id(),
                kill_policy: *kill_policy,
                drain: None,
            };
            step.effects
                .send_agent(connection, link::master_message::Body::Kill(kill));
        }
    }
}

/// Sends the update that waits for its acknowledgement again: the scheduler is new, or may have missed it.
pub(crate) fn send_pending(cluster: &Cluster, step: &mut Step<'_>, slot: TaskSlot) {
    let task = &cluster.tasks[slot];
    if let Some(status) = &task.pending {
        let status = TaskStatus::decode(&status[..]).expect("what was encoded here can be decoded");
        send::event(cluster, step, task.framework, scheduler_events::update(status));
    }
}

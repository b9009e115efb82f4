//! The startup of gangs that have the option `together`: if one member terminates before all members are running, the
//! other members are killed. A *gang* is a set of tasks that are launched at the same time or not at all.

use std::collections::BTreeSet;

use proffer_proto::v1::{self, TaskState};

use super::GangNumber;
use crate::allocation::Allocation;
use crate::state::send;
use crate::state::slots::{FrameworkSlot, TaskSlot};
use crate::state::step::Step;

/// A launched gang whose members are not all running yet.
#[derive(Debug)]
pub(super) struct StartingGang {
    framework: FrameworkSlot,
    members: Vec<v1::TaskId>,
    not_yet_running: BTreeSet<v1::TaskId>,
}

/// Starts tracking a gang that was just launched, until all of its members are running.
pub(super) fn watch(
    allocation: &mut Allocation,
    number: GangNumber,
    framework: FrameworkSlot,
    members: Vec<v1::TaskId>,
) {
    let starting = StartingGang {
        framework,
        not_yet_running: members.iter().cloned().collect(),
        members,
    };
    allocation.waiting.gangs.starting.insert(number, starting);
}

/// Handles a task's state change. Call it after the update was sent to the framework.
pub(crate) fn task_state_changed(allocation: &mut Allocation, step: &mut Step<'_>, slot: TaskSlot) {
    let task = &allocation.base.tasks[slot];
    let Some(number) = task.gang else { return };
    let Some(starting) = allocation.waiting.gangs.starting.get_mut(&number) else {
        return;
    };
    let state = task.state();
    if state == TaskState::TaskRunning {
        starting.not_yet_running.remove(&task.record.id());
        if starting.not_yet_running.is_empty() {
            allocation.waiting.gangs.starting.remove(&number);
        }
        return;
    }
    if !state.is_terminal() && state != TaskState::TaskUnreachable {
        return;
    }
    let Some(starting) = allocation.waiting.gangs.starting.remove(&number) else {
        return;
    };
    for id in &starting.members {
        let other = allocation.frameworks[starting.framework].tasks.get(id);
        if let Some(other) = other.filter(|other| *other != slot && needs_kill(allocation, *other)) {
            send::kill(allocation, step, other, None);
        }
    }
}

/// Returns true if the task is not terminal, and is not about to be lost with an agent whose stream has closed.
fn needs_kill(allocation: &Allocation, slot: TaskSlot) -> bool {
    let task = &allocation.tasks[slot];
    let connection = allocation.agents[task.agent].connection();
    let is_disconnecting = connection.is_some_and(|connection| !allocation.connections.contains_key(&connection));
    !task.state().is_terminal() && !is_disconnecting
}

/// Drops the state of a removed framework, whose tasks are killed anyway.
pub(in super::super) fn forget_framework(allocation: &mut Allocation, framework: FrameworkSlot) {
    allocation
        .waiting
        .gangs
        .starting
        .retain(|_, starting| starting.framework != framework);
    allocation.waiting.gangs.cooldowns.remove(&framework);
}

//! Gangs that are to run together: until all members that were launched are running, the end of one ends the others.

use std::collections::BTreeSet;

use proffer_proto::v1::{self, TaskState};

use super::GangNumber;
use crate::allocation::Allocation;
use crate::state::send;
use crate::state::slots::{FrameworkSlot, TaskSlot};
use crate::state::step::Step;

/// A gang that was launched, and does not run as a whole yet.
#[derive(Debug)]
pub(super) struct Starting {
    framework: FrameworkSlot,
    members: Vec<v1::TaskId>,
    /// Those that are not running yet.
    missing: BTreeSet<v1::TaskId>,
}

/// From now on the gang is looked after.
pub(super) fn watch(
    allocation: &mut Allocation,
    number: GangNumber,
    framework: FrameworkSlot,
    members: Vec<v1::TaskId>,
) {
    for id in &members {
        if let Some(task) = allocation.frameworks[framework].tasks.get(id) {
            allocation.tasks[task].gang = Some(number);
        }
    }
    let starting = Starting {
        framework,
        missing: members.iter().cloned().collect(),
        members,
    };
    allocation.gangs.starting.insert(number, starting);
}

/// A task has come to another state, which the framework hears before this.
pub(crate) fn advanced(allocation: &mut Allocation, step: &mut Step<'_>, slot: TaskSlot) {
    let task = &allocation.base.tasks[slot];
    let Some(number) = task.gang else { return };
    let Some(starting) = allocation.gangs.starting.get_mut(&number) else {
        return;
    };
    let state = task.state();
    if state == TaskState::TaskRunning {
        starting.missing.remove(&task.record.id());
        if starting.missing.is_empty() {
            allocation.gangs.starting.remove(&number);
        }
        return;
    }
    if !state.is_terminal() && state != TaskState::TaskUnreachable {
        return;
    }
    let Some(starting) = allocation.gangs.starting.remove(&number) else {
        return;
    };
    for id in &starting.members {
        let other = allocation.frameworks[starting.framework].tasks.get(id);
        if let Some(other) = other.filter(|other| *other != slot && is_left(allocation, *other)) {
            send::kill(allocation, step, other, None);
        }
    }
}

/// Whether a task has not ended, and does not end now with its agent, whose stream is closed already.
fn is_left(allocation: &Allocation, slot: TaskSlot) -> bool {
    let task = &allocation.tasks[slot];
    let connection = allocation.agents[task.agent].connection();
    let is_going = connection.is_some_and(|connection| !allocation.connections.contains_key(&connection));
    !task.state().is_terminal() && !is_going
}

/// A framework is removed, and all its tasks are ended anyway.
pub(crate) fn forget_framework(allocation: &mut Allocation, framework: FrameworkSlot) {
    allocation
        .gangs
        .starting
        .retain(|_, starting| starting.framework != framework);
    allocation.gangs.rests.remove(&framework);
}

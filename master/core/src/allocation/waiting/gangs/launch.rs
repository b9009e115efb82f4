//! The launch of a *gang* (tasks that are launched together or not at all), once enough of its members are placed.

use std::collections::BTreeMap;

use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState};

use super::{Gang, GangNumber, startup};
use crate::allocation::Allocation;
use crate::allocation::launch::Launcher;
use crate::allocation::waiting::placement::Placement;
use crate::state::config::PlantedBug;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

/// Launches the placed members, and reports the other members as dropped.
pub(in super::super) fn launch(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    number: GangNumber,
    placements: Vec<Placement>,
) {
    let Some(gang) = dequeue(allocation, number) else {
        return;
    };
    let (framework, framework_role) = (gang.framework, gang.framework_role);
    let mut launched: BTreeMap<AgentSlot, Vec<v1::TaskInfo>> = BTreeMap::new();
    let mut classes: Vec<_> = gang
        .classes
        .into_iter()
        .map(|(_, members)| members.into_iter())
        .collect();
    for placement in placements {
        let Some(mut info) = classes[placement.class].next() else {
            continue;
        };
        info.agent_id = allocation.agents[placement.agent].id.clone();
        info.resources = placement.resources.to_wire();
        launched.entry(placement.agent).or_default().push(info);
    }
    let surplus: Vec<v1::TaskInfo> = classes.into_iter().flatten().collect();
    if let Some(mut infos) = launched
        .first_entry()
        .filter(|_| step.config.has_planted_bug(PlantedBug::PartialGangs))
    {
        infos.get_mut().pop();
    }
    let ids: Vec<v1::TaskId> = launched.values().flatten().map(|info| info.task_id.clone()).collect();
    for (agent, infos) in launched {
        Launcher::launch_members(allocation, step, (framework, agent, framework_role), infos);
    }
    let message = format!("gang {:?} was launched without this task", gang.id);
    report_dropped(allocation, step, framework, &surplus, Reason::GangSurplus, &message);
    for id in &ids {
        if let Some(task) = allocation.frameworks[framework].tasks.get(id) {
            allocation.tasks[task].gang = Some(number);
        }
    }
    allocation
        .waiting
        .gangs
        .finishing
        .running
        .extend((ids.len() > 1).then_some((number, ids.len())));
    // With `together`, a member that terminates before all are running causes the others to be killed.
    if gang.together {
        startup::watch(allocation, number, framework, ids);
    }
}

/// Removes a waiting gang, and releases its hold.
pub(super) fn dequeue(allocation: &mut Allocation, number: GangNumber) -> Option<Gang> {
    super::release(allocation, number);
    allocation.timers.cancel(Timer::Gang(number));
    allocation.waiting.gangs.remove(number)
}

/// Sends TASK_DROPPED for members that will not be launched.
pub(super) fn report_dropped(
    allocation: &Allocation,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    infos: &[v1::TaskInfo],
    reason: Reason,
    message: &str,
) {
    let state = allocation.frameworks[framework].compatible_state(TaskState::TaskDropped);
    for info in infos {
        let mut status = scheduler_events::master_status(step.now, &info.task_id, state, Some(reason), message);
        status.agent_id = Some(info.agent_id.clone()).filter(|id| !id.value.is_empty());
        send::event(allocation, step, framework, scheduler_events::update(status));
    }
}

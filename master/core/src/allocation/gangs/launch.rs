//! Launches a gang: every member that has a place, in one step.

use std::collections::BTreeMap;

use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState};

use super::{Gang, GangNumber, backfill, placement, startup};
use crate::allocation::Allocation;
use crate::allocation::launch::Launcher;
use crate::state::config::PlantedBug;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

/// Launches the members of which the places are held, and tells the others.
pub(super) fn launch(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber) {
    let Some(gang) = take(allocation, step, number) else {
        return;
    };
    let (framework, framework_role) = (gang.framework, gang.framework_role);
    let mut launched: BTreeMap<AgentSlot, Vec<v1::TaskInfo>> = BTreeMap::new();
    let mut surplus = Vec::new();
    for member in gang.members {
        let mut info = member.info;
        match member.place.filter(|place| place.held) {
            Some(place) => {
                info.agent_id = allocation.agents[place.agent].id.clone();
                info.resources = place.resources.to_wire();
                launched.entry(place.agent).or_default().push(info);
            }
            None => surplus.push(info),
        }
    }
    if let Some(mut infos) = launched
        .first_entry()
        .filter(|_| step.config.plants(PlantedBug::GangsInPart))
    {
        infos.get_mut().pop();
    }
    let ids: Vec<v1::TaskId> = launched.values().flatten().map(|info| info.task_id.clone()).collect();
    for (agent, infos) in launched {
        Launcher::launch_members(allocation, step, (framework, agent, framework_role), infos);
    }
    let message = format!("the gang {:?} was launched without it", gang.id);
    tell(allocation, step, framework, &surplus, Reason::GangSurplus, &message);
    if gang.together {
        startup::watch(allocation, number, framework, ids);
    }
}

/// Takes a gang out: it holds nothing any more, and what it lent to nobody's use is free.
pub(super) fn take(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber) -> Option<Gang> {
    let gang = allocation.gangs.waiting.get(&number)?;
    let agents: Vec<AgentSlot> = gang.parked.keys().copied().collect();
    for agent in agents {
        placement::let_go(allocation, number, agent);
    }
    allocation.timers.cancel(Timer::Gang(number));
    let gang = allocation.gangs.remove(number);
    backfill::rescind_of(allocation, step, number);
    gang
}

/// Tells of tasks that they will not be launched.
pub(super) fn tell(
    allocation: &Allocation,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    infos: &[v1::TaskInfo],
    reason: Reason,
    message: &str,
) {
    let state = allocation.frameworks[framework].hears(TaskState::TaskDropped);
    for info in infos {
        let mut status = scheduler_events::by_master(step.now, &info.task_id, state, Some(reason), message);
        status.agent_id = Some(info.agent_id.clone()).filter(|id| !id.value.is_empty());
        send::event(allocation, step, framework, scheduler_events::update(status));
    }
}

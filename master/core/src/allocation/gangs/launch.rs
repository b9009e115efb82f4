//! The launch of a *gang* (tasks that are launched together or not at all), once enough of its members are placed.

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

/// Launches the members whose resources the gang holds, and reports the other members as dropped.
pub(super) fn launch(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber) {
    let Some(gang) = dequeue(allocation, step, number) else {
        return;
    };
    let (framework, framework_role) = (gang.framework, gang.framework_role);
    let mut launched: BTreeMap<AgentSlot, Vec<v1::TaskInfo>> = BTreeMap::new();
    let mut surplus = Vec::new();
    for member in gang.members {
        let mut info = member.info;
        match member.placement.filter(|placement| placement.held) {
            Some(placement) => {
                info.agent_id = allocation.agents[placement.agent].id.clone();
                info.resources = placement.resources.to_wire();
                launched.entry(placement.agent).or_default().push(info);
            }
            None => surplus.push(info),
        }
    }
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
    // With `together`, a member that terminates before all are running causes the others to be killed.
    if gang.together {
        startup::watch(allocation, number, framework, ids);
    }
}

/// Removes a waiting gang, releases its resources and rescinds its backfill offers.
pub(super) fn dequeue(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber) -> Option<Gang> {
    let gang = allocation.gangs.waiting.get(&number)?;
    let agents: Vec<AgentSlot> = gang.withheld.keys().copied().collect();
    for agent in agents {
        placement::release(allocation, number, agent);
    }
    allocation.timers.cancel(Timer::Gang(number));
    let gang = allocation.gangs.remove(number);
    backfill::rescind_offers(allocation, step, number);
    gang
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

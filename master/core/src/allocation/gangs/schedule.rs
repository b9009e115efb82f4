//! What gangs do at the end of each step, before anything is offered: take what became free, and be launched.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{GangNumber, backfill, launch, placement, rescind};
use crate::allocation::Allocation;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// How often all agents are looked at while a gang waits: limits, constraints and refusals change without anything becoming free.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A gang that lost a place looks for another so often in one step.
const ROUNDS_MAX: usize = 4;

/// Takes what became free for the gangs, launches those that have enough, and lends what the others hold.
pub(crate) fn review(allocation: &mut Allocation, step: &mut Step<'_>) {
    if allocation.gangs.waiting.is_empty() {
        allocation.gangs.changed.clear();
        allocation.gangs.everywhere = false;
        allocation.timers.cancel(Timer::GangLook);
        return;
    }
    let mut seen = BTreeSet::new();
    for _ in 0..ROUNDS_MAX {
        let everywhere = std::mem::take(&mut allocation.gangs.everywhere);
        let changed = std::mem::take(&mut allocation.gangs.changed);
        let agents: Vec<AgentSlot> = if everywhere {
            allocation.agents.keys()
        } else {
            changed.into_iter().collect()
        };
        if agents.is_empty() {
            break;
        }
        seen.extend(agents.iter().copied());
        look(allocation, step, &agents, everywhere);
        launch_ready(allocation, step);
        if everywhere {
            rescind::rescind(allocation, step);
        }
    }
    backfill::lend(allocation, step, &seen);
    if allocation.timers.at(Timer::GangLook).is_none() && !allocation.gangs.waiting.is_empty() {
        allocation.timers.set(Timer::GangLook, step.now.plus(LOOK_INTERVAL));
    }
}

/// All agents are to be looked at in this step.
pub(crate) fn look_everywhere(allocation: &mut Allocation) {
    allocation.gangs.everywhere = true;
}

fn look(allocation: &mut Allocation, step: &Step<'_>, agents: &[AgentSlot], everywhere: bool) {
    let now = step.now;
    allocation.gangs.looking = true;
    let mut lost = false;
    let taken = placement::taken(allocation);
    for agent in agents {
        if allocation.agents.get(*agent).is_some() {
            lost |= placement::settle(allocation, *agent, taken.contains(agent), |allocation, number| {
                rests(allocation, number, now)
            });
        }
    }
    if everywhere {
        let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
        for number in numbers {
            if rests(allocation, number, now) {
                try_whole(allocation, number, agents);
            }
        }
    }
    allocation.gangs.looking = false;
    allocation.gangs.everywhere |= lost;
}

/// Whether a gang holds nothing for the time being.
pub(super) fn rests(allocation: &Allocation, number: GangNumber, now: Timestamp) -> bool {
    let gang = allocation.gangs.waiting.get(&number);
    let until = gang.and_then(|gang| allocation.gangs.rests.get(&gang.framework));
    until.is_some_and(|until| *until > now)
}

/// Places a gang on what nobody holds; only if that is enough it keeps it.
pub(super) fn try_whole(allocation: &mut Allocation, number: GangNumber, agents: &[AgentSlot]) -> bool {
    let looked = std::mem::replace(&mut allocation.gangs.looking, true);
    let has_held = allocation.gangs.waiting.get(&number).is_some_and(|gang| gang.has_held);
    for agent in agents {
        placement::settle_gang(allocation, number, *agent, &mut Default::default(), true);
    }
    let enough = is_ready(allocation, number);
    if !enough {
        placement::clear(allocation, number);
        if let Some(gang) = allocation.gangs.waiting.get_mut(&number) {
            gang.has_held = has_held;
        }
    }
    allocation.gangs.looking = looked;
    enough
}

fn is_ready(allocation: &Allocation, number: GangNumber) -> bool {
    let gang = allocation.gangs.waiting.get(&number);
    gang.is_some_and(|gang| gang.placed().1 >= gang.minimum)
}

/// Launches every gang that holds enough. One that would have enough with what is lent takes that back.
fn launch_ready(allocation: &mut Allocation, step: &mut Step<'_>) {
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in numbers {
        if is_ready(allocation, number) {
            launch::launch(allocation, step, number);
        } else {
            backfill::call_back(allocation, step, number);
        }
    }
}

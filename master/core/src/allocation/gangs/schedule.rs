//! The scheduling pass for *gangs* (tasks that are launched together or not at all). It runs at the end of every step
//! of the master, before offers are made.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{GangNumber, backfill, launch, placement, rescind};
use crate::allocation::Allocation;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

/// The interval of full scans while a gang waits. Limits, constraints and filters can change without freeing resources.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of placement rounds per step. Another round runs when a gang has lost a placement.
const ROUNDS_MAX: usize = 4;

/// Gives freed resources to the gangs, and launches those that are ready. The resources of the gangs that still wait
/// are lent to short tasks (backfill).
pub(crate) fn schedule_gangs(allocation: &mut Allocation, step: &mut Step<'_>) {
    if allocation.gangs.waiting.is_empty() {
        allocation.gangs.changed.clear();
        allocation.gangs.full_scan = false;
        allocation.timers.cancel(Timer::GangScan);
        return;
    }
    let mut scanned = BTreeSet::new();
    for _ in 0..ROUNDS_MAX {
        let full_scan = std::mem::take(&mut allocation.gangs.full_scan);
        let changed = std::mem::take(&mut allocation.gangs.changed);
        let agents: Vec<AgentSlot> = if full_scan {
            allocation.agents.keys()
        } else {
            changed.into_iter().collect()
        };
        if agents.is_empty() {
            break;
        }
        scanned.extend(agents.iter().copied());
        scan(allocation, step, &agents, full_scan);
        launch_ready(allocation, step);
        if full_scan {
            rescind::rescind_blocking_offers(allocation, step);
        }
    }
    backfill::lend(allocation, step, &scanned);
    if allocation.timers.at(Timer::GangScan).is_none() && !allocation.gangs.waiting.is_empty() {
        allocation
            .timers
            .set(Timer::GangScan, step.now.plus(FULL_SCAN_INTERVAL));
    }
}

/// Makes this step's pass scan all agents.
pub(crate) fn request_full_scan(allocation: &mut Allocation) {
    allocation.gangs.full_scan = true;
}

fn scan(allocation: &mut Allocation, step: &Step<'_>, agents: &[AgentSlot], full_scan: bool) {
    let now = step.now;
    allocation.gangs.placing = true;
    let mut lost_placement = false;
    let occupied = placement::occupied_agents(allocation);
    for agent in agents {
        if allocation.agents.get(*agent).is_some() {
            lost_placement |= placement::place_on_agent(allocation, *agent, occupied.contains(agent), now);
        }
    }
    if full_scan {
        let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
        for number in numbers {
            if in_cooldown(allocation, number, now) {
                try_place_all(allocation, number, agents);
            }
        }
    }
    allocation.gangs.placing = false;
    allocation.gangs.full_scan |= lost_placement;
}

/// Returns true if the gang's framework is in a cooldown, so that the gang may launch but may not hold resources while
/// it waits.
pub(super) fn in_cooldown(allocation: &Allocation, number: GangNumber, now: Timestamp) -> bool {
    let gang = allocation.gangs.waiting.get(&number);
    let until = gang.and_then(|gang| allocation.gangs.cooldowns.get(&gang.framework));
    until.is_some_and(|until| *until > now)
}

/// Tries to place the whole gang on free resources. Releases everything if that fails.
pub(super) fn try_place_all(allocation: &mut Allocation, number: GangNumber, agents: &[AgentSlot]) -> bool {
    let was_placing = std::mem::replace(&mut allocation.gangs.placing, true);
    // A failed try is undone, so it must not mark the gang as having held resources.
    let held_before = allocation.gangs.waiting.get(&number).is_some_and(|gang| gang.has_held);
    let may_place_more = true;
    for agent in agents {
        placement::place_gang(allocation, number, *agent, &mut Default::default(), may_place_more);
    }
    let is_placed = is_ready(allocation, number);
    if !is_placed {
        placement::clear(allocation, number);
        if let Some(gang) = allocation.gangs.waiting.get_mut(&number) {
            gang.has_held = held_before;
        }
    }
    allocation.gangs.placing = was_placing;
    is_placed
}

fn is_ready(allocation: &Allocation, number: GangNumber) -> bool {
    let gang = allocation.gangs.waiting.get(&number);
    gang.is_some_and(|gang| gang.held_count() >= gang.minimum)
}

/// Launches every gang that is ready. A gang that lacks only lent resources preempts them.
fn launch_ready(allocation: &mut Allocation, step: &mut Step<'_>) {
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in numbers {
        if is_ready(allocation, number) {
            launch::launch(allocation, step, number);
        } else {
            backfill::preempt(allocation, step, number);
        }
    }
}

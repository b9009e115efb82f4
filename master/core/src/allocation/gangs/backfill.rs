//! Backfill: lends the resources of a waiting *gang* (tasks that are launched together or not at all) to short tasks.
//!
//! The resources that a gang holds on an agent are offered, with an end time, to frameworks with the BACKFILL
//! capability. Only tasks whose `max_completion_time` ends earlier may use such an offer, so everything is free before
//! the gang's deadline. Once the lent resources are all that the gang lacks, it preempts them: offers are rescinded and
//! tasks are killed. So backfill delays a gang by at most the time to kill a task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::resources::Resources;
use proffer_proto::v1;
use proffer_proto::v1::framework_info::capability::Type as Capability;

use super::{GangNumber, placement};
use crate::allocation::{Allocation, offers};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::task::BackfillState;
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send};

/// Backfill ends this long before the gang's deadline.
const DEADLINE_MARGIN: Duration = Duration::from_secs(5);
/// The shortest period for which resources are lent.
const LEASE_MIN: Duration = Duration::from_secs(5);

/// Marks an offer as backfill: the gang that lends the resources, and the end time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BackfillLease {
    gang: GangNumber,
    pub(crate) until: Timestamp,
}

/// Returns the backfill resources of an agent, both offered and in use.
pub(super) fn lent_resources(allocation: &Allocation, agent: AgentSlot) -> Resources {
    if allocation.agents.get(agent).is_none() {
        return Resources::new();
    }
    let offers = allocation.offers_on(agent);
    let offered: Resources = offers
        .filter(|offer| offer.backfill.is_some())
        .map(|offer| &offer.resources)
        .sum();
    let tasks = allocation.tasks_on(agent);
    let used: Resources = tasks
        .filter(|task| task.backfill.is_some() && task.holds_resources)
        .map(|task| &task.resources)
        .sum();
    offered + &used
}

/// Checks that a task may be launched on a backfill offer.
pub(crate) fn check_backfill_task(
    backfill: BackfillLease,
    now: Timestamp,
    info: &v1::TaskInfo,
) -> Result<(), Rejection> {
    let remaining = backfill.until.since(now);
    let accepted = || {
        format!(
            "at most {} nanoseconds, the remaining time of the backfill offer",
            remaining.as_nanos()
        )
    };
    if info.executor.is_some() {
        let problem = "is set, but a backfill offer cannot run an executor, whose end time is unknown";
        return Err(Rejection::new("executor", problem, "a task with a `command`"));
    }
    match info.max_completion_time {
        None => {
            let problem = "is missing, but a backfill offer requires it";
            Err(Rejection::new("max_completion_time", problem, accepted()))
        }
        Some(time) if u128::try_from(time.nanoseconds).unwrap_or(0) > remaining.as_nanos() => {
            let problem = format!("is {}", time.nanoseconds);
            Err(Rejection::new("max_completion_time.nanoseconds", problem, accepted()))
        }
        Some(_) => Ok(()),
    }
}

/// Makes backfill offers from the resources that gangs hold on these agents.
pub(super) fn lend(allocation: &mut Allocation, step: &mut Step<'_>, agents: &BTreeSet<AgentSlot>) {
    if allocation.gangs.waiting.values().all(|gang| gang.withheld.is_empty()) {
        return;
    }
    let borrowers = borrowers(allocation);
    if borrowers.is_empty() {
        return;
    }
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in numbers {
        let gang = &allocation.gangs.waiting[&number];
        let until = Timestamp(gang.deadline.0.saturating_sub(DEADLINE_MARGIN.as_millis() as u64));
        if gang.placed_count() >= gang.minimum || until < step.now.plus(LEASE_MIN) {
            continue;
        }
        let held: Vec<AgentSlot> = gang
            .withheld
            .keys()
            .filter(|agent| agents.contains(agent))
            .copied()
            .collect();
        for agent in held {
            lend_on(
                allocation,
                step,
                agent,
                BackfillLease { gang: number, until },
                &borrowers,
            );
        }
    }
}

fn borrowers(allocation: &Allocation) -> Vec<FrameworkRoleSlot> {
    let frameworks = allocation.frameworks.values();
    let capable = frameworks
        .filter(|framework| framework.stream().is_some() && !framework.removing && framework.has(Capability::Backfill));
    allocation.roles_wanting_offers(capable)
}

fn lend_on(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    agent: AgentSlot,
    backfill: BackfillLease,
    borrowers: &[FrameworkRoleSlot],
) {
    let Some(held) = placement::held_on(allocation, backfill.gang, agent) else {
        return;
    };
    allocation.gangs.placing = true;
    placement::release(allocation, backfill.gang, agent);
    let chosen = allocation
        .allocator
        .sort_by_rank(borrowers)
        .into_iter()
        .find_map(|framework_role| {
            let part = allocation.allocator.usable_part(framework_role, agent, &held);
            let is_acceptable = allocation.allocator.meets_preferences(framework_role, &part)
                && !allocation.allocator.is_filtered(framework_role, agent, &part);
            is_acceptable.then_some((framework_role, part))
        });
    if let Some((framework_role, resources)) = chosen {
        allocation.allocator.charge(framework_role, &resources);
        let number = offers::create(allocation, step, framework_role, agent, resources, false);
        if let Some(offer) = allocation.offers.get_mut(&number) {
            offer.backfill = Some(backfill);
            // No other framework can wait for a gang's resources.
            offer.rescindable_after = None;
        }
        let offer = &allocation.offers[&number];
        let (framework, offer) = (offer.framework, offers::to_wire(allocation, number, offer));
        send::event(allocation, step, framework, scheduler_events::offers(vec![offer]));
    }
    placement::place_on_agent(allocation, agent, true, step.now);
    allocation.gangs.placing = false;
}

/// Preempts backfill if the gang needs nothing else to launch.
pub(super) fn preempt(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber) {
    let gang = &allocation.gangs.waiting[&number];
    let (placed, held) = (gang.placed_count(), gang.held_count());
    if placed < gang.minimum {
        return;
    }
    let mut missing = gang.minimum - held;
    let mut needed: BTreeMap<AgentSlot, Resources> = BTreeMap::new();
    for placement in gang.placements() {
        if placement.held {
            *needed.entry(placement.agent).or_default() += &placement.resources;
        } else if missing > 0 {
            missing -= 1;
            *needed.entry(placement.agent).or_default() += &placement.resources;
        }
    }
    for (agent, needed) in needed {
        let held_here = placement::held_on(allocation, number, agent).unwrap_or_default();
        let missing = needed.without(&held_here);
        if !missing.is_empty() {
            preempt_on(allocation, step, agent, missing);
        }
    }
}

fn preempt_on(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot, mut missing: Resources) {
    let lent = |number: &&OfferNumber| allocation.offers[number].backfill.is_some();
    let offers: Vec<OfferNumber> = allocation.agent_usage[agent]
        .offers
        .iter()
        .filter(lent)
        .copied()
        .collect();
    let tasks = allocation.agents[agent].tasks.iter().copied();
    let tasks = tasks.filter(|slot| allocation.tasks[*slot].holds_resources);
    let mut tasks: Vec<(BackfillState, TaskSlot)> = tasks
        .filter_map(|slot| Some((allocation.tasks[slot].backfill?, slot)))
        .collect();
    for number in offers {
        if !missing.common(&allocation.offers[&number].resources).is_empty() {
            missing = missing.without(&allocation.offers[&number].resources);
            offers::rescind(allocation, step, number);
        }
    }
    // Count the tasks that are already being preempted first.
    tasks.sort_unstable();
    for (lent, slot) in tasks {
        let task = &allocation.tasks[slot];
        if missing.common(&task.resources).is_empty() {
            continue;
        }
        missing = missing.without(&task.resources);
        if lent == BackfillState::Running {
            allocation.tasks[slot].backfill = Some(BackfillState::Preempting);
            send::kill_preempted(allocation, step, slot);
        }
    }
}

pub(super) fn rescind_offers(allocation: &mut Allocation, step: &mut Step<'_>, gang: GangNumber) {
    let is_from_gang = |backfill: Option<BackfillLease>| backfill.is_some_and(|backfill| backfill.gang == gang);
    let outstanding = allocation
        .offers
        .iter()
        .filter(|(_, offer)| is_from_gang(offer.backfill));
    let outstanding: Vec<OfferNumber> = outstanding.map(|(number, _)| *number).collect();
    for number in outstanding {
        offers::rescind(allocation, step, number);
    }
}

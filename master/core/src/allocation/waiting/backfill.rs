//! Backfill: the lending of held resources to tasks that finish in time. There are two kinds of borrowers.
//!
//! - A waiter with a time limit that ends before the hold's expected start. It is never preempted.
//! - A framework with the BACKFILL capability. It is offered the held resources with an end time, even if the start is
//!   unknown. Once the lent resources are all that the waiter lacks, they are preempted: offers are rescinded and tasks
//!   are killed. So it delays the waiter by at most the time to kill a task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::resources::Resources;
use proffer_proto::v1;
use proffer_proto::v1::framework_info::capability::Type as Capability;

use super::hold::{Hold, Site};
use super::pass::Pass;
use crate::allocation::allocator::ResourceVector;
use crate::allocation::offers::NewOffers;
use crate::allocation::{Allocation, offers};
use crate::state::send;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::task::BackfillState;
use crate::state::time::Timestamp;

/// Preemptible backfill ends this long before a gang's deadline.
const DEADLINE_MARGIN: Duration = Duration::from_secs(5);
/// The shortest period for which resources are lent to a framework with the BACKFILL capability.
const LEASE_MIN: Duration = Duration::from_secs(5);

/// Marks an offer as preemptible backfill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BackfillLease {
    pub(crate) until: Timestamp,
}

/// Returns true if a task with this time limit finishes before the expected start at a site.
pub(super) fn is_in_time(site: &Site, time_limit: Option<Duration>, now: Timestamp) -> bool {
    time_limit
        .zip(site.start_by)
        .is_some_and(|(limit, start)| start > now && now.plus(limit) <= start)
}

/// Returns the held amounts that a waiter with this time limit may borrow.
pub(super) fn lendable(
    allocation: &Allocation,
    holds: &[Hold],
    time_limit: Option<Duration>,
    now: Timestamp,
) -> BTreeMap<AgentSlot, ResourceVector> {
    let mut lendable: BTreeMap<AgentSlot, ResourceVector> = BTreeMap::new();
    for (agent, site) in holds
        .iter()
        .filter(|_| time_limit.is_some())
        .flat_map(|hold| &hold.sites)
    {
        if let Some(held) = site.held(allocation).filter(|_| is_in_time(site, time_limit, now)) {
            lendable
                .entry(*agent)
                .or_default()
                .add(&allocation.allocator.amounts(held));
        }
    }
    lendable
}

/// Returns the preemptible backfill resources of an agent, both offered and in use.
pub(super) fn preemptible_resources(allocation: &Allocation, agent: AgentSlot) -> Resources {
    let offers = allocation.offers_on(agent).filter(|offer| offer.backfill.is_some());
    let tasks = allocation
        .tasks_on(agent)
        .filter(|task| task.backfill.is_some() && task.holds_resources);
    offers
        .map(|offer| &offer.resources)
        .chain(tasks.map(|task| &task.resources))
        .sum()
}

/// Checks that a task may be launched on a preemptible backfill offer.
pub(crate) fn check_backfill_task(
    backfill: BackfillLease,
    now: Timestamp,
    info: &v1::TaskInfo,
) -> Result<(), Rejection> {
    let remaining = backfill.until.since(now);
    let accepted = format!(
        "at most {} nanoseconds, the remaining time of the backfill offer",
        remaining.as_nanos()
    );
    check_completion_time(info, remaining, accepted)
}

pub(super) fn check_completion_time(info: &v1::TaskInfo, limit: Duration, accepted: String) -> Result<(), Rejection> {
    if info.executor.is_some() {
        let problem = "is set, but a backfill offer cannot run an executor, whose end time is unknown";
        return Err(Rejection::new("executor", problem, "a task with a `command`"));
    }
    match info.max_completion_time {
        None => {
            let problem = "is missing, but a backfill offer requires it";
            Err(Rejection::new("max_completion_time", problem, accepted))
        }
        Some(time) if u128::try_from(time.nanoseconds).unwrap_or(0) > limit.as_nanos() => {
            let problem = format!("is {}", time.nanoseconds);
            Err(Rejection::new("max_completion_time.nanoseconds", problem, accepted))
        }
        Some(_) => Ok(()),
    }
}

/// Offers the held resources to frameworks with the BACKFILL capability, on all agents or on the `changed` ones.
pub(super) fn lend(pass: &mut Pass<'_, '_>, changed: Option<&BTreeSet<AgentSlot>>, new_offers: &mut NewOffers) {
    if pass.holds.is_empty() {
        return;
    }
    let frameworks = pass.allocation.frameworks.values();
    let capable = frameworks
        .filter(|framework| framework.stream().is_some() && !framework.removing && framework.has(Capability::Backfill));
    let borrowers = pass.allocation.roles_wanting_offers(capable);
    for index in (0..pass.holds.len()).filter(|_| !borrowers.is_empty()) {
        let (hold, now) = (&pass.holds[index], pass.step.now);
        let gang = hold
            .waiter
            .gang()
            .and_then(|number| pass.allocation.waiting.gangs.waiting.get(&number));
        let until = gang.map_or(now.plus(pass.step.config.gang_wait_max), |gang| {
            gang.deadline.minus(DEADLINE_MARGIN)
        });
        if hold.placed_with_lent() >= hold.needed() || until < now.plus(LEASE_MIN) {
            continue;
        }
        let mut agents: Vec<AgentSlot> = hold.sites.keys().copied().collect();
        agents.retain(|agent| changed.is_none_or(|changed| changed.contains(agent)));
        for agent in agents {
            if let Some(number) = lend_on(pass, index, agent, BackfillLease { until }, &borrowers) {
                offers::announce(pass.allocation, number, &pass.allocation.offers[&number], new_offers);
            }
        }
    }
}

fn lend_on(
    pass: &mut Pass<'_, '_>,
    hold: usize,
    agent: AgentSlot,
    backfill: BackfillLease,
    borrowers: &[FrameworkRoleSlot],
) -> Option<OfferNumber> {
    let site = pass.holds[hold].sites.get_mut(&agent)?;
    let held = site.held(pass.allocation)?.clone();
    site.release(pass.allocation);
    let allocator = &mut pass.allocation.allocator;
    let chosen = allocator
        .sort_by_rank(borrowers)
        .into_iter()
        .find_map(|framework_role| {
            let part = allocator.usable_part(framework_role, agent, &held);
            let is_acceptable = allocator.meets_preferences(framework_role, &part)
                && !allocator.is_filtered(framework_role, agent, &part);
            is_acceptable.then_some((framework_role, part))
        });
    let number = chosen.map(|(framework_role, resources)| {
        pass.allocation.allocator.charge(framework_role, &resources);
        let number = offers::create(pass.allocation, pass.step, framework_role, agent, resources, false);
        // No other framework can wait for held resources.
        let mark = |offer: &mut offers::Offer| (offer.backfill, offer.rescindable_after) = (Some(backfill), None);
        pass.allocation.offers.entry(number).and_modify(mark);
        number
    });
    pass.refill(agent);
    number
}

/// Preempts backfill for the waiters that need nothing else to start.
pub(super) fn preempt(allocation: &mut Allocation, step: &mut Step<'_>) {
    let holds = allocation.waiting.holds.iter();
    let sites = holds
        .filter(|hold| hold.placed_with_lent() >= hold.needed())
        .flat_map(|hold| &hold.sites);
    let lent = sites.filter(|(_, site)| !site.lent.is_empty());
    for (agent, missing) in lent
        .map(|(agent, site)| (*agent, site.lent.clone()))
        .collect::<Vec<_>>()
    {
        preempt_on(allocation, step, agent, missing);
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

/// Rescinds the preemptible backfill offers on agents where nothing waits any more.
pub(super) fn rescind_unbacked(allocation: &mut Allocation, step: &mut Step<'_>) {
    let has_site = |agent: &AgentSlot| {
        allocation
            .waiting
            .holds
            .iter()
            .any(|hold| hold.sites.contains_key(agent))
    };
    let offers = allocation.offers.iter();
    let unbacked = offers.filter(|(_, offer)| offer.backfill.is_some() && !has_site(&offer.agent));
    for number in unbacked.map(|(number, _)| *number).collect::<Vec<_>>() {
        offers::rescind(allocation, step, number);
    }
}

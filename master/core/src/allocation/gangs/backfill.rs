//! Backfill: what gangs hold while they wait is lent to tasks that end in time.
//!
//! What a gang holds on an agent is offered, as an offer that says until when it is lent, to frameworks with the capability
//! BACKFILL. Only tasks with a `max_completion_time` that ends before may be launched on it, so that all is back before the
//! gang's deadline. Where a gang has places for enough members but for what is lent, that is called back: the offers are
//! rescinded, the tasks killed. So backfill keeps no gang waiting for longer than it takes to kill a task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::resources::Resources;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::{self, KillPolicy};

use super::{GangNumber, placement, schedule};
use crate::allocation::allocator::Decision;
use crate::allocation::{Allocation, offers};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::task::Lent;
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send};

/// So long before the deadline of the gang everything is back.
const MARGIN: Duration = Duration::from_secs(5);
/// Nothing is lent for less.
const LENT_MIN: Duration = Duration::from_secs(5);
/// A task that is called back is killed after this, or sooner by its own kill policy.
const GRACE_MAX: Duration = Duration::from_secs(3);

/// What makes an offer one of what is lent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Loan {
    gang: GangNumber,
    pub(crate) until: Timestamp,
}

/// What is lent on an agent: it is in offers, or in use.
pub(super) fn loans(allocation: &Allocation, agent: AgentSlot) -> Resources {
    let Some(state) = allocation.agents.get(agent) else {
        return Resources::new();
    };
    let offers = allocation.agent_usage[agent]
        .offers
        .iter()
        .map(|number| &allocation.offers[number]);
    let offered: Resources = offers
        .filter(|offer| offer.loan.is_some())
        .map(|offer| &offer.resources)
        .sum();
    let tasks = state.tasks.iter().map(|task| &allocation.tasks[*task]);
    let used: Resources = tasks
        .filter(|task| task.lent.is_some() && task.held)
        .map(|task| &task.resources)
        .sum();
    offered + &used
}

/// Whether a task may be launched on what is lent.
pub(crate) fn check_loan(loan: Loan, now: Timestamp, info: &v1::TaskInfo) -> Result<(), Rejection> {
    let left = loan.until.since(now);
    let accepted = || {
        format!(
            "at most {} nanoseconds, which is how long the offer is still lent",
            left.as_nanos()
        )
    };
    if info.executor.is_some() {
        let problem = "is set, but the offer is lent, and nobody knows when an executor ends";
        return Err(Rejection::new("executor", problem, "a task with a `command`"));
    }
    match info.max_completion_time {
        None => {
            let problem = "is missing, but the offer is lent";
            Err(Rejection::new("max_completion_time", problem, accepted()))
        }
        Some(time) if u128::try_from(time.nanoseconds).unwrap_or(0) > left.as_nanos() => {
            let problem = format!("is {}", time.nanoseconds);
            Err(Rejection::new("max_completion_time.nanoseconds", problem, accepted()))
        }
        Some(_) => Ok(()),
    }
}

/// Lends what gangs hold on these agents.
pub(super) fn lend(allocation: &mut Allocation, step: &mut Step<'_>, agents: &BTreeSet<AgentSlot>) {
    if allocation.gangs.waiting.values().all(|gang| gang.parked.is_empty()) {
        return;
    }
    let borrowers = borrowers(allocation);
    if borrowers.is_empty() {
        return;
    }
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in numbers {
        let gang = &allocation.gangs.waiting[&number];
        let until = Timestamp(gang.deadline.0.saturating_sub(MARGIN.as_millis() as u64));
        if gang.placed().0 >= gang.minimum || until < step.now.plus(LENT_MIN) {
            continue;
        }
        let held: Vec<AgentSlot> = gang
            .parked
            .keys()
            .filter(|agent| agents.contains(agent))
            .copied()
            .collect();
        for agent in held {
            lend_on(allocation, step, agent, Loan { gang: number, until }, &borrowers);
        }
    }
}

/// The roles that may be lent something.
fn borrowers(allocation: &Allocation) -> Vec<FrameworkRoleSlot> {
    let frameworks = allocation.frameworks.iter().map(|(_, framework)| framework);
    let willing = frameworks
        .filter(|framework| framework.stream().is_some() && !framework.removing && framework.has(Capability::Backfill));
    let framework_roles = willing.flat_map(|framework| framework.framework_roles.values().copied());
    framework_roles
        .filter(|framework_role| {
            allocation.framework_roles[*framework_role].subscribed
                && !allocation.framework_roles[*framework_role].suppressed
        })
        .collect()
}

fn lend_on(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    agent: AgentSlot,
    loan: Loan,
    borrowers: &[FrameworkRoleSlot],
) {
    let parked = allocation.gangs.waiting[&loan.gang].parked.get(&agent);
    let Some(held) = parked
        .and_then(|parked| allocation.parked.get(parked))
        .map(|parked| parked.resources.clone())
    else {
        return;
    };
    allocation.gangs.looking = true;
    placement::let_go(allocation, loan.gang, agent);
    let chosen = allocation
        .allocator
        .in_order(borrowers)
        .into_iter()
        .find_map(|framework_role| {
            let part = allocation.allocator.room(framework_role, agent, &held);
            let wanted = allocation.allocator.suffices(framework_role, &part)
                && !allocation.allocator.refuses(framework_role, agent, &part);
            wanted.then_some((framework_role, part))
        });
    if let Some((framework_role, resources)) = chosen {
        allocation.allocator.charge(framework_role, &resources);
        let decision = Decision {
            agent,
            framework_role,
            resources,
            used_up: false,
        };
        let (framework, offer) = offers::lend(allocation, step, decision, loan);
        send::event(allocation, step, framework, scheduler_events::offers(vec![offer]));
    }
    let now = step.now;
    placement::settle(allocation, agent, true, |allocation, number| {
        schedule::rests(allocation, number, now)
    });
    allocation.gangs.looking = false;
}

/// Takes back what is lent where a gang needs it and nothing else is missing.
pub(super) fn call_back(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber) {
    let gang = &allocation.gangs.waiting[&number];
    let (placed, held) = gang.placed();
    if placed < gang.minimum {
        return;
    }
    let mut missing = gang.minimum - held;
    let mut needed: BTreeMap<AgentSlot, Resources> = BTreeMap::new();
    for place in gang.members.iter().filter_map(|member| member.place.as_ref()) {
        if place.held {
            *needed.entry(place.agent).or_default() += &place.resources;
        } else if missing > 0 {
            missing -= 1;
            *needed.entry(place.agent).or_default() += &place.resources;
        }
    }
    for (agent, needed) in needed {
        let parked = allocation.gangs.waiting[&number].parked.get(&agent);
        let here = parked.and_then(|parked| allocation.parked.get(parked));
        let here = here.map(|parked| parked.resources.clone()).unwrap_or_default();
        let missing = without(needed, &here);
        if !missing.is_empty() {
            call_back_on(allocation, step, agent, missing);
        }
    }
}

fn call_back_on(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot, mut missing: Resources) {
    let lent = |number: &&OfferNumber| allocation.offers[number].loan.is_some();
    let offers: Vec<OfferNumber> = allocation.agent_usage[agent]
        .offers
        .iter()
        .filter(lent)
        .copied()
        .collect();
    let tasks = allocation.agents[agent].tasks.iter().copied();
    let mut tasks: Vec<(Lent, TaskSlot)> = tasks
        .filter_map(|slot| {
            Some((
                allocation.tasks[slot].lent.filter(|_| allocation.tasks[slot].held)?,
                slot,
            ))
        })
        .collect();
    for number in offers {
        if !missing.common(&allocation.offers[&number].resources).is_empty() {
            missing = without(missing, &allocation.offers[&number].resources);
            offers::rescind(allocation, step, number);
        }
    }
    // Those that were called back before are counted before others are.
    tasks.sort_unstable();
    for (lent, slot) in tasks {
        let task = &allocation.tasks[slot];
        if missing.common(&task.resources).is_empty() {
            continue;
        }
        missing = without(missing, &task.resources);
        if lent == Lent::Out {
            let own = task.record.task().kill_policy.and_then(|policy| policy.grace_period);
            let most = GRACE_MAX.as_nanos() as i64;
            let grace = own.map_or(most, |own| own.nanoseconds.clamp(0, most));
            allocation.tasks[slot].lent = Some(Lent::CalledBack);
            let policy = KillPolicy {
                grace_period: Some(v1::DurationInfo { nanoseconds: grace }),
            };
            send::kill(allocation, step, slot, Some(policy));
        }
    }
}

/// What is left of the first when as much as possible of the second is taken away.
fn without(resources: Resources, part: &Resources) -> Resources {
    resources.checked_sub(&resources.common(part)).unwrap_or_default()
}

/// Takes back what a gang lent that is in offers still.
pub(super) fn rescind_of(allocation: &mut Allocation, step: &mut Step<'_>, gang: GangNumber) {
    let of = |loan: Option<Loan>| loan.is_some_and(|loan| loan.gang == gang);
    let open = allocation.offers.iter().filter(|(_, offer)| of(offer.loan));
    let open: Vec<OfferNumber> = open.map(|(number, _)| *number).collect();
    for number in open {
        offers::rescind(allocation, step, number);
    }
}

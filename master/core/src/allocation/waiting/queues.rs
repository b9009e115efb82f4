//! The queue of waiters of each framework role, its fair share, and the order in which the roles are served.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::guarantee_preemption::is_guaranteed;
use super::waiter::{Class, Waiter, WaiterId};
use crate::allocation::Allocation;
use crate::allocation::allocator::{FairShare, ResourceVector};
use crate::allocation::demand::Request;
use crate::state::slots::{FrameworkRoleSlot, FrameworkSlot};
use crate::state::time::Timestamp;

/// The waiters of each framework role: its gangs, oldest first, and then its requests.
pub(super) type Queues = BTreeMap<FrameworkRoleSlot, VecDeque<Waiter>>;

/// Collects the waiters that can be served `now`. Without a time, it includes those that have an offer or a backoff.
pub(super) fn collect(allocation: &Allocation, now: Option<Timestamp>) -> Queues {
    let mut queues = Queues::new();
    for (number, gang) in &allocation.waiting.gangs.waiting {
        queues
            .entry(gang.framework_role)
            .or_default()
            .push_back(gang.waiter(allocation, *number));
    }
    for framework in &allocation.waiting.declaring {
        for waiter in requests(allocation, *framework, now) {
            queues.entry(waiter.framework_role).or_default().push_back(waiter);
        }
    }
    queues
}

pub(super) fn request_count(allocation: &Allocation) -> usize {
    let frameworks = allocation.waiting.declaring.iter();
    let demands = frameworks.flat_map(|framework| &allocation.framework_allocations[*framework].demand);
    demands.map(|demand| demand.requests.len()).sum()
}

/// Collects the waiters whose workloads have vacancies.
pub(super) fn successors(allocation: &Allocation, now: Timestamp) -> Vec<Waiter> {
    let vacancies = &allocation.waiting.vacancies;
    let owners = vacancies
        .all()
        .map(|(_, key, _)| allocation.framework_roles[key.0].framework);
    let requests = BTreeSet::from_iter(owners)
        .into_iter()
        .flat_map(|framework| requests(allocation, framework, Some(now)));
    let gangs = allocation.waiting.gangs.waiting.iter();
    let waiters = gangs
        .map(|(number, gang)| gang.waiter(allocation, *number))
        .chain(requests);
    waiters
        .filter(|waiter| !vacancies.agents(waiter.workload.as_ref()).is_empty())
        .collect()
}

/// Iterates over the requests of a framework that ask for tasks and can be served, each with its count and its role.
fn unmet(
    allocation: &Allocation,
    framework: FrameworkSlot,
) -> impl Iterator<Item = (&Arc<Request>, usize, FrameworkRoleSlot)> {
    let roles = &allocation.frameworks[framework].framework_roles;
    let demand = allocation.framework_allocations[framework].demand.iter();
    demand
        .flat_map(|demand| &demand.requests)
        .filter_map(move |(request, count)| {
            if *count == 0 || request.is_any_offers || request.quantities.iter().next().is_none() {
                return None;
            }
            // A penalty for slow answers must not keep a successor from its vacancy, which nobody else can use.
            let is_served = |slot: &&FrameworkRoleSlot| {
                allocation.allocator.is_served_regularly(**slot)
                    || allocation.allocator.is_served(**slot) && has_vacancy(allocation, **slot, request)
            };
            let framework_role = match &request.role {
                Some(role) => roles.get(role).filter(is_served)?,
                None => roles.values().find(is_served)?,
            };
            Some((request, *count as usize, *framework_role))
        })
}

fn has_vacancy(allocation: &Allocation, framework_role: FrameworkRoleSlot, request: &Request) -> bool {
    let key = request.workload.clone().map(|name| (framework_role, name));
    !allocation.waiting.vacancies.agents(key.as_ref()).is_empty()
}

/// Returns the requests of a framework, without the tasks for which it has dedicated offers.
fn requests(allocation: &Allocation, framework: FrameworkSlot, now: Option<Timestamp>) -> Vec<Waiter> {
    let offers = allocation.offers_to(framework).filter(|_| now.is_some());
    let dedications: Vec<_> = offers.filter_map(|offer| offer.dedication.as_deref()).collect();
    let waiter = |(request, count, framework_role): (&Arc<Request>, usize, FrameworkRoleSlot)| {
        let offered = dedications
            .iter()
            .filter(|dedication| dedication.request.is_same(request));
        let offered: usize = offered.map(|dedication| dedication.count).sum();
        let count = count.saturating_sub(offered);
        if count == 0 || (request.is_gang && offered > 0) {
            return None;
        }
        Some(Waiter {
            id: WaiterId::Request(request.clone()),
            framework,
            framework_role,
            workload: request.workload.clone().map(|name| (framework_role, name)),
            classes: vec![Class::new(allocation, request.shape.clone(), count)],
            minimum: request.is_gang.then_some(count),
            time_limit: request.time_limit,
            is_possible: true,
            declined: match now {
                Some(now) => allocation.waiting.declines.avoided_agents(
                    framework_role,
                    request,
                    has_vacancy(allocation, framework_role, request),
                    now,
                )?,
                None => Default::default(),
            },
            expired: Default::default(),
            is_demoted: false,
        })
    };
    unmet(allocation, framework).filter_map(waiter).collect()
}

/// Returns true if the framework's demand still has the waiter's request.
pub(super) fn is_requested(allocation: &Allocation, waiter: &Waiter) -> bool {
    let demand = allocation.framework_allocations[waiter.framework].demand.iter();
    let mut requests = demand.flat_map(|demand| &demand.requests);
    requests.any(|(request, count)| *count > 0 && waiter.request().is_some_and(|own| own.is_same(request)))
}

/// Returns the number of a waiter's members that still wait.
pub(super) fn remaining(allocation: &Allocation, waiter: &Waiter, now: Timestamp) -> usize {
    if waiter.gang().is_some() {
        return waiter.count();
    }
    let requests = requests(allocation, waiter.framework, Some(now));
    let mut same = requests
        .iter()
        .filter(|current| current.is_same(waiter) && current.minimum == waiter.minimum);
    same.find(|current| current.classes[0].shape == waiter.classes[0].shape)
        .map_or(0, Waiter::count)
}

/// Returns true if a waiter could be overtaken, or could reclaim or borrow resources. Otherwise all tasks have one size,
/// and ordinary offers share the cluster fairly.
pub(super) fn need_holds(allocation: &Allocation) -> bool {
    let waiting = &allocation.waiting;
    if !waiting.gangs.waiting.is_empty() {
        return true;
    }
    let mut requests = waiting
        .declaring
        .iter()
        .flat_map(|framework| unmet(allocation, *framework))
        .peekable();
    let Some((first, ..)) = requests.peek().copied() else {
        return false;
    };
    !waiting.vacancies.is_empty()
        || waiting.elastic.framework_roles().next().is_some()
        || allocation.allocator.undeclared().next().is_some()
        || requests.any(|(request, _, framework_role)| {
            request.is_gang || request.quantities != first.quantities || is_guaranteed(allocation, framework_role)
        })
}

/// Returns the fair shares of the framework roles that want resources or have elastic tasks.
pub(super) fn fair_shares(allocation: &mut Allocation, queues: &Queues) -> BTreeMap<FrameworkRoleSlot, FairShare> {
    let elastic = allocation.waiting.elastic.framework_roles();
    let mut wants: BTreeMap<_, _> = elastic.map(|slot| (slot, Some(ResourceVector::default()))).collect();
    for (framework_role, waiters) in queues {
        let mut sum = ResourceVector::default();
        for waiter in waiters.iter().filter(|waiter| waiter.is_possible) {
            sum.add(&waiter.amounts(usize::MAX));
        }
        if waiters.iter().any(|waiter| waiter.is_possible) {
            wants.insert(*framework_role, Some(sum));
        }
    }
    wants.extend(
        allocation
            .allocator
            .undeclared()
            .map(|framework_role| (framework_role, None)),
    );
    allocation.allocator.fair_shares(&wants)
}

/// The framework roles that are below their fair share, in the order in which they got there.
///
/// A role keeps its place until its first waiter starts. Otherwise a role with small tasks would pass a role with large
/// ones whenever its share is the lowest for a moment.
#[derive(Debug, Default)]
pub(super) struct Seniority {
    /// Each role has a flag that is true if it has competed with another one.
    order: Vec<(FrameworkRoleSlot, bool)>,
}

impl Seniority {
    /// Adds the roles that have fallen below their share, in the order of `ranked`, and removes those that left.
    pub(super) fn update(&mut self, ranked: &[FrameworkRoleSlot], shares: &BTreeMap<FrameworkRoleSlot, FairShare>) {
        let is_below = |slot: &FrameworkRoleSlot| shares.get(slot).is_some_and(|share| share.current < share.target);
        let mut places: BTreeMap<FrameworkRoleSlot, bool> = ranked.iter().map(|slot| (*slot, false)).collect();
        // A role that was alone had the whole cluster as its share, so its place does not count against a newcomer.
        self.order.retain(|(slot, has_competed)| {
            shares.contains_key(slot) && places.contains_key(slot) && (*has_competed || is_below(slot))
        });
        for (slot, has_competed) in &mut self.order {
            *has_competed |= shares.len() > 1;
            places.insert(*slot, true);
        }
        let newcomers = ranked.iter().filter(|slot| !places[slot] && is_below(slot));
        self.order.extend(newcomers.map(|slot| (*slot, shares.len() > 1)));
    }

    /// Returns the order of service. A framework that is below its share only within a role above its share comes last.
    pub(super) fn order(&self, shares: &BTreeMap<FrameworkRoleSlot, FairShare>) -> Vec<FrameworkRoleSlot> {
        let mut order: Vec<FrameworkRoleSlot> = self.order.iter().map(|(slot, _)| *slot).collect();
        order.sort_by_key(|slot| {
            shares
                .get(slot)
                .is_some_and(|share| share.is_role_above && share.current < share.target)
        });
        order
    }

    pub(super) fn forget(&mut self, framework_role: FrameworkRoleSlot) {
        self.order.retain(|(slot, _)| *slot != framework_role);
    }
}

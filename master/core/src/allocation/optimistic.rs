//! Optimistic offers: frameworks that opt in are offered the same resources, and the first to accept wins.
//!
//! Of the frameworks that opted in, the first in allocation order gets an ordinary offer, which withholds the resources
//! from all frameworks that did not opt in. Every other eligible framework that opted in gets a *copy* of the offer,
//! which withholds no resources.
//!
//! - If a framework accepts a copy, the original offer is rescinded, and the part that the framework may use becomes an
//!   ordinary offer to it. The original and the other copies are then *lost*. An ACCEPT of a lost offer fails, unless a
//!   newer offer or copy on the same agent still has the requested resources, in which case the newer one is used.
//! - When an offer ends, its remainder is allocated in the same step, with new copies. A copy that would be recreated
//!   unchanged stays valid without an event. The others are rescinded.
//!
//! Offers and copies share one sequence of numbers. Copies do not count in any resource accounting; [`check`] has their
//! invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::scheduler::call::Accept;

use crate::allocation::offers::{self, NewOffers, Offer};
use crate::allocation::{Allocation, offer_hoarding};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send};

/// The number of lost offers and copies that are remembered.
const LOST_MAX: usize = 10_000;
/// After demand has changed, a *scan* copies existing offers to newly eligible frameworks. It runs immediately if it
/// needs at most this many eligibility checks.
const CHECKS_MAX: usize = 2048;
/// A scan that needs more than `CHECKS_MAX` checks runs at most once in this interval.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct OptimisticOffers {
    /// The framework roles that opted in.
    framework_roles: BTreeSet<FrameworkRoleSlot>,
    copies: BTreeMap<OfferNumber, OfferCopy>,
    /// The copies of each offer.
    by_offer: BTreeMap<OfferNumber, BTreeSet<OfferNumber>>,
    /// Copies whose offer ended in this step.
    detached: BTreeMap<OfferNumber, OfferCopy>,
    /// Offers and copies that ended because another framework took their resources.
    lost: BTreeMap<OfferNumber, LostOffer>,
    /// Demand may have grown since the last scan.
    demand_changed: bool,
    /// The earliest time of the next large scan.
    next_scan: Timestamp,
}

#[derive(Debug)]
struct OfferCopy {
    offer: OfferNumber,
    framework: FrameworkSlot,
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
    resources: Resources,
}

#[derive(Debug, Clone, Copy)]
struct LostOffer {
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
}

impl OptimisticOffers {
    /// Returns the part that read-only views need.
    pub(super) fn snapshot(&self) -> Self {
        OptimisticOffers {
            framework_roles: self.framework_roles.clone(),
            ..OptimisticOffers::default()
        }
    }

    fn insert(&mut self, number: OfferNumber, copy: OfferCopy) {
        self.by_offer.entry(copy.offer).or_default().insert(number);
        self.copies.insert(number, copy);
    }

    fn remove(&mut self, number: OfferNumber) -> Option<OfferCopy> {
        let copy = self.copies.remove(&number)?;
        if let Some(copies) = self.by_offer.get_mut(&copy.offer) {
            copies.remove(&number);
            if copies.is_empty() {
                self.by_offer.remove(&copy.offer);
            }
        }
        Some(copy)
    }

    fn record_lost(&mut self, number: OfferNumber, framework_role: FrameworkRoleSlot, agent: AgentSlot) {
        self.lost.insert(number, LostOffer { framework_role, agent });
        if self.lost.len() > LOST_MAX {
            self.lost.pop_first();
        }
    }

    fn copies_of(&self, slot: FrameworkSlot) -> Vec<OfferNumber> {
        let copies = self.copies.iter().filter(|(_, copy)| copy.framework == slot);
        copies.map(|(number, _)| *number).collect()
    }
}

/// Updates a framework's participation after its roles or capabilities changed.
pub(crate) fn update_participation(allocation: &mut Allocation, slot: FrameworkSlot) {
    let framework = &allocation.base.frameworks[slot];
    let opted_in = framework.has(Capability::OptimisticOffers);
    for framework_role in framework.framework_roles.values() {
        if opted_in && allocation.base.framework_roles[*framework_role].subscribed {
            allocation.optimistic.framework_roles.insert(*framework_role);
        } else {
            allocation.optimistic.framework_roles.remove(framework_role);
        }
    }
    let optimistic = &mut allocation.optimistic;
    for number in optimistic.copies_of(slot) {
        if !optimistic
            .framework_roles
            .contains(&optimistic.copies[&number].framework_role)
            && let Some(copy) = optimistic.remove(number)
        {
            optimistic.detached.insert(number, copy);
        }
    }
    // Offers to roles that no longer take part become exclusive.
    let exclusive = allocation.framework_allocations[slot].offers.iter();
    let exclusive = exclusive.filter(|number| {
        !allocation
            .optimistic
            .framework_roles
            .contains(&allocation.offers[number].framework_role)
    });
    for offer in exclusive.copied().collect::<Vec<_>>() {
        detach_copies(allocation, offer);
    }
}

/// Silently drops the copies of a disconnected framework.
pub(crate) fn withdraw(allocation: &mut Allocation, slot: FrameworkSlot) {
    let optimistic = &mut allocation.optimistic;
    for number in optimistic.copies_of(slot) {
        optimistic.remove(number);
    }
    optimistic.detached.retain(|_, copy| copy.framework != slot);
}

pub(crate) fn remove_framework(allocation: &mut Allocation, slot: FrameworkSlot) {
    withdraw(allocation, slot);
    for framework_role in allocation.base.frameworks[slot].framework_roles.values() {
        allocation.optimistic.framework_roles.remove(framework_role);
        allocation
            .optimistic
            .lost
            .retain(|_, lost| lost.framework_role != *framework_role);
    }
}

/// Returns true if the framework opted in.
pub(crate) fn is_shared(allocation: &Allocation, framework_role: FrameworkRoleSlot) -> bool {
    allocation.optimistic.framework_roles.contains(&framework_role)
}

/// Returns true if other frameworks may get copies of an offer. Dedicated and backfill offers are exclusive, because a
/// copy would give away resources that are meant for particular work.
pub(super) fn may_copy(allocation: &Allocation, offer: &Offer) -> bool {
    offer.dedication.is_none() && offer.backfill.is_none() && is_shared(allocation, offer.framework_role)
}

/// Returns true if the framework role has a copy on the agent.
pub(crate) fn has_copy(allocation: &Allocation, framework_role: FrameworkRoleSlot, agent: AgentSlot) -> bool {
    let copies = allocation.optimistic.copies.values();
    is_shared(allocation, framework_role)
        && copies
            .into_iter()
            .any(|copy| (copy.framework_role, copy.agent) == (framework_role, agent))
}

/// Returns the framework roles that have a copy of an offer, and so do not wait for it.
pub(crate) fn copy_holders(allocation: &Allocation, offer: OfferNumber) -> impl Iterator<Item = FrameworkRoleSlot> {
    let copies = allocation.optimistic.by_offer.get(&offer).into_iter().flatten();
    copies.map(|number| allocation.optimistic.copies[number].framework_role)
}

/// Copies a new offer to the other frameworks that opted in.
pub(crate) fn share(allocation: &mut Allocation, step: &Step<'_>, offer: OfferNumber, new_offers: &mut NewOffers) {
    let holder = allocation.offers[&offer].framework_role;
    if allocation.optimistic.framework_roles.len() < 2 || !is_shared(allocation, holder) {
        return;
    }
    let others = allocation.optimistic.framework_roles.clone();
    for framework_role in others {
        create_copy(allocation, step, offer, framework_role, new_offers);
    }
}

/// Copies an offer to a framework role, if that is eligible.
fn create_copy(
    allocation: &mut Allocation,
    step: &Step<'_>,
    number: OfferNumber,
    framework_role: FrameworkRoleSlot,
    new_offers: &mut NewOffers,
) {
    let framework = allocation.framework_roles[framework_role].framework;
    let offer = &allocation.offers[&number];
    let is_penalized = |slot: FrameworkSlot| {
        allocation.framework_allocations[slot]
            .hoarding
            .penalized_until()
            .is_some()
    };
    // A penalized framework gets copies only of offers that no regular framework wants.
    if offer.framework_role == framework_role || (is_penalized(framework) && !is_penalized(offer.framework)) {
        return;
    }
    let held = Some(offer.framework_role);
    let Some(resources) = allocation
        .allocator
        .simulate_offer(framework_role, offer.agent, held, &offer.resources)
    else {
        return;
    };
    let copy = OfferCopy {
        offer: number,
        framework,
        framework_role,
        agent: offer.agent,
        resources,
    };
    let detached = &mut allocation.optimistic.detached;
    let is_identical = |old: &OfferCopy| {
        (old.framework_role, old.agent, &old.resources) == (framework_role, copy.agent, &copy.resources)
    };
    if let Some((&copy_number, _)) = detached.iter().find(|(_, old)| is_identical(old)) {
        detached.remove(&copy_number);
        return allocation.optimistic.insert(copy_number, copy);
    }
    allocation.base.counters.offers += 1;
    let copy_number = OfferNumber(allocation.counters.offers);
    let copied_offer = Offer {
        framework,
        framework_role,
        agent: copy.agent,
        resources: copy.resources.clone(),
        sequence: 0,
        created_at: step.now,
        clock_reading: offer.clock_reading,
        deadline: offer.deadline,
        rescindable_after: offer.rescindable_after,
        backfill: None,
        dedication: None,
    };
    offers::announce(allocation, copy_number, &copied_offer, new_offers);
    allocation.optimistic.insert(copy_number, copy);
}

/// Copies offers to newly eligible frameworks, and rescinds the copies that ended.
pub(crate) fn update_copies(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    demand_changed: bool,
    new_offers: &mut NewOffers,
) {
    allocation.optimistic.demand_changed |= demand_changed;
    if allocation.optimistic.demand_changed && allocation.optimistic.framework_roles.len() > 1 {
        let shared = allocation
            .offers
            .iter()
            .filter(|(_, offer)| may_copy(allocation, offer));
        let shared: Vec<OfferNumber> = shared.map(|(number, _)| *number).collect();
        let framework_roles: Vec<FrameworkRoleSlot> = allocation.optimistic.framework_roles.iter().copied().collect();
        if shared.len() * framework_roles.len() <= CHECKS_MAX || step.now >= allocation.optimistic.next_scan {
            allocation.optimistic.demand_changed = false;
            allocation.optimistic.next_scan = step.now.plus(SCAN_INTERVAL);
            for offer in shared {
                let holders: BTreeSet<FrameworkRoleSlot> = copy_holders(allocation, offer).collect();
                for framework_role in framework_roles
                    .iter()
                    .filter(|framework_role| !holders.contains(framework_role))
                {
                    create_copy(allocation, step, offer, *framework_role, new_offers);
                }
            }
        }
    }
    for (number, copy) in std::mem::take(&mut allocation.optimistic.detached) {
        allocation
            .optimistic
            .record_lost(number, copy.framework_role, copy.agent);
        let rescinded = scheduler_events::rescind(offers::offer_id(allocation, number));
        send::event(allocation, step, copy.framework, rescinded);
    }
}

/// Returns the time of a postponed scan.
pub(crate) fn next_scan(allocation: &Allocation) -> Option<Timestamp> {
    let optimistic = &allocation.optimistic;
    (optimistic.demand_changed && optimistic.framework_roles.len() > 1).then_some(optimistic.next_scan)
}

/// Detaches the copies of an ended offer. They end too, unless a new offer in this step adopts them.
pub(crate) fn detach_copies(allocation: &mut Allocation, offer: OfferNumber) {
    let optimistic = &mut allocation.optimistic;
    for number in optimistic.by_offer.remove(&offer).into_iter().flatten() {
        if let Some(copy) = optimistic.copies.remove(&number) {
            optimistic.detached.insert(number, copy);
        }
    }
}

pub(super) fn has_detached_copies(allocation: &Allocation) -> bool {
    !allocation.optimistic.detached.is_empty()
}

/// Declines a copy. Does nothing if the id is not a copy.
pub(crate) fn decline(allocation: &mut Allocation, slot: FrameworkSlot, id: &v1::OfferId, until: Timestamp) {
    let Some(number) = offers::parse_number(allocation, id) else {
        return;
    };
    let copies = &allocation.optimistic.copies;
    if copies.get(&number).is_some_and(|copy| copy.framework == slot)
        && let Some(copy) = allocation.optimistic.remove(number)
    {
        allocation
            .allocator
            .add_filter(copy.framework_role, copy.agent, copy.resources, until);
    }
}

/// Turns the copies named in an ACCEPT into real offers, where their resources are still available. Returns those
/// offers.
pub(crate) fn convert_copies(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    call: &mut Accept,
) -> Vec<OfferNumber> {
    let mut converted_offers = Vec::new();
    if allocation.optimistic.copies.is_empty() && allocation.optimistic.lost.is_empty() {
        return converted_offers;
    }
    let wanted = requested_resources(&call.operations);
    let mut ids: Vec<v1::OfferId> = Vec::new();
    let mut resolved: BTreeMap<OfferNumber, v1::OfferId> = BTreeMap::new();
    for id in std::mem::take(&mut call.offer_ids) {
        let Some(original) = offers::parse_number(allocation, &id) else {
            ids.push(id);
            continue;
        };
        // Keep a duplicate id, so that validation rejects it.
        if let Some(id) = resolved.get(&original) {
            ids.push(id.clone());
            continue;
        }
        let found = find_replacement(allocation, slot, original, wanted.as_ref());
        if found != original {
            // An ACCEPT of the replacement may be in flight too.
            let LostOffer { framework_role, agent } = allocation.optimistic.lost[&original];
            allocation.optimistic.record_lost(found, framework_role, agent);
        }
        let copy = allocation.optimistic.copies.get(&found);
        let is_own = copy.is_some_and(|copy| copy.framework == slot);
        let taken = is_own.then(|| convert_copy(allocation, step, found)).flatten();
        converted_offers.extend(taken);
        let id = offers::offer_id(allocation, taken.unwrap_or(found));
        if found == original || !ids.contains(&id) {
            ids.push(id.clone());
        }
        resolved.insert(original, id);
    }
    call.offer_ids = ids;
    converted_offers
}

/// Returns `number`, or, if that offer was lost to another framework, a newer offer or copy on the same agent that
/// contains the wanted resources.
fn find_replacement(
    allocation: &Allocation,
    slot: FrameworkSlot,
    number: OfferNumber,
    wanted: Option<&Resources>,
) -> OfferNumber {
    let (Some(lost), Some(wanted)) = (allocation.optimistic.lost.get(&number), wanted) else {
        return number;
    };
    let is_match = |framework_role, agent, resources: &Resources| {
        (framework_role, agent) == (lost.framework_role, lost.agent) && resources.contains(wanted)
    };
    let mut numbers = allocation.framework_allocations[slot].offers.iter();
    let offer = numbers.find(|number| {
        let offer = &allocation.offers[number];
        is_match(offer.framework_role, offer.agent, &offer.resources)
    });
    let mut copies = allocation.optimistic.copies.iter();
    let copy = copies.find(|(_, copy)| is_match(copy.framework_role, copy.agent, &copy.resources));
    *offer.or(copy.map(|(number, _)| number)).unwrap_or(&number)
}

/// Sums the resources that a call launches. Returns `None` if it has other operations too.
fn requested_resources(operations: &[Operation]) -> Option<Resources> {
    let mut wanted = Resources::new();
    for operation in operations {
        let (tasks, executor) = match (&operation.launch, &operation.launch_group) {
            (Some(launch), None) => (&launch.task_infos, None),
            (None, Some(group)) => (&group.task_group.tasks, Some(&group.executor)),
            _ => return None,
        };
        let executors = tasks.iter().filter_map(|task| task.executor.as_deref()).chain(executor);
        let lists = executors.map(|executor| &executor.resources);
        for list in lists.chain(tasks.iter().map(|task| &task.resources)) {
            wanted += &Resources::from_wire(list).ok()?.unallocate();
        }
    }
    Some(wanted)
}

/// Redeems a copy: rescinds the original offer, and offers the usable part to the copy's framework role.
fn convert_copy(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber) -> Option<OfferNumber> {
    let copy = allocation.optimistic.remove(number)?;
    let offer = offers::take(allocation, copy.offer)?;
    offers::release(allocation, &offer);
    offer_hoarding::on_unanswered(allocation, step, copy.offer, &offer);
    allocation
        .optimistic
        .record_lost(copy.offer, offer.framework_role, offer.agent);
    let rescinded = scheduler_events::rescind(offers::offer_id(allocation, copy.offer));
    send::event(allocation, step, offer.framework, rescinded);
    let Some(resources) = allocation
        .allocator
        .simulate_offer(copy.framework_role, copy.agent, None, &offer.resources)
    else {
        allocation
            .optimistic
            .record_lost(number, copy.framework_role, copy.agent);
        return None;
    };
    allocation.allocator.charge(copy.framework_role, &resources);
    Some(offers::create(
        allocation,
        step,
        copy.framework_role,
        copy.agent,
        resources,
        false,
    ))
}

/// Returns true if one of the offers was lost to another framework.
pub(crate) fn has_lost(allocation: &Allocation, slot: FrameworkSlot, ids: &[v1::OfferId]) -> bool {
    let mut numbers = ids.iter().filter_map(|id| offers::parse_number(allocation, id));
    numbers.any(|number| {
        let lost = allocation.optimistic.lost.get(&number);
        lost.is_some_and(|lost| allocation.framework_roles[lost.framework_role].framework == slot)
    })
}

/// Checks that every copy belongs to an outstanding offer on the same agent to another participating framework role, is
/// a subset of that offer, and has a connected framework.
pub(crate) fn check(allocation: &Allocation) -> Result<(), String> {
    let optimistic = &allocation.optimistic;
    if !optimistic.detached.is_empty() {
        return Err("a copy of an optimistic offer has ended, but was not rescinded".to_owned());
    }
    let mut seen = BTreeSet::new();
    for (number, copy) in &optimistic.copies {
        let Some(offer) = allocation.offers.get(&copy.offer) else {
            return Err(format!(
                "optimistic offer {number:?} is outstanding, but the original offer that it copies no longer exists"
            ));
        };
        let indexed = optimistic
            .by_offer
            .get(&copy.offer)
            .is_some_and(|copies| copies.contains(number));
        let is_subset = offer.agent == copy.agent && offer.resources.contains(&copy.resources);
        let opted_in = optimistic.framework_roles.contains(&copy.framework_role)
            && optimistic.framework_roles.contains(&offer.framework_role);
        let is_unique = offer.framework_role != copy.framework_role && seen.insert((copy.offer, copy.framework_role));
        let is_connected = allocation.frameworks[copy.framework].stream().is_some();
        if !(indexed && is_subset && opted_in && is_unique && is_connected) {
            return Err(format!(
                "the allocator's state of optimistic offer {number:?}, a copy of offer {:?}, is inconsistent: {copy:?}",
                copy.offer
            ));
        }
    }
    let indexed: usize = optimistic.by_offer.values().map(BTreeSet::len).sum();
    if indexed != optimistic.copies.len() {
        return Err("a copy of an optimistic offer has ended, but is still indexed".to_owned());
    }
    Ok(())
}

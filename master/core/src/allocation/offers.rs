//! The life cycle of offers. An offer holds free resources of one agent for one framework role until the framework
//! responds.
//!
//! An offer ends in exactly one way: accepted, declined, rescinded (with a RESCIND event) or withdrawn (silently,
//! because the framework is disconnected). All of these go through [`take`].

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::{demand, v1};

use crate::allocation::admission::{self, BacklogKind};
use crate::allocation::waiting::{BackfillLease, Dedication};
use crate::allocation::{Allocation, agent_usage, evacuation, inverse_offers, offer_hoarding, optimistic, revocable};
use crate::state::config::PlantedBug;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send};

#[derive(Debug, Clone)]
pub(crate) struct Offer {
    pub(crate) framework: FrameworkSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    pub(crate) agent: AgentSlot,
    /// The resources, without an allocation role.
    pub(crate) resources: Resources,
    /// The offer's sequence number for admission control, or 0 if the offer does not count towards the framework's
    /// backlog.
    pub(crate) sequence: u64,
    pub(crate) created_at: Timestamp,
    /// The creation time on the *offer clock*, a clock for offer timeouts that excludes delays in the master.
    pub(crate) clock_reading: Duration,
    /// The time at which the offer is rescinded unconditionally.
    pub(crate) deadline: Option<Timestamp>,
    /// After this time, the offer is rescinded as soon as another framework waits for it.
    pub(crate) rescindable_after: Option<Timestamp>,
    /// Set if the resources are held for waiting work, which may preempt the tasks that use them.
    pub(crate) backfill: Option<BackfillLease>,
    /// Set if the offer was made for one request of declared demand.
    pub(crate) dedication: Option<Box<Dedication>>,
}

/// The offers made in the current step of the master's state machine. They are sent when the step ends.
pub(crate) type NewOffers = BTreeMap<FrameworkSlot, Vec<v1::Offer>>;

pub(crate) enum OfferLookup {
    Open(OfferNumber),
    /// The id is well-formed, but the offer has ended.
    Stale,
    /// No such offer was made to this framework.
    Unknown,
}

/// Creates an offer from an allocator decision, whose resources are already charged to the framework role. `is_trial`
/// is true if this is the one trial offer of a framework that was penalized for holding offers too long.
pub(crate) fn create(
    allocation: &mut Allocation,
    step: &Step<'_>,
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
    resources: Resources,
    is_trial: bool,
) -> OfferNumber {
    if allocation.offers.is_empty() && step.config.has_planted_bug(PlantedBug::OfferIdsReused) {
        allocation.counters.offers = 0;
    }
    allocation.counters.offers += 1;
    let number = OfferNumber(allocation.counters.offers);
    let framework = allocation.framework_roles[framework_role].framework;
    let response_timeout = offer_hoarding::on_created(allocation, step, framework, number, is_trial);
    let offer = Offer {
        framework,
        framework_role,
        agent,
        resources,
        sequence: 0,
        created_at: step.now,
        clock_reading: allocation.offer_clock.start(response_timeout),
        deadline: step.config.offer_timeout.map(|timeout| step.now.plus(timeout)),
        rescindable_after: response_timeout.map(|response_timeout| step.now.plus(response_timeout)),
        backfill: None,
        dedication: None,
    };
    allocation.agent_usage[agent].offers.insert(number);
    allocation.framework_allocations[framework].offers.insert(number);
    agent_usage::hold(allocation, agent, &offer.resources);
    allocation.offers.insert(number, offer);
    number
}

/// Returns true if the framework has held an offer for `age`, excluding delays in the master.
pub(crate) fn is_held_for(allocation: &Allocation, step: &Step<'_>, offer: &Offer, age: Duration) -> bool {
    offer.created_at.plus(age) <= step.now && allocation.offer_clock.has_passed(step.config, offer.clock_reading, age)
}

pub(crate) fn expire(allocation: &mut Allocation, step: &mut Step<'_>) {
    // All offers have the same timeout, so the oldest expires first.
    while let Some((number, offer)) = allocation.offers.first_key_value()
        && offer.deadline.is_some_and(|deadline| deadline <= step.now)
    {
        let number = *number;
        offer_hoarding::on_expired(allocation, step, number);
        rescind(allocation, step, number);
    }
}

pub(crate) fn to_wire(allocation: &Allocation, number: OfferNumber, offer: &Offer) -> v1::Offer {
    let agent = &allocation.agents[offer.agent];
    let role = &allocation.framework_roles[offer.framework_role].role;
    let dedication = offer.dedication.as_deref();
    // An agent's own attribute of that name must not pass for a dedication.
    let attributes = agent
        .info
        .attributes
        .iter()
        .filter(|attribute| attribute.name != demand::REQUEST);
    let request = dedication.and_then(Dedication::name);
    let lent_until = dedication
        .and_then(Dedication::time_limit)
        .map(|limit| offer.created_at.plus(limit));
    v1::Offer {
        id: offer_id(allocation, number),
        framework_id: allocation.frameworks[offer.framework].id.clone(),
        agent_id: agent.id.clone(),
        hostname: agent.info.hostname.clone(),
        resources: offer.resources.clone().allocate(role).to_wire(),
        attributes: attributes
            .cloned()
            .chain(request.map(demand::request_attribute))
            .collect(),
        url: Some(agent.url()),
        executor_ids: agent.executors_of(&allocation.frameworks[offer.framework].id),
        unavailability: allocation.evacuations.window(offer.agent),
        allocation_info: Some(v1::resource::AllocationInfo {
            role: Some(role.clone()),
        }),
        domain: agent.info.domain.clone(),
        deadline: offer.deadline.map(Timestamp::to_wire),
        patient_until: offer.rescindable_after.map(Timestamp::to_wire),
        shared: optimistic::may_copy(allocation, offer).then_some(true),
        lent_until: offer
            .backfill
            .map(|backfill| backfill.until)
            .or(lent_until)
            .map(Timestamp::to_wire),
    }
}

pub(crate) fn offer_id(allocation: &Allocation, number: OfferNumber) -> v1::OfferId {
    v1::OfferId::from(format!("{}-O{}", allocation.incarnation, number.0))
}

/// Parses an offer id. Returns `None` unless it belongs to this leadership term.
pub(crate) fn parse_number(allocation: &Allocation, id: &v1::OfferId) -> Option<OfferNumber> {
    let (incarnation, number) = parse_id(id)?;
    (incarnation == allocation.incarnation).then_some(number)
}

/// Splits an offer id into the incarnation (the leadership term that made the offer) and the number, which must have no
/// sign or leading zero.
fn parse_id(id: &v1::OfferId) -> Option<(&str, OfferNumber)> {
    let (incarnation, number) = id.value.rsplit_once("-O")?;
    let is_canonical = number == "0" || !number.starts_with(['0', '+']);
    let parsed = number.parse::<u64>().ok().filter(|_| is_canonical)?;
    Some((incarnation, OfferNumber(parsed)))
}

pub(crate) fn find(allocation: &Allocation, framework: FrameworkSlot, id: &v1::OfferId) -> OfferLookup {
    let number = match parse_id(id) {
        None => return OfferLookup::Unknown,
        // Made by another master, or by this one in an earlier term.
        Some((incarnation, _)) if incarnation != allocation.incarnation => return OfferLookup::Stale,
        Some((_, number)) => number,
    };
    match allocation.offers.get(&number) {
        Some(offer) if offer.framework == framework => OfferLookup::Open(number),
        None if number.0 > 0 && number.0 <= allocation.counters.offers => OfferLookup::Stale,
        _ => OfferLookup::Unknown,
    }
}

/// Removes an offer. Its resources stay in use until [`release`].
pub(crate) fn take(allocation: &mut Allocation, number: OfferNumber) -> Option<Offer> {
    let offer = allocation.offers.remove(&number)?;
    allocation.agent_usage[offer.agent].offers.remove(&number);
    allocation.framework_allocations[offer.framework].offers.remove(&number);
    allocation.waiting.declines.on_offer_ended(&offer);
    optimistic::detach_copies(allocation, number);
    Some(offer)
}

/// Frees the resources of a removed offer.
pub(crate) fn release(allocation: &mut Allocation, offer: &Offer) {
    allocation.allocator.credit(offer.framework_role, &offer.resources);
    agent_usage::release(allocation, offer.agent, &offer.resources);
}

/// Removes the offers that an ACCEPT names, and frees their resources.
pub(crate) fn consume_accepted(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    numbers: &[OfferNumber],
) -> Vec<Offer> {
    let taken: Vec<Offer> = numbers.iter().filter_map(|number| take(allocation, *number)).collect();
    for (number, offer) in numbers.iter().zip(&taken) {
        release_answered(allocation, step, *number, offer);
    }
    taken
}

/// Frees the resources of a removed offer that the framework has accepted or declined.
pub(crate) fn release_answered(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber, offer: &Offer) {
    release(allocation, offer);
    offer_hoarding::on_answered(allocation, step, number, offer);
    admission::on_answered(allocation, step, offer.framework, BacklogKind::Offer, offer.sequence);
}

/// Queues an offer to be sent at the end of the step.
pub(crate) fn announce(allocation: &Allocation, number: OfferNumber, offer: &Offer, new_offers: &mut NewOffers) {
    let message = to_wire(allocation, number, offer);
    new_offers.entry(offer.framework).or_default().push(message);
}

/// Removes offers that have not been sent yet, and frees their resources.
pub(crate) fn release_all(allocation: &mut Allocation, numbers: Vec<OfferNumber>) {
    for number in numbers {
        if let Some(offer) = take(allocation, number) {
            release(allocation, &offer);
        }
    }
}

pub(crate) fn rescind(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber) {
    let Some(offer) = take(allocation, number) else { return };
    if !step.config.has_planted_bug(PlantedBug::RescindLeaksResources) {
        release(allocation, &offer);
    }
    offer_hoarding::on_unanswered(allocation, step, number, &offer);
    let rescinded = scheduler_events::rescind(offer_id(allocation, number));
    send::event(allocation, step, offer.framework, rescinded);
}

pub(crate) fn rescind_agent(allocation: &mut Allocation, step: &mut Step<'_>, slot: AgentSlot) {
    for number in allocation.agent_usage[slot].offers.clone() {
        rescind(allocation, step, number);
    }
}

pub(crate) fn rescind_framework(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    for number in allocation.framework_allocations[slot].offers.clone() {
        rescind(allocation, step, number);
    }
}

/// Rescinds the offers for roles that the framework has left.
pub(crate) fn leave_roles(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    let offers = allocation.framework_allocations[slot].offers.iter();
    let obsolete =
        offers.filter(|offer| !allocation.framework_roles[allocation.offers[offer].framework_role].subscribed);
    for offer in obsolete.copied().collect::<Vec<_>>() {
        rescind(allocation, step, offer);
    }
}

/// Silently removes all offers to a disconnected framework.
pub(crate) fn withdraw_framework(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    for number in allocation.framework_allocations[slot].offers.clone() {
        if let Some(offer) = take(allocation, number) {
            release(allocation, &offer);
            offer_hoarding::on_unanswered(allocation, step, number, &offer);
        }
    }
    optimistic::withdraw(allocation, slot);
    admission::reset(allocation, slot);
    for agent in inverse_offers::withdraw(allocation, slot) {
        revocable::mark_dirty(allocation, agent);
    }
    evacuation::mark_all_dirty(allocation);
}

/// Adds an offer filter for these resources of the agent, and any subset.
pub(crate) fn add_filter(
    allocation: &mut Allocation,
    (framework_role, agent): (FrameworkRoleSlot, AgentSlot),
    resources: Resources,
    until: Timestamp,
) {
    allocation.allocator.add_filter(framework_role, agent, resources, until);
}

pub(crate) fn expire_filters(allocation: &mut Allocation, now: Timestamp) {
    allocation.allocator.expire(now);
}

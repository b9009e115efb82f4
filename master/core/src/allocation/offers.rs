//! Offers: free resources of one agent, held for one role of one framework until it answers.
//!
//! An offer ends in exactly one way: accepted, declined, rescinded (the framework hears it), or withdrawn (its framework
//! has no stream on which it could hear it). Every way goes through [`take`].

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::allocation::allocator::Decision;
use crate::allocation::gangs::BackfillLease;
use crate::allocation::{Allocation, agent_usage, evacuation, inverse_offers, offer_hoarding, optimistic, revocable};
use crate::state::config::PlantedBug;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send};

/// An offer that is not answered yet.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    pub(crate) framework: FrameworkSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    pub(crate) agent: AgentSlot,
    /// Without allocation role.
    pub(crate) resources: Resources,
    pub(crate) made: Timestamp,
    /// The reading of the offer clock when it was made.
    pub(crate) made_reading: Duration,
    /// It is rescinded then.
    pub(crate) deadline: Option<Timestamp>,
    /// From then on it is rescinded when somebody waits for it.
    pub(crate) patient_until: Option<Timestamp>,
    /// It is of what a gang holds, and lends.
    pub(crate) loan: Option<BackfillLease>,
}

/// Offers that were made in a step, to be told at its end.
pub(crate) type Made = BTreeMap<FrameworkSlot, Vec<v1::Offer>>;

/// Whether there is such an offer.
pub(crate) enum Found {
    Open(OfferNumber),
    /// It may have been, and has ended.
    Stale,
    /// It was never made for this framework.
    Unknown,
}

/// Makes an offer of what is free, which the claim is charged for already; in its turn, where it has one only.
pub(crate) fn make(
    allocation: &mut Allocation,
    step: &Step<'_>,
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
    resources: Resources,
    in_turn: bool,
) -> OfferNumber {
    if allocation.offers.is_empty() && step.config.plants(PlantedBug::OfferNumbersAgain) {
        allocation.made.offers = 0;
    }
    allocation.made.offers += 1;
    let number = OfferNumber(allocation.made.offers);
    let framework = allocation.framework_roles[framework_role].framework;
    let allowance = offer_hoarding::made(allocation, step, framework, number, in_turn);
    let offer = Offer {
        framework,
        framework_role,
        agent,
        resources,
        made: step.now,
        made_reading: allocation.offer_clock.start(allowance),
        deadline: step.config.offer_timeout.map(|timeout| step.now.plus(timeout)),
        patient_until: allowance.map(|allowance| step.now.plus(allowance)),
        loan: None,
    };
    allocation.agent_usage[agent].offers.insert(number);
    allocation.framework_allocations[framework].offers.insert(number);
    agent_usage::hold(allocation, agent, &offer.resources);
    allocation.offers.insert(number, offer);
    number
}

/// Whether the framework has had an offer for this long, without the time that was lost in the master.
pub(crate) fn is_held_for(allocation: &Allocation, step: &Step<'_>, offer: &Offer, age: Duration) -> bool {
    offer.made.plus(age) <= step.now && allocation.offer_clock.has_passed(step.config, offer.made_reading, age)
}

/// Takes offers back whose deadline is over.
pub(crate) fn expire(allocation: &mut Allocation, step: &mut Step<'_>) {
    // They all have the same time, so the first is the first to end.
    while let Some((number, offer)) = allocation.offers.first_key_value()
        && offer.deadline.is_some_and(|deadline| deadline <= step.now)
    {
        let number = *number;
        offer_hoarding::expired(allocation, step, number);
        rescind(allocation, step, number);
    }
}

/// Makes an offer of what a gang lends, which the claim is charged for already. The framework is to be told.
pub(crate) fn lend(
    allocation: &mut Allocation,
    step: &Step<'_>,
    decision: Decision,
    loan: BackfillLease,
) -> (FrameworkSlot, v1::Offer) {
    let Decision {
        agent, framework_role, ..
    } = decision;
    let number = make(allocation, step, framework_role, agent, decision.resources, false);
    if let Some(offer) = allocation.offers.get_mut(&number) {
        offer.loan = Some(loan);
        // Nobody else waits for what is the gang's.
        offer.patient_until = None;
    }
    let offer = &allocation.offers[&number];
    (offer.framework, wire(allocation, number, offer))
}

/// As the framework sees it.
pub(crate) fn wire(allocation: &Allocation, number: OfferNumber, offer: &Offer) -> v1::Offer {
    let agent = &allocation.agents[offer.agent];
    let role = &allocation.framework_roles[offer.framework_role].role;
    v1::Offer {
        id: id(allocation, number),
        framework_id: allocation.frameworks[offer.framework].id.clone(),
        agent_id: agent.id.clone(),
        hostname: agent.info.hostname.clone(),
        resources: offer.resources.clone().allocate(role).to_wire(),
        attributes: agent.info.attributes.clone(),
        url: Some(agent.url()),
        executor_ids: agent.executors_of(&allocation.frameworks[offer.framework].id),
        unavailability: allocation.evacuations.window(offer.agent),
        allocation_info: Some(v1::resource::AllocationInfo {
            role: Some(role.clone()),
        }),
        domain: agent.info.domain.clone(),
        deadline: offer.deadline.map(Timestamp::to_wire),
        patient_until: offer.patient_until.map(Timestamp::to_wire),
        shared: optimistic::is_shared(allocation, offer.framework_role).then_some(true),
        lent_until: offer.loan.map(|loan| v1::TimeInfo {
            nanoseconds: loan.until.as_nanos_i64(),
        }),
    }
}

pub(crate) fn id(allocation: &Allocation, number: OfferNumber) -> v1::OfferId {
    v1::OfferId::from(format!("{}-O{}", allocation.incarnation, number.0))
}

/// The number in an id that this master may have given in this term.
pub(crate) fn number(allocation: &Allocation, wanted: &v1::OfferId) -> Option<OfferNumber> {
    let (incarnation, number) = wanted.value.rsplit_once("-O")?;
    let canonical = number.parse::<u64>().ok().filter(|parsed| parsed.to_string() == number);
    canonical
        .filter(|_| incarnation == allocation.incarnation)
        .map(OfferNumber)
}

/// The offer of an id from outside.
pub(crate) fn find(allocation: &Allocation, framework: FrameworkSlot, wanted: &v1::OfferId) -> Found {
    let Some((incarnation, number)) = wanted.value.rsplit_once("-O") else {
        return Found::Unknown;
    };
    let canonical = number.parse::<u64>().ok().filter(|parsed| parsed.to_string() == number);
    let Some(number) = canonical.map(OfferNumber) else {
        return Found::Unknown;
    };
    if incarnation != allocation.incarnation {
        // Made by another master, or by this one in an earlier term.
        return Found::Stale;
    }
    match allocation.offers.get(&number) {
        Some(offer) if offer.framework == framework => Found::Open(number),
        None if number.0 > 0 && number.0 <= allocation.made.offers => Found::Stale,
        _ => Found::Unknown,
    }
}

/// Ends an offer. Its resources stay counted as held until [`give_back`].
pub(crate) fn take(allocation: &mut Allocation, number: OfferNumber) -> Option<Offer> {
    let offer = allocation.offers.remove(&number)?;
    allocation.agent_usage[offer.agent].offers.remove(&number);
    allocation.framework_allocations[offer.framework].offers.remove(&number);
    optimistic::ended(allocation, number);
    Some(offer)
}

/// Counts the resources of an ended offer as free.
pub(crate) fn give_back(allocation: &mut Allocation, offer: &Offer) {
    allocation.allocator.credit(offer.framework_role, &offer.resources);
    agent_usage::release(allocation, offer.agent, &offer.resources);
}

/// Ends offers of which nobody has heard yet.
pub(crate) fn give_all_back(allocation: &mut Allocation, numbers: Vec<OfferNumber>) {
    for number in numbers {
        if let Some(offer) = take(allocation, number) {
            give_back(allocation, &offer);
        }
    }
}

/// Takes an offer back and says so.
pub(crate) fn rescind(allocation: &mut Allocation, step: &mut Step<'_>, number: OfferNumber) {
    let Some(offer) = take(allocation, number) else { return };
    if !step.config.plants(PlantedBug::RescindedStaysInUse) {
        give_back(allocation, &offer);
    }
    offer_hoarding::unanswered(allocation, step, number, &offer);
    let rescinded = scheduler_events::rescind(id(allocation, number));
    send::event(allocation, step, offer.framework, rescinded);
}

/// Takes all offers of an agent back.
pub(crate) fn rescind_agent(allocation: &mut Allocation, step: &mut Step<'_>, slot: AgentSlot) {
    for number in allocation.agent_usage[slot].offers.clone() {
        rescind(allocation, step, number);
    }
}

/// Takes all offers to a framework back.
pub(crate) fn rescind_framework(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    for number in allocation.framework_allocations[slot].offers.clone() {
        rescind(allocation, step, number);
    }
}

/// Takes offers back that are for roles which the framework has left.
pub(crate) fn leave_roles(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    let offers = allocation.framework_allocations[slot].offers.iter();
    let left = offers.filter(|offer| !allocation.framework_roles[allocation.offers[offer].framework_role].subscribed);
    for offer in left.copied().collect::<Vec<_>>() {
        rescind(allocation, step, offer);
    }
}

/// Ends all offers to a framework whose scheduler is not there to hear it.
pub(crate) fn withdraw_framework(allocation: &mut Allocation, step: &mut Step<'_>, slot: FrameworkSlot) {
    for number in allocation.framework_allocations[slot].offers.clone() {
        if let Some(offer) = take(allocation, number) {
            give_back(allocation, &offer);
            offer_hoarding::unanswered(allocation, step, number, &offer);
        }
    }
    optimistic::withdraw(allocation, slot);
    for agent in inverse_offers::withdraw(allocation, slot) {
        revocable::touch(allocation, agent);
    }
    evacuation::touch_all(allocation);
}

/// Until then the claim is not to be offered these resources of the agent, nor a part of them.
pub(crate) fn refuse(
    allocation: &mut Allocation,
    (framework_role, agent): (FrameworkRoleSlot, AgentSlot),
    resources: Resources,
    until: Timestamp,
) {
    allocation.allocator.refuse(framework_role, agent, resources, until);
}

/// Refusals that are over end.
pub(crate) fn end_refusals(allocation: &mut Allocation, now: Timestamp) {
    allocation.allocator.expire(now);
}

//! Offers: free resources of one agent, held for one role of one framework until it answers.
//!
//! An offer ends in exactly one way: accepted, declined, rescinded (the framework hears it), or withdrawn (its framework
//! has no stream on which it could hear it). Every way goes through [`take`].

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::ground::config::PlantedBug;
use crate::ground::numbers::OfferNumber;
use crate::ground::slots::{AgentSlot, ClaimSlot, FrameworkSlot};
use crate::ground::step::Step;
use crate::ground::time::Timestamp;
use crate::ground::{events, send};
use crate::market::allocator::Decision;
use crate::market::gangs::Loan;
use crate::market::{Market, hoarding, in_use, inverse_offers, leaving, optimistic, revocable};

/// An offer that is not answered yet.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    pub(crate) framework: FrameworkSlot,
    pub(crate) claim: ClaimSlot,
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
    pub(crate) loan: Option<Loan>,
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
    market: &mut Market,
    step: &Step<'_>,
    claim: ClaimSlot,
    agent: AgentSlot,
    resources: Resources,
    in_turn: bool,
) -> OfferNumber {
    if market.offers.is_empty() && step.config.plants(PlantedBug::OfferNumbersAgain) {
        market.made.offers = 0;
    }
    market.made.offers += 1;
    let number = OfferNumber(market.made.offers);
    let framework = market.claims[claim].framework;
    let allowance = hoarding::made(market, step, framework, number, in_turn);
    let offer = Offer {
        framework,
        claim,
        agent,
        resources,
        made: step.now,
        made_reading: market.offer_clock.start(allowance),
        deadline: step.config.offer_timeout.map(|timeout| step.now.plus(timeout)),
        patient_until: allowance.map(|allowance| step.now.plus(allowance)),
        loan: None,
    };
    market.in_use[agent].offers.insert(number);
    market.bidders[framework].offers.insert(number);
    in_use::hold(market, agent, &offer.resources);
    market.offers.insert(number, offer);
    number
}

/// Whether the framework has had an offer for this long, without the time that was lost in the master.
pub(crate) fn is_held_for(market: &Market, step: &Step<'_>, offer: &Offer, age: Duration) -> bool {
    offer.made.plus(age) <= step.now && market.offer_clock.has_passed(step.config, offer.made_reading, age)
}

/// Takes offers back whose deadline is over.
pub(crate) fn expire(market: &mut Market, step: &mut Step<'_>) {
    // They all have the same time, so the first is the first to end.
    while let Some((number, offer)) = market.offers.first_key_value()
        && offer.deadline.is_some_and(|deadline| deadline <= step.now)
    {
        let number = *number;
        hoarding::expired(market, step, number);
        rescind(market, step, number);
    }
}

/// Makes an offer of what a gang lends, which the claim is charged for already. The framework is to be told.
pub(crate) fn lend(market: &mut Market, step: &Step<'_>, decision: Decision, loan: Loan) -> (FrameworkSlot, v1::Offer) {
    let Decision { agent, claim, .. } = decision;
    let number = make(market, step, claim, agent, decision.resources, false);
    if let Some(offer) = market.offers.get_mut(&number) {
        offer.loan = Some(loan);
        // Nobody else waits for what is the gang's.
        offer.patient_until = None;
    }
    let offer = &market.offers[&number];
    (offer.framework, wire(market, number, offer))
}

/// As the framework sees it.
pub(crate) fn wire(market: &Market, number: OfferNumber, offer: &Offer) -> v1::Offer {
    let agent = &market.agents[offer.agent];
    let role = &market.claims[offer.claim].role;
    v1::Offer {
        id: id(market, number),
        framework_id: market.frameworks[offer.framework].id.clone(),
        agent_id: agent.id.clone(),
        hostname: agent.info.hostname.clone(),
        resources: offer.resources.clone().allocate(role).to_wire(),
        attributes: agent.info.attributes.clone(),
        url: Some(agent.url()),
        executor_ids: agent.executors_of(&market.frameworks[offer.framework].id),
        unavailability: market.leaving.window(offer.agent),
        allocation_info: Some(v1::resource::AllocationInfo {
            role: Some(role.clone()),
        }),
        domain: agent.info.domain.clone(),
        deadline: offer.deadline.map(Timestamp::to_wire),
        patient_until: offer.patient_until.map(Timestamp::to_wire),
        shared: optimistic::is_shared(market, offer.claim).then_some(true),
        lent_until: offer.loan.map(|loan| v1::TimeInfo {
            nanoseconds: loan.until.as_nanos_i64(),
        }),
    }
}

pub(crate) fn id(market: &Market, number: OfferNumber) -> v1::OfferId {
    v1::OfferId::from(format!("{}-O{}", market.incarnation, number.0))
}

/// The number in an id that this master may have given in this term.
pub(crate) fn number(market: &Market, wanted: &v1::OfferId) -> Option<OfferNumber> {
    let (incarnation, number) = wanted.value.rsplit_once("-O")?;
    let canonical = number.parse::<u64>().ok().filter(|parsed| parsed.to_string() == number);
    canonical.filter(|_| incarnation == market.incarnation).map(OfferNumber)
}

/// The offer of an id from outside.
pub(crate) fn find(market: &Market, framework: FrameworkSlot, wanted: &v1::OfferId) -> Found {
    let Some((incarnation, number)) = wanted.value.rsplit_once("-O") else {
        return Found::Unknown;
    };
    let canonical = number.parse::<u64>().ok().filter(|parsed| parsed.to_string() == number);
    let Some(number) = canonical.map(OfferNumber) else {
        return Found::Unknown;
    };
    if incarnation != market.incarnation {
        // Made by another master, or by this one in an earlier term.
        return Found::Stale;
    }
    match market.offers.get(&number) {
        Some(offer) if offer.framework == framework => Found::Open(number),
        None if number.0 > 0 && number.0 <= market.made.offers => Found::Stale,
        _ => Found::Unknown,
    }
}

/// Ends an offer. Its resources stay counted as held until [`give_back`].
pub(crate) fn take(market: &mut Market, number: OfferNumber) -> Option<Offer> {
    let offer = market.offers.remove(&number)?;
    market.in_use[offer.agent].offers.remove(&number);
    market.bidders[offer.framework].offers.remove(&number);
    optimistic::ended(market, number);
    Some(offer)
}

/// Counts the resources of an ended offer as free.
pub(crate) fn give_back(market: &mut Market, offer: &Offer) {
    market.allocator.credit(offer.claim, &offer.resources);
    in_use::unhold(market, offer.agent, &offer.resources);
}

/// Ends offers of which nobody has heard yet.
pub(crate) fn give_all_back(market: &mut Market, numbers: Vec<OfferNumber>) {
    for number in numbers {
        if let Some(offer) = take(market, number) {
            give_back(market, &offer);
        }
    }
}

/// Takes an offer back and says so.
pub(crate) fn rescind(market: &mut Market, step: &mut Step<'_>, number: OfferNumber) {
    let Some(offer) = take(market, number) else { return };
    if !step.config.plants(PlantedBug::RescindedStaysInUse) {
        give_back(market, &offer);
    }
    hoarding::unanswered(market, step, number, &offer);
    let rescinded = events::rescind(id(market, number));
    send::event(market, step, offer.framework, rescinded);
}

/// Takes all offers of an agent back.
pub(crate) fn rescind_agent(market: &mut Market, step: &mut Step<'_>, slot: AgentSlot) {
    for number in market.in_use[slot].offers.clone() {
        rescind(market, step, number);
    }
}

/// Takes all offers to a framework back.
pub(crate) fn rescind_framework(market: &mut Market, step: &mut Step<'_>, slot: FrameworkSlot) {
    for number in market.bidders[slot].offers.clone() {
        rescind(market, step, number);
    }
}

/// Takes offers back that are for roles which the framework has left.
pub(crate) fn leave_roles(market: &mut Market, step: &mut Step<'_>, slot: FrameworkSlot) {
    let offers = market.bidders[slot].offers.iter();
    let left = offers.filter(|offer| !market.claims[market.offers[offer].claim].subscribed);
    for offer in left.copied().collect::<Vec<_>>() {
        rescind(market, step, offer);
    }
}

/// Ends all offers to a framework whose scheduler is not there to hear it.
pub(crate) fn withdraw_framework(market: &mut Market, step: &mut Step<'_>, slot: FrameworkSlot) {
    for number in market.bidders[slot].offers.clone() {
        if let Some(offer) = take(market, number) {
            give_back(market, &offer);
            hoarding::unanswered(market, step, number, &offer);
        }
    }
    optimistic::withdraw(market, slot);
    for agent in inverse_offers::withdraw(market, slot) {
        revocable::touch(market, agent);
    }
    leaving::touch_all(market);
}

/// Until then the claim is not to be offered these resources of the agent, nor a part of them.
pub(crate) fn refuse(
    market: &mut Market,
    (claim, agent): (ClaimSlot, AgentSlot),
    resources: Resources,
    until: Timestamp,
) {
    market.allocator.refuse(claim, agent, resources, until);
}

/// Refusals that are over end.
pub(crate) fn end_refusals(market: &mut Market, now: Timestamp) {
    market.allocator.expire(now);
}

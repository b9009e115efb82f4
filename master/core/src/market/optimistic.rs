//! Optimistic offers: what is free is shown to all frameworks that opted in, and who commits first has it.
//!
//! Of these frameworks one *leads*, the first in the order of the policy: it has an ordinary offer, which holds the resources
//! before all that did not opt in. Each of the others that could have them, too, has a *copy* of the offer, which holds nothing.
//!
//! - An ACCEPT of a copy redeems it: what the framework may have of the offer at that instant becomes an offer to it, and the
//!   lead's offer is rescinded. Who comes later finds its offer or copy ended, and has lost, unless what it asks for is still in a
//!   newer one of the same agent: then that is taken instead.
//! - When an offer ends, what is left of it is given away as ever, in the same step, with new copies. A copy that would be made
//!   anew as it was goes on, and nobody is told; of the others a RESCIND is.
//!
//! Offers and their copies share one sequence of numbers. Copies are in no books; see [`check`] for what holds of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::scheduler::call::Accept;

use crate::ground::numbers::OfferNumber;
use crate::ground::slots::{AgentSlot, ClaimSlot, FrameworkSlot};
use crate::ground::step::Step;
use crate::ground::time::Timestamp;
use crate::ground::{events, send};
use crate::market::offers::{self, Made, Offer};
use crate::market::{Market, hoarding};

/// So many offers and copies that lost are remembered.
const LOST_MAX: usize = 10_000;
/// So many questions whether a claim could have an offer are asked whenever somebody may want more...
const QUESTIONS_MAX: usize = 2048;
/// ...and more than that only so often.
const PAUSE: Duration = Duration::from_millis(250);

/// What is shown to several frameworks.
#[derive(Debug, Default)]
pub(crate) struct Optimistic {
    /// The claims of frameworks that opted in.
    claims: BTreeSet<ClaimSlot>,
    copies: BTreeMap<OfferNumber, Copy>,
    /// The copies of each offer.
    by_offer: BTreeMap<OfferNumber, BTreeSet<OfferNumber>>,
    /// Copies whose offer ended in this step.
    strays: BTreeMap<OfferNumber, Copy>,
    /// Offers and copies that ended because others had what was in them.
    lost: BTreeMap<OfferNumber, Lost>,
    /// Somebody may want what is offered since it was last asked...
    stirred: bool,
    /// ...which is not asked before this.
    next: Timestamp,
}

#[derive(Debug)]
struct Copy {
    offer: OfferNumber,
    framework: FrameworkSlot,
    claim: ClaimSlot,
    agent: AgentSlot,
    resources: Resources,
}

#[derive(Debug, Clone, Copy)]
struct Lost {
    claim: ClaimSlot,
    agent: AgentSlot,
}

impl Optimistic {
    /// What readers need of it.
    pub(super) fn picture(&self) -> Self {
        Optimistic {
            claims: self.claims.clone(),
            ..Optimistic::default()
        }
    }

    fn insert(&mut self, number: OfferNumber, copy: Copy) {
        self.by_offer.entry(copy.offer).or_default().insert(number);
        self.copies.insert(number, copy);
    }

    fn remove(&mut self, number: OfferNumber) -> Option<Copy> {
        let copy = self.copies.remove(&number)?;
        if let Some(copies) = self.by_offer.get_mut(&copy.offer) {
            copies.remove(&number);
            if copies.is_empty() {
                self.by_offer.remove(&copy.offer);
            }
        }
        Some(copy)
    }

    fn lose(&mut self, number: OfferNumber, claim: ClaimSlot, agent: AgentSlot) {
        self.lost.insert(number, Lost { claim, agent });
        if self.lost.len() > LOST_MAX {
            self.lost.pop_first();
        }
    }

    /// The numbers of a framework's copies.
    fn of_framework(&self, slot: FrameworkSlot) -> Vec<OfferNumber> {
        let copies = self.copies.iter().filter(|(_, copy)| copy.framework == slot);
        copies.map(|(number, _)| *number).collect()
    }
}

/// The roles of a framework, or what it says of itself, may have changed.
pub(crate) fn enroll(market: &mut Market, slot: FrameworkSlot) {
    let framework = &market.ground.frameworks[slot];
    let opted_in = framework.has(Capability::OptimisticOffers);
    for claim in framework.claims.values() {
        if opted_in && market.ground.claims[*claim].subscribed {
            market.optimistic.claims.insert(*claim);
        } else {
            market.optimistic.claims.remove(claim);
        }
    }
    let optimistic = &mut market.optimistic;
    for number in optimistic.of_framework(slot) {
        if !optimistic.claims.contains(&optimistic.copies[&number].claim)
            && let Some(copy) = optimistic.remove(number)
        {
            optimistic.strays.insert(number, copy);
        }
    }
    // What it leads with no more is its own alone.
    let led = market.bidders[slot].offers.iter();
    let led = led.filter(|number| !market.optimistic.claims.contains(&market.offers[number].claim));
    for offer in led.copied().collect::<Vec<_>>() {
        ended(market, offer);
    }
}

/// The framework is not there to hear of its copies' end.
pub(crate) fn withdraw(market: &mut Market, slot: FrameworkSlot) {
    let optimistic = &mut market.optimistic;
    for number in optimistic.of_framework(slot) {
        optimistic.remove(number);
    }
    optimistic.strays.retain(|_, copy| copy.framework != slot);
}

/// The framework is removed.
pub(crate) fn forget(market: &mut Market, slot: FrameworkSlot) {
    withdraw(market, slot);
    for claim in market.ground.frameworks[slot].claims.values() {
        market.optimistic.claims.remove(claim);
        market.optimistic.lost.retain(|_, lost| lost.claim != *claim);
    }
}

/// Whether the framework opted in.
pub(crate) fn is_shared(market: &Market, claim: ClaimSlot) -> bool {
    market.optimistic.claims.contains(&claim)
}

/// Whether something of the agent is shown to the claim by a copy.
pub(crate) fn is_shown(market: &Market, claim: ClaimSlot, agent: AgentSlot) -> bool {
    let copies = market.optimistic.copies.values();
    is_shared(market, claim)
        && copies
            .into_iter()
            .any(|copy| (copy.claim, copy.agent) == (claim, agent))
}

/// Who has a copy of an offer, and so does not wait for it.
pub(crate) fn viewers(market: &Market, offer: OfferNumber) -> impl Iterator<Item = ClaimSlot> {
    let copies = market.optimistic.by_offer.get(&offer).into_iter().flatten();
    copies.map(|number| market.optimistic.copies[number].claim)
}

/// An offer is made: shows it to the others that opted in.
pub(crate) fn share(market: &mut Market, step: &Step<'_>, offer: OfferNumber, made: &mut Made) {
    let lead = market.offers[&offer].claim;
    if market.optimistic.claims.len() < 2 || !is_shared(market, lead) {
        return;
    }
    let others = market.optimistic.claims.clone();
    for claim in others {
        show(market, step, offer, claim, made);
    }
}

/// Shows an offer to a claim if it could have it.
fn show(market: &mut Market, step: &Step<'_>, number: OfferNumber, claim: ClaimSlot, made: &mut Made) {
    let framework = market.claims[claim].framework;
    let offer = &market.offers[&number];
    let is_last = |slot: FrameworkSlot| market.bidders[slot].trust.last_until().is_some();
    // Who is served last sees what nobody else wants.
    if offer.claim == claim || (is_last(framework) && !is_last(offer.framework)) {
        return;
    }
    let held = Some(offer.claim);
    let Some(resources) = market.allocator.view(claim, offer.agent, held, &offer.resources) else {
        return;
    };
    let copy = Copy {
        offer: number,
        framework,
        claim,
        agent: offer.agent,
        resources,
    };
    let strays = &mut market.optimistic.strays;
    let same = |stray: &Copy| (stray.claim, stray.agent, &stray.resources) == (claim, copy.agent, &copy.resources);
    if let Some(stray) = strays.iter().find(|(_, stray)| same(stray)).map(|(number, _)| *number) {
        strays.remove(&stray);
        return market.optimistic.insert(stray, copy);
    }
    market.ground.made.offers += 1;
    let own = OfferNumber(market.made.offers);
    let told = Offer {
        framework,
        claim,
        agent: copy.agent,
        resources: copy.resources.clone(),
        made: step.now,
        made_reading: offer.made_reading,
        deadline: offer.deadline,
        patient_until: offer.patient_until,
        loan: None,
    };
    made.entry(framework)
        .or_default()
        .push(offers::wire(market, own, &told));
    market.optimistic.insert(own, copy);
}

/// Shows offers to those that may want them only now, and tells of copies that ended.
pub(crate) fn review(market: &mut Market, step: &mut Step<'_>, stirred: bool, made: &mut Made) {
    market.optimistic.stirred |= stirred;
    if market.optimistic.stirred && market.optimistic.claims.len() > 1 {
        let shared = market.offers.iter().filter(|(_, offer)| is_shared(market, offer.claim));
        let shared: Vec<OfferNumber> = shared.map(|(number, _)| *number).collect();
        let claims: Vec<ClaimSlot> = market.optimistic.claims.iter().copied().collect();
        if shared.len() * claims.len() <= QUESTIONS_MAX || step.now >= market.optimistic.next {
            market.optimistic.stirred = false;
            market.optimistic.next = step.now.plus(PAUSE);
            for offer in shared {
                let shown: BTreeSet<ClaimSlot> = viewers(market, offer).collect();
                for claim in claims.iter().filter(|claim| !shown.contains(claim)) {
                    show(market, step, offer, *claim, made);
                }
            }
        }
    }
    for (number, copy) in std::mem::take(&mut market.optimistic.strays) {
        market.optimistic.lose(number, copy.claim, copy.agent);
        let rescinded = events::rescind(offers::id(market, number));
        send::event(market, step, copy.framework, rescinded);
    }
}

/// When offers are to be shown that could not be at once.
pub(crate) fn due(market: &Market) -> Option<Timestamp> {
    let optimistic = &market.optimistic;
    (optimistic.stirred && optimistic.claims.len() > 1).then_some(optimistic.next)
}

/// An offer ended: so do its copies, unless they go on with the next.
pub(crate) fn ended(market: &mut Market, offer: OfferNumber) {
    let optimistic = &mut market.optimistic;
    for number in optimistic.by_offer.remove(&offer).into_iter().flatten() {
        if let Some(copy) = optimistic.copies.remove(&number) {
            optimistic.strays.insert(number, copy);
        }
    }
}

/// The framework declines a copy, if it is one.
pub(crate) fn decline(market: &mut Market, slot: FrameworkSlot, id: &v1::OfferId, until: Timestamp) {
    let Some(number) = offers::number(market, id) else {
        return;
    };
    let copies = &market.optimistic.copies;
    if copies.get(&number).is_some_and(|copy| copy.framework == slot)
        && let Some(copy) = market.optimistic.remove(number)
    {
        market.allocator.refuse(copy.claim, copy.agent, copy.resources, until);
    }
}

/// An ACCEPT came: its copies become offers, as far as there still is what they show; those are returned.
pub(crate) fn redeem(
    market: &mut Market,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    call: &mut Accept,
) -> Vec<OfferNumber> {
    let mut redeemed = Vec::new();
    if market.optimistic.copies.is_empty() && market.optimistic.lost.is_empty() {
        return redeemed;
    }
    let wanted = asked(&call.operations);
    let mut ids: Vec<v1::OfferId> = Vec::new();
    let mut named: BTreeMap<OfferNumber, v1::OfferId> = BTreeMap::new();
    for id in std::mem::take(&mut call.offer_ids) {
        let Some(own) = offers::number(market, &id) else {
            ids.push(id);
            continue;
        };
        // What is named twice stays so, to be rejected for that.
        if let Some(id) = named.get(&own) {
            ids.push(id.clone());
            continue;
        }
        let found = current(market, slot, own, wanted.as_ref());
        if found != own {
            // An ACCEPT of that, too, may be on its way.
            let Lost { claim, agent } = market.optimistic.lost[&own];
            market.optimistic.lose(found, claim, agent);
        }
        let copy = market.optimistic.copies.get(&found);
        let is_own = copy.is_some_and(|copy| copy.framework == slot);
        let taken = is_own.then(|| take_over(market, step, found)).flatten();
        redeemed.extend(taken);
        let id = offers::id(market, taken.unwrap_or(found));
        if found == own || !ids.contains(&id) {
            ids.push(id.clone());
        }
        named.insert(own, id);
    }
    call.offer_ids = ids;
    redeemed
}

/// The offer or copy itself; where it lost, a newer one of the same agent that has all that is wanted.
fn current(market: &Market, slot: FrameworkSlot, number: OfferNumber, wanted: Option<&Resources>) -> OfferNumber {
    let (Some(lost), Some(wanted)) = (market.optimistic.lost.get(&number), wanted) else {
        return number;
    };
    let like =
        |claim, agent, resources: &Resources| (claim, agent) == (lost.claim, lost.agent) && resources.contains(wanted);
    let own = market.bidders[slot].offers.iter();
    let mut own = own.filter(|own| {
        let offer = &market.offers[own];
        like(offer.claim, offer.agent, &offer.resources)
    });
    let mut copies = market.optimistic.copies.iter();
    let copy = copies.find(|(_, copy)| like(copy.claim, copy.agent, &copy.resources));
    own.next()
        .copied()
        .or(copy.map(|(number, _)| *number))
        .unwrap_or(number)
}

/// What the tasks of a call ask for; `None` where it asks for something else, too.
fn asked(operations: &[Operation]) -> Option<Resources> {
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

/// The claim of a copy commits first: what it may have of the offer becomes its own.
fn take_over(market: &mut Market, step: &mut Step<'_>, number: OfferNumber) -> Option<OfferNumber> {
    let copy = market.optimistic.remove(number)?;
    let offer = offers::take(market, copy.offer)?;
    offers::give_back(market, &offer);
    hoarding::unanswered(market, step, copy.offer, &offer);
    market.optimistic.lose(copy.offer, offer.claim, offer.agent);
    let rescinded = events::rescind(offers::id(market, copy.offer));
    send::event(market, step, offer.framework, rescinded);
    let Some(resources) = market.allocator.view(copy.claim, copy.agent, None, &offer.resources) else {
        market.optimistic.lose(number, copy.claim, copy.agent);
        return None;
    };
    market.allocator.charge(copy.claim, &resources);
    Some(offers::make(market, step, copy.claim, copy.agent, resources, false))
}

/// Whether one of the offers lost.
pub(crate) fn has_lost(market: &Market, slot: FrameworkSlot, ids: &[v1::OfferId]) -> bool {
    let mut numbers = ids.iter().filter_map(|id| offers::number(market, id));
    numbers.any(|number| {
        let lost = market.optimistic.lost.get(&number);
        lost.is_some_and(|lost| market.claims[lost.claim].framework == slot)
    })
}

/// What holds after every step: a copy is of an open offer on its agent to another claim that opted in, shows nothing that is not
/// in the offer, and its framework is there to commit it.
pub(crate) fn check(market: &Market) -> Result<(), String> {
    let optimistic = &market.optimistic;
    if !optimistic.strays.is_empty() {
        return Err("a copy ended, and nobody was told".to_owned());
    }
    let mut seen = BTreeSet::new();
    for (number, copy) in &optimistic.copies {
        let Some(offer) = market.offers.get(&copy.offer) else {
            return Err(format!("{number:?} is a copy of an offer that has ended"));
        };
        let listed = optimistic
            .by_offer
            .get(&copy.offer)
            .is_some_and(|copies| copies.contains(number));
        let alike = offer.agent == copy.agent && offer.resources.contains(&copy.resources);
        let opted_in = optimistic.claims.contains(&copy.claim) && optimistic.claims.contains(&offer.claim);
        let other = offer.claim != copy.claim && seen.insert((copy.offer, copy.claim));
        let there = market.frameworks[copy.framework].stream().is_some();
        if !(listed && alike && opted_in && other && there) {
            return Err(format!("{number:?} is a wrong copy of {:?}: {copy:?}", copy.offer));
        }
    }
    let listed: usize = optimistic.by_offer.values().map(BTreeSet::len).sum();
    if listed != optimistic.copies.len() {
        return Err("a copy that ended is still listed".to_owned());
    }
    Ok(())
}

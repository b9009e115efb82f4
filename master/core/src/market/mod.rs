//! Who is offered what: offers, resources in use, quota, gangs, lending and inverse offers.
//!
//! The market is told facts, such as [`agent_left`], and never asks for their cause.

pub mod allocator;
pub(crate) mod claims;
pub(crate) mod demand;
pub(crate) mod gangs;
pub(crate) mod hoarding;
pub(crate) mod holding;
pub(crate) mod in_use;
pub(crate) mod inverse_offers;
pub(crate) mod launch;
pub(crate) mod leaving;
mod offer_clock;
pub(crate) mod offers;
pub(crate) mod optimistic;
pub(crate) mod parked;
pub(crate) mod quota;
mod review;
pub(crate) mod revocable;
pub(crate) mod wishes;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use proffer_proto::domain;

use crate::ground::Ground;
use crate::ground::agent::Agent;
use crate::ground::config::Config;
use crate::ground::framework::Framework;
use crate::ground::numbers::{OfferNumber, ParkedNumber};
use crate::ground::slots::{AgentSlot, Beside, FrameworkSlot};
use crate::ground::step::Step;
use crate::ground::timers::Timer;
use allocator::{Decision, Description, Hierarchical};
use claims::Bidder;
use gangs::Gangs;
use hoarding::Hoarding;
use in_use::InUse;
use inverse_offers::InverseOffers;
use leaving::Leaving;
use offer_clock::OfferClock;
use offers::Offer;
use optimistic::Optimistic;
use parked::Parked;
use quota::Unheard;
use revocable::Revocable;

pub(crate) use review::{review, set_timers};

/// What is free, what is held, and for whom. It stands on the ground, which it lends to whoever has the market.
#[derive(Debug)]
pub(crate) struct Market {
    pub(crate) ground: Ground,
    allocator: Hierarchical,
    pub(crate) in_use: Beside<AgentSlot, InUse>,
    pub(crate) bidders: Beside<FrameworkSlot, Bidder>,
    pub(crate) offers: BTreeMap<OfferNumber, Offer>,
    pub(crate) offer_clock: OfferClock,
    pub(crate) parked: BTreeMap<ParkedNumber, Parked>,
    pub(crate) gangs: Gangs,
    inverse: InverseOffers,
    pub(crate) leaving: Leaving,
    hoarding: Hoarding,
    revocable: Revocable,
    optimistic: Optimistic,
    unheard: Unheard,
    /// A reused buffer.
    decisions: Vec<Decision>,
}

impl Deref for Market {
    type Target = Ground;

    fn deref(&self) -> &Ground {
        &self.ground
    }
}

impl DerefMut for Market {
    fn deref_mut(&mut self) -> &mut Ground {
        &mut self.ground
    }
}

impl Market {
    pub(crate) fn new(ground: Ground, config: &Config) -> Self {
        let mut allocator = Hierarchical::new(config.allocator, config.agent_order);
        let domain = config.master_info.as_ref().and_then(|info| info.domain.as_ref());
        allocator.set_region(domain.and_then(domain::region));
        Market {
            ground,
            allocator,
            in_use: Beside::default(),
            bidders: Beside::default(),
            offers: BTreeMap::new(),
            offer_clock: OfferClock::default(),
            parked: BTreeMap::new(),
            gangs: Gangs::default(),
            inverse: InverseOffers::default(),
            leaving: Leaving::default(),
            hoarding: Hoarding::default(),
            revocable: Revocable::default(),
            optimistic: Optimistic::default(),
            unheard: Unheard::default(),
            decisions: Vec::new(),
        }
    }

    /// What readers need of it, as it is now: nothing that decides. What is large is shared.
    pub(crate) fn picture(&self) -> Self {
        Market {
            in_use: self.in_use.picture(),
            bidders: self.bidders.picture(),
            offers: self.offers.clone(),
            parked: self.parked.clone(),
            inverse: self.inverse.clone(),
            leaving: self.leaving.clone(),
            revocable: self.revocable.picture(),
            optimistic: self.optimistic.picture(),
            ..Market::new(self.ground.picture(), &Config::default())
        }
    }

    /// For those who ask why something is offered, or is not.
    pub(crate) fn allocator(&self) -> &Hierarchical {
        &self.allocator
    }
}

/// An agent is in the registry.
pub(crate) fn add_agent(market: &mut Market, agent: Agent) -> AgentSlot {
    let id = agent.id.clone();
    let slot = market.agents.insert(agent);
    market.agent_ids.insert(id, slot);
    market.in_use.reset(slot);
    slot
}

/// An agent is heard of, or has changed.
pub(crate) fn describe_agent(market: &mut Market, slot: AgentSlot) {
    let agent = &market.ground.agents[slot];
    let description = Description {
        total: &agent.total,
        hostname: &agent.info.hostname,
        attributes: &agent.info.attributes,
        domain: agent.info.domain.as_ref(),
    };
    market.allocator.put_agent(slot, &description);
}

/// Nothing of an agent is to be offered any more. What runs there goes on.
pub(crate) fn agent_left(market: &mut Market, step: &mut Step<'_>, slot: AgentSlot) {
    market.allocator.set_agent_active(slot, false);
    gangs::leave_agent(market, slot);
    offers::rescind_agent(market, step, slot);
}

/// An agent is there again: what is free of it is offered, if its operators let it be.
pub(crate) fn agent_came_back(market: &mut Market, slot: AgentSlot) {
    let offered = market.agents[slot].takes_tasks();
    market.allocator.set_agent_active(slot, offered);
}

/// An agent that holds nothing any more is not counted on.
pub(crate) fn agent_lost(market: &mut Market, slot: AgentSlot) {
    market.allocator.remove_agent(slot);
    quota::heard(market, slot);
}

/// An agent that holds nothing any more is not in the registry.
pub(crate) fn remove_agent(market: &mut Market, slot: AgentSlot) -> Option<Agent> {
    agent_lost(market, slot);
    demand::forget_agent(market, slot);
    market.in_use.reset(slot);
    let agent = market.agents.remove(slot)?;
    market.agent_ids.remove(&agent.id);
    Some(agent)
}

/// A framework is in the registry.
pub(crate) fn add_framework(market: &mut Market, framework: Framework) -> FrameworkSlot {
    let id = framework.id.clone();
    let slot = market.frameworks.insert(framework);
    market.framework_ids.insert(id, slot);
    market.bidders.reset(slot);
    slot
}

/// A framework has no scheduler that could hear of its offers.
pub(crate) fn framework_left(market: &mut Market, step: &mut Step<'_>, slot: FrameworkSlot) {
    offers::withdraw_framework(market, step, slot);
    gangs::end_framework(market, step, slot);
}

/// A framework that holds nothing any more is not in the registry.
pub(crate) fn remove_framework(market: &mut Market, slot: FrameworkSlot) -> Option<Framework> {
    market.timers.cancel(Timer::Trust(slot));
    optimistic::forget(market, slot);
    let framework = market.frameworks.remove(slot)?;
    market.bidders.reset(slot);
    market.framework_ids.remove(&framework.id);
    for claim in framework.claims.values() {
        revocable::forget_claim(market, *claim);
        market.allocator.remove_claim(*claim);
        market.claims.remove(*claim);
    }
    Some(framework)
}

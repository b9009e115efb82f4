//! What agents and frameworks have in use, by role.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;

use crate::cluster::executors;
use crate::ground::agent::Agent;
use crate::ground::framework::Framework;
use crate::ground::slots::{AgentSlot, ClaimSlot, FrameworkSlot};
use crate::ground::task::Task;
use crate::market::{Market, offers};

/// What is offered and what is allocated, each with its role.
#[derive(Default)]
pub(super) struct Sums {
    pub(super) offered: Resources,
    pub(super) allocated: Resources,
}

impl Sums {
    /// `held` is what its tasks hold.
    pub(super) fn of_agent(market: &Market, slot: AgentSlot, agent: &Agent, held: Resources) -> Self {
        let own = &market.in_use[slot];
        let mut sums = Sums::of(market, own.offers.iter().map(|offer| &market.offers[offer]), held);
        let parked = own.parked.iter().filter_map(|number| market.parked.get(number));
        for (resources, owner) in parked.map(|parked| (parked.resources.clone(), parked.owner)) {
            sums.offered += match owner {
                Some((_, claim)) => resources.allocate(&market.claims[claim].role),
                None => resources,
            };
        }
        for executor in agent.executors.values() {
            sums.allocated += executor.resources.clone().allocate(&executor.role);
        }
        for orphan in agent.orphans.values() {
            sums.allocated += orphan.resources.clone().allocate(&orphan.role);
        }
        sums
    }

    /// `held` is what its tasks hold.
    pub(super) fn of_framework(market: &Market, slot: FrameworkSlot, framework: &Framework, held: Resources) -> Self {
        let offers = market.bidders[slot].offers.iter().map(|offer| &market.offers[offer]);
        let mut sums = Sums::of(market, offers, held);
        for executor in executors::of(market, &framework.id) {
            sums.allocated += executor.resources.clone().allocate(&executor.role);
        }
        sums
    }

    fn of<'a>(market: &Market, offers: impl Iterator<Item = &'a offers::Offer>, held: Resources) -> Self {
        Sums {
            offered: allocated(market, offers.map(|offer| (offer.claim, &offer.resources))),
            allocated: held,
        }
    }
}

/// What tasks hold, with its roles.
pub(super) fn held_by<'a>(market: &Market, tasks: impl Iterator<Item = &'a Task>) -> Resources {
    let tasks = tasks.filter(|task| task.held);
    allocated(market, tasks.map(|task| (task.claim, &task.resources)))
}

/// The sum of resources, each with its role, which is added once: there are many tasks and few roles.
pub(super) fn allocated<'a>(market: &Market, all: impl Iterator<Item = (ClaimSlot, &'a Resources)>) -> Resources {
    let mut by_role: BTreeMap<&str, Resources> = BTreeMap::new();
    for (claim, resources) in all {
        *by_role.entry(&market.claims[claim].role).or_default() += resources;
    }
    let sums = by_role.into_iter();
    let sums = sums.map(|(role, resources)| resources.allocate(role));
    sums.reduce(|sum, more| sum + &more).unwrap_or_default()
}

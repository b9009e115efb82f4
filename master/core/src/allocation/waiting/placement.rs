//! Placement of a waiter's members on resources that are free now.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use super::vacancies;
use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::withheld_resources::{self, WithheldResources};
use crate::state::slots::AgentSlot;

/// The agent and the resources chosen for a member.
#[derive(Debug)]
pub(super) struct Placement {
    pub(super) agent: AgentSlot,
    /// The index of the member's class.
    pub(super) class: usize,
    pub(super) resources: Resources,
}

/// Returns the free resources of an agent that the waiter's role may use, and the vacancy of its workload.
pub(super) fn usable(allocation: &Allocation, waiter: &Waiter, agent: AgentSlot) -> Resources {
    let free = allocation.allocator.free(agent);
    let usable = free.map(|free| allocation.allocator.usable_part(waiter.framework_role, agent, free));
    let mut usable = usable.unwrap_or_default();
    if let Some(vacant) = vacancies::held_for(allocation, waiter, agent) {
        usable += vacant;
    }
    usable
}

/// Returns the part of [`usable`] resources that is not withheld as a vacancy already.
pub(super) fn beyond_vacancy(
    allocation: &Allocation,
    waiter: &Waiter,
    agent: AgentSlot,
    resources: Resources,
) -> Resources {
    match vacancies::held_for(allocation, waiter, agent) {
        Some(vacant) => resources.without(vacant),
        None => resources,
    }
}

/// Places up to `wanted` members on the agents, in their order. The resources stay free.
pub(super) fn place(
    allocation: &mut Allocation,
    waiter: &Waiter,
    agents: &[AgentSlot],
    wanted: usize,
) -> Vec<Placement> {
    let mut per_agent = if waiter.is_spread() {
        wanted.div_ceil(agents.len().max(1))
    } else {
        wanted
    };
    loop {
        let placements = place_at_most(allocation, waiter, agents, wanted, per_agent);
        if placements.len() == wanted || per_agent >= wanted {
            return placements;
        }
        per_agent += per_agent.div_ceil(2);
    }
}

fn place_at_most(
    allocation: &mut Allocation,
    waiter: &Waiter,
    agents: &[AgentSlot],
    wanted: usize,
    per_agent: usize,
) -> Vec<Placement> {
    let mut unplaced: Vec<usize> = waiter.classes.iter().map(|class| class.count).collect();
    let (mut placements, mut withheld, mut hosts) = (Vec::new(), Vec::new(), BTreeSet::new());
    for agent in agents.iter().copied() {
        let room = match waiter.is_one_per_host() {
            _ if placements.len() == wanted => break,
            true if hosts.contains(&allocation.agents[agent].info.hostname) => continue,
            true => placements.len() + 1,
            false => wanted.min(placements.len() + per_agent),
        };
        let (mut available, mut taken) = (usable(allocation, waiter, agent), Resources::new());
        for (index, class) in waiter.classes.iter().enumerate() {
            while unplaced[index] > 0
                && placements.len() < room
                && class.may_run_on(agent)
                && let Some(resources) = class.shape.select_from(&available)
            {
                available = available.without(&resources);
                taken += &resources;
                unplaced[index] -= 1;
                placements.push(Placement {
                    agent,
                    class: index,
                    resources,
                });
            }
        }
        if waiter.is_one_per_host() && !taken.is_empty() {
            hosts.insert(allocation.agents[agent].info.hostname.clone());
        }
        // The quota that remains for the next agents must account for these members.
        let taken = beyond_vacancy(allocation, waiter, agent, taken);
        if allocation.allocator.has_quota() && !taken.is_empty() {
            let owner = Some((waiter.framework, waiter.framework_role));
            withheld.push(withheld_resources::withhold(
                allocation,
                WithheldResources::new(agent, owner, taken),
            ));
        }
    }
    for number in withheld {
        withheld_resources::release(allocation, number);
    }
    placements
}

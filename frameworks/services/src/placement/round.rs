//! A placement round: matches the instances that have no task against one set of offers.

use std::collections::{HashMap, HashSet};

use proffer_proto::v1::{Attribute, Offer};
use proffer_sdk::offers::{Matcher, Placement, TaskShape};

use crate::spec::ServiceSpec;

use super::{AgentMetadata, AgentSelector, settings_obstacle};

#[derive(Clone, Debug)]
pub struct InstancePlacement {
    pub index: u32,
    /// The offers and resources that it uses.
    pub placement: Placement,
    pub agent: AgentMetadata,
}

/// Places instances on the remaining resources of a set of offers, service by service.
#[derive(Debug)]
pub struct PlacementRound {
    agents: Vec<AgentMetadata>,
    /// The set-valued attributes of each agent, which [`AgentMetadata`] omits.
    agent_set_attributes: Vec<Vec<Attribute>>,
    /// The role of the offers, unless they are made up for a preview.
    role: Option<String>,
    matchers: Vec<Matcher>,
    /// The free millicores of each agent.
    capacity: Vec<u64>,
    /// The instances of the next service that may use the offers that are dedicated to it.
    pub(crate) successors: HashSet<u32>,
}

impl PlacementRound {
    pub fn new(offers: &[Offer]) -> Self {
        let mut agent_indices: HashMap<&str, usize> = HashMap::new();
        let mut grouped: Vec<Vec<&Offer>> = Vec::new();
        for offer in offers {
            let index = *agent_indices.entry(&offer.agent_id.value).or_insert_with(|| {
                grouped.push(Vec::new());
                grouped.len() - 1
            });
            grouped[index].push(offer);
        }
        Self {
            agents: grouped
                .iter()
                .map(|offers| AgentMetadata::from_offer(offers[0]))
                .collect(),
            agent_set_attributes: grouped.iter().map(|offers| set_attributes(offers[0])).collect(),
            role: offers
                .first()
                .and_then(|offer| offer.allocation_info.as_ref()?.role.clone()),
            capacity: grouped.iter().map(|offers| offered_millicores(offers)).collect(),
            matchers: grouped.into_iter().map(Matcher::new).collect(),
            successors: HashSet::new(),
        }
    }

    /// Places as many instances of a service as fit. `shape` is the resources of one instance. `placed` has the agents
    /// of the service's other instances. `has_instance_on` returns true if the named service has an instance on an
    /// agent.
    pub fn decide<'a>(
        &mut self,
        spec: &ServiceSpec,
        shape: &TaskShape,
        indices: impl IntoIterator<Item = u32>,
        placed: impl IntoIterator<Item = &'a AgentMetadata>,
        has_instance_on: impl Fn(&str, &AgentMetadata) -> bool,
    ) -> Vec<InstancePlacement> {
        self.decide_among(spec, shape, indices, placed, has_instance_on, |_| true)
    }

    /// Like [`Self::decide`], but uses an agent for which `is_avoided` returns true only if no other takes an instance.
    pub fn decide_avoiding<'a>(
        &mut self,
        spec: &ServiceSpec,
        shape: &TaskShape,
        indices: &[u32],
        placed: impl IntoIterator<Item = &'a AgentMetadata>,
        has_instance_on: impl Fn(&str, &AgentMetadata) -> bool,
        is_avoided: impl Fn(&AgentMetadata) -> bool,
    ) -> Vec<InstancePlacement> {
        let placed: Vec<&AgentMetadata> = placed.into_iter().collect();
        let (all, is_preferred) = (indices.iter().copied(), |agent: &AgentMetadata| !is_avoided(agent));
        let mut decisions = self.decide_among(spec, shape, all, placed.iter().copied(), &has_instance_on, is_preferred);
        if decisions.len() < indices.len() && self.agents.iter().any(&is_avoided) {
            let rest = indices[decisions.len()..].iter().copied();
            let placed = decisions
                .iter()
                .map(|decision| &decision.agent)
                .chain(placed.iter().copied());
            let more = self.decide(spec, shape, rest, placed, &has_instance_on);
            decisions.extend(more);
        }
        decisions
    }

    fn decide_among<'a>(
        &mut self,
        spec: &ServiceSpec,
        shape: &TaskShape,
        indices: impl IntoIterator<Item = u32>,
        placed: impl IntoIterator<Item = &'a AgentMetadata>,
        has_instance_on: impl Fn(&str, &AgentMetadata) -> bool,
        is_allowed: impl Fn(&AgentMetadata) -> bool,
    ) -> Vec<InstancePlacement> {
        let mut selector = AgentSelector::new(spec, &self.agents, self.capacity.clone(), placed, has_instance_on);
        for (agent, agent_set_attributes) in self.agent_set_attributes.iter().enumerate() {
            if settings_obstacle(spec, self.role.as_deref(), agent_set_attributes).is_some()
                || !is_allowed(&self.agents[agent])
            {
                selector.exclude(agent);
            }
        }
        let millicores = (spec.cpus * 1000.0).round() as u64;
        let mut decisions = Vec::new();
        for index in indices {
            let found = loop {
                let Some(agent) = selector.best() else { break None };
                let matcher = &mut self.matchers[agent];
                let vacancy = self
                    .successors
                    .contains(&index)
                    .then(|| matcher.place_dedicated(&spec.id, shape));
                match vacancy.flatten().or_else(|| matcher.place(shape)) {
                    Some(placement) => break Some((agent, placement)),
                    // All instances need the same resources, so no later instance fits on this agent either.
                    None => selector.exclude(agent),
                }
            };
            let Some((agent, placement)) = found else { break };
            self.capacity[agent] = self.capacity[agent].saturating_sub(millicores);
            selector.place(agent, self.capacity[agent]);
            decisions.push(InstancePlacement {
                index,
                placement,
                agent: self.agents[agent].clone(),
            });
        }
        decisions
    }

    /// Places the instances of a per-agent service, each on its own agent if it fits there. `assigned` has pairs of an
    /// index and an agent id.
    pub fn decide_assigned<'a>(
        &mut self,
        spec: &ServiceSpec,
        shape: &TaskShape,
        assigned: impl IntoIterator<Item = (u32, &'a str)>,
    ) -> Vec<InstancePlacement> {
        let indices: HashMap<&str, u32> = assigned.into_iter().map(|(index, agent)| (agent, index)).collect();
        let millicores = (spec.cpus * 1000.0).round() as u64;
        let mut decisions = Vec::new();
        for (position, agent) in self.agents.iter().enumerate() {
            if let Some(index) = indices.get(agent.agent_id.as_str())
                && settings_obstacle(spec, self.role.as_deref(), &self.agent_set_attributes[position]).is_none()
                && let Some(placement) = self.matchers[position].place_for(&spec.id, shape)
            {
                self.capacity[position] = self.capacity[position].saturating_sub(millicores);
                decisions.push(InstancePlacement {
                    index: *index,
                    placement,
                    agent: agent.clone(),
                });
            }
        }
        decisions
    }
}

fn set_attributes(offer: &Offer) -> Vec<Attribute> {
    let agent_set_attributes = offer.attributes.iter().filter(|attribute| attribute.set.is_some());
    agent_set_attributes.cloned().collect()
}

fn offered_millicores(offers: &[&Offer]) -> u64 {
    let resources = offers.iter().flat_map(|offer| &offer.resources);
    let cpus = resources.filter(|resource| resource.name == "cpus");
    let cpus = cpus.filter_map(|resource| resource.scalar.as_ref());
    cpus.map(|cpus| (cpus.value * 1000.0).round() as u64).sum()
}

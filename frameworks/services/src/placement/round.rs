//! A placement round: matches missing instances against one set of offers.

use std::collections::HashMap;

use proffer_proto::v1::{Attribute, Offer};
use proffer_sdk::offers::{Matcher, Placement, TaskShape};

use crate::spec::ServiceSpec;

use super::{AgentMetadata, AgentSelector, missing_network};

#[derive(Clone, Debug)]
pub struct InstancePlacement {
    pub index: u32,
    /// The offers and resources that it uses.
    pub placement: Placement,
    pub machine: AgentMetadata,
}

/// Places instances on the remaining resources of a set of offers, service by service.
#[derive(Debug)]
pub struct PlacementRound {
    machines: Vec<AgentMetadata>,
    /// The set-valued attributes of each agent, which [`AgentMetadata`] omits.
    sets: Vec<Vec<Attribute>>,
    matchers: Vec<Matcher>,
    /// The free millicores of each agent.
    capacity: Vec<u64>,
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
            machines: grouped
                .iter()
                .map(|offers| AgentMetadata::from_offer(offers[0]))
                .collect(),
            sets: grouped.iter().map(|offers| sets(offers[0])).collect(),
            capacity: grouped.iter().map(|offers| cpus(offers)).collect(),
            matchers: grouped.into_iter().map(Matcher::new).collect(),
        }
    }

    /// Places as many instances of a service as fit. `here` has the agents of its other instances. `neighbours` returns
    /// true if the named service has an instance on an agent.
    pub fn decide<'a>(
        &mut self,
        spec: &ServiceSpec,
        shape: &TaskShape,
        indices: impl IntoIterator<Item = u32>,
        here: impl IntoIterator<Item = &'a AgentMetadata>,
        neighbours: impl Fn(&str, &AgentMetadata) -> bool,
    ) -> Vec<InstancePlacement> {
        let mut chooser = AgentSelector::new(spec, &self.machines, self.capacity.clone(), here, neighbours);
        for (machine, sets) in self.sets.iter().enumerate() {
            if missing_network(spec, sets).is_some() {
                chooser.exclude(machine);
            }
        }
        let taken = (spec.cpus * 1000.0).round() as u64;
        let mut decisions = Vec::new();
        for index in indices {
            let placed = loop {
                let Some(machine) = chooser.best() else { break None };
                match self.matchers[machine].place(shape) {
                    Some(placement) => break Some((machine, placement)),
                    // All instances have the same shape, so no other one fits there either.
                    None => chooser.exclude(machine),
                }
            };
            let Some((machine, placement)) = placed else { break };
            self.capacity[machine] = self.capacity[machine].saturating_sub(taken);
            chooser.place(machine, self.capacity[machine]);
            decisions.push(InstancePlacement {
                index,
                placement,
                machine: self.machines[machine].clone(),
            });
        }
        decisions
    }
}

fn sets(offer: &Offer) -> Vec<Attribute> {
    let sets = offer.attributes.iter().filter(|attribute| attribute.set.is_some());
    sets.cloned().collect()
}

/// The offered millicores.
fn cpus(offers: &[&Offer]) -> u64 {
    let resources = offers.iter().flat_map(|offer| &offer.resources);
    let cpus = resources.filter(|resource| resource.name == "cpus");
    let cpus = cpus.filter_map(|resource| resource.scalar.as_ref());
    cpus.map(|cpus| (cpus.value * 1000.0).round() as u64).sum()
}

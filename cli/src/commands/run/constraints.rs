//! Placement constraints of `proffer run`, and diagnosis of the ones that no agent meets.

use std::collections::BTreeMap;

use proffer_proto::networks;
use proffer_proto::resources::{Ranges, Resources};
use proffer_proto::v1::Attribute;
use proffer_proto::v1::master::response::get_agents::Agent;

/// Requirements on an agent besides CPUs and memory.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Constraints {
    pub(super) attributes: Vec<(String, String)>,
    pub(super) network: Option<String>,
    /// The amounts of GPUs and other scalar resources.
    pub(super) resources: BTreeMap<String, f64>,
    pub(super) host_ports: Vec<u16>,
}

impl Constraints {
    /// Describes the first constraint that no agent could meet even when idle. The caller prints the result after the
    /// words "waiting for".
    pub(super) fn unmet(&self, agents: &[Agent]) -> Option<String> {
        let mut agents: Vec<&Agent> = agents.iter().collect();
        // The constraints checked so far, which all agents that remain in the list meet.
        let mut met = Vec::new();
        let no_agent = |met: &[String]| match met {
            [] => "no agent".to_owned(),
            _ => format!("no agent with {}", met.join(" and ")),
        };
        for (name, value) in &self.attributes {
            agents.retain(|agent| has_attribute(&agent.agent_info.attributes, name, value));
            if agents.is_empty() {
                return Some(format!("an agent; {} has {name}={value}", no_agent(&met)));
            }
            met.push(format!("{name}={value}"));
        }
        if let Some(network) = &self.network {
            agents.retain(|agent| has_network(&agent.agent_info.attributes, network));
            if agents.is_empty() {
                return Some(format!("an agent; {} has the network {network}", no_agent(&met)));
            }
            met.push(format!("the network {network}"));
        }
        for (name, amount) in &self.resources {
            let total = |agent: &Agent| {
                let resources = Resources::from_wire(&agent.total_resources);
                resources.map_or(0.0, |resources| resources.scalar(name).as_f64())
            };
            let largest = agents.iter().map(|agent| total(agent)).fold(0.0, f64::max);
            agents.retain(|agent| total(agent) >= *amount);
            if agents.is_empty() {
                let no_agent = no_agent(&met);
                return Some(format!("an agent; {no_agent} has {amount} {name} (largest {largest})"));
            }
            met.push(format!("{amount} {name}"));
        }
        let resources = agents
            .iter()
            .filter_map(|agent| Resources::from_wire(&agent.total_resources).ok());
        let offered = resources.fold(Ranges::default(), |all, resources| all.union(&resources.ports()));
        let port = self
            .host_ports
            .iter()
            .find(|port| !offered.contains_value((**port).into()))?;
        let ranges: Vec<String> = offered
            .intervals()
            .map(|(first, last)| format!("{first}-{last}"))
            .collect();
        let ranges = if ranges.is_empty() {
            "no ports".to_owned()
        } else {
            ranges.join(", ")
        };
        Some(format!(
            "a port; {} offers port {port}; they offer {ranges}",
            no_agent(&met)
        ))
    }
}

/// Returns true if an agent with these attributes has the network.
pub(super) fn has_network(attributes: &[Attribute], network: &str) -> bool {
    networks::has_network(attributes, network) == Some(true)
}

fn has_attribute(attributes: &[Attribute], name: &str, value: &str) -> bool {
    let mut named = attributes.iter().filter(|attribute| attribute.name == name);
    named.any(|Attribute { text, scalar, .. }| {
        text.as_ref().is_some_and(|text| text.value == value)
            || scalar.as_ref().is_some_and(|scalar| scalar.value.to_string() == value)
    })
}

//! Agent metadata for placement constraints.

use std::collections::BTreeMap;

use proffer_proto::v1::{AgentInfo, Attribute, Offer};
use serde::{Deserialize, Serialize};

/// The properties of an agent that placement constraints can test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentMetadata {
    pub agent_id: String,
    pub hostname: String,
    /// Its text and scalar attributes, plus `@region` and `@zone` if it has a fault domain.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
}

pub type AgentsById = BTreeMap<String, AgentMetadata>;

impl AgentMetadata {
    pub fn from_offer(offer: &Offer) -> Self {
        let text = |attribute: &Attribute| Some((attribute.name.clone(), attribute_text(attribute)?));
        let mut attributes: BTreeMap<_, _> = offer.attributes.iter().filter_map(text).collect();
        // It marks a dedicated offer, and is no property of the agent.
        attributes.remove(proffer_proto::demand::REQUEST);
        if let Some(domain) = offer.domain.as_ref().and_then(|domain| domain.fault_domain.as_ref()) {
            attributes.insert("@region".to_owned(), domain.region.name.clone());
            attributes.insert("@zone".to_owned(), domain.zone.name.clone());
        }
        Self {
            agent_id: offer.agent_id.value.clone(),
            hostname: offer.hostname.clone(),
            attributes,
        }
    }

    /// Extracts the metadata from the masters' agent list.
    pub fn from_agent_info(info: &AgentInfo) -> Self {
        Self::from_offer(&Offer {
            agent_id: info.id.clone().unwrap_or_default(),
            hostname: info.hostname.clone(),
            attributes: info.attributes.clone(),
            domain: info.domain.clone(),
            ..Offer::default()
        })
    }

    /// Updates the host name and attributes from `agents`. Returns true if they changed.
    pub fn refresh(&mut self, agents: &AgentsById) -> bool {
        let latest = agents.get(&self.agent_id).filter(|latest| *latest != self);
        latest.map(|latest| self.clone_from(latest)).is_some()
    }

    /// The value of an attribute, or of `hostname`, `@agent`, `@region`, `@zone`.
    pub fn value(&self, attribute: &str) -> Option<&str> {
        match attribute {
            "hostname" | "@hostname" => Some(&self.hostname),
            "@agent" => Some(&self.agent_id),
            name => self.attributes.get(name).map(String::as_str),
        }
    }
}

fn attribute_text(attribute: &Attribute) -> Option<String> {
    let number = || attribute.scalar.as_ref().map(|scalar| scalar.value.to_string());
    attribute.text.as_ref().map(|text| text.value.clone()).or_else(number)
}

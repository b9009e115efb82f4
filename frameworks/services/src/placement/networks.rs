//! Networks as a placement constraint: an instance runs only on an agent that has its network.

use proffer_proto::networks::has_network;
use proffer_proto::v1::Attribute;

use crate::spec::{ServiceSpec, network};

/// Returns the name of the service's network if the agent's attributes show that it lacks that network. An agent that
/// lists no networks is assumed to have all.
pub(crate) fn missing_network<'a>(spec: &'a ServiceSpec, attributes: &[Attribute]) -> Option<&'a str> {
    let wanted = network::name(spec.network.as_deref(), &spec.port_mappings)?;
    (!has_network(attributes, wanted)?).then_some(wanted)
}

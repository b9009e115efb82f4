//! Networks as a placement constraint: an instance runs only on an agent that has its network.

use proffer_proto::networks::has_network;
use proffer_proto::v1::Attribute;

use crate::spec::{ServiceSpec, network};

/// Returns the service's network if the agent lacks it. An agent that lists no networks may have any.
pub(crate) fn missing_network<'a>(spec: &'a ServiceSpec, attributes: &[Attribute]) -> Option<&'a str> {
    let wanted = network::name(spec.network.as_deref(), &spec.port_mappings)?;
    (!has_network(attributes, wanted)?).then_some(wanted)
}

//! An agent's settings as placement constraints: an instance runs only on an agent that has its network, grants it to
//! its role, enforces its private ports, and allows its capabilities and rlimits.

use proffer_proto::internal::private_ports;
use proffer_proto::networks::has_network;
use proffer_proto::v1::Attribute;
use proffer_sdk::unschedulable::Obstacle;

use crate::spec::{ServiceSpec, network};

/// Returns the reason why an agent with these attributes cannot run the service. An agent that lists no networks is
/// assumed to have all. Grants are checked only if the role is known.
pub(crate) fn settings_obstacle(spec: &ServiceSpec, role: Option<&str>, attributes: &[Attribute]) -> Option<Obstacle> {
    let role = spec.role.as_deref().or(role);
    if let Some(obstacle) = spec.containers().find_map(|options| options.obstacle(role, attributes)) {
        return Some(obstacle);
    }
    if spec.ports.iter().any(|port| port.allow.is_some()) && private_ports::host(attributes).is_none() {
        let (singular, plural) = (
            "cannot enforce private ports".to_owned(),
            "cannot enforce private ports".to_owned(),
        );
        return Some(Obstacle::Rule { singular, plural });
    }
    let wanted = network::name(spec.network.as_deref(), &spec.port_mappings)?;
    if has_network(attributes, wanted) == Some(false) {
        return Some(Obstacle::MissingNetwork(wanted.to_owned()));
    }
    let role = role?;
    (!private_ports::is_granted(private_ports::grants(attributes), wanted, role)).then(|| Obstacle::Rule {
        singular: format!("does not grant the network `{wanted}` to the role {role}"),
        plural: format!("do not grant the network `{wanted}` to the role {role}"),
    })
}

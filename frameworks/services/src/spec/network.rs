//! Container networks and port mappings.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::v1::NetworkInfo;
use proffer_proto::v1::network_info;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::FieldReader;
use super::ports::{PortSpec, check_port_exists};
use super::problems::Problems;
use super::values::{check_count, check_text};
use crate::agent_metadata::PortAssignment;

/// The name of the host network.
const HOST_NETWORK: &str = "host";
/// The bridge network that agents provide by default.
pub const DEFAULT_NETWORK: &str = "default";
/// The maximum number of port mappings of one service.
pub const PORT_MAPPINGS_MAX: usize = 64;

/// A mapping from a host port to a container port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PortMapping {
    /// The name of the host port, one of the service's `ports`.
    pub port: String,
    /// The port inside the container's network.
    pub container_port: u16,
    pub protocol: Protocol,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
}

impl Protocol {
    fn text(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        }
    }
}

impl PortMapping {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let mapping = PortMapping {
            port: fields.required("port", "the name of a port"),
            container_port: fields.required("container_port", "a port from 1 to 65535"),
            protocol: fields.optional("protocol", "tcp or udp").unwrap_or_default(),
        };
        fields.finish(mapping)
    }
}

pub(super) fn validate(network: Option<&str>, mappings: &[PortMapping], ports: &[PortSpec]) -> Problems {
    let mut problems = Problems::default();
    if let Some(network) = network {
        problems.push(check_text("network", network, 1, 128));
    }
    if network == Some(HOST_NETWORK) && !mappings.is_empty() {
        let accepted = "no port mappings, or another network";
        problems.push(Rejection::new(
            "port_mappings",
            "cannot be used with the host network",
            accepted,
        ));
    }
    problems.push(check_count("port_mappings", mappings.len(), PORT_MAPPINGS_MAX));
    let mut seen = BTreeSet::new();
    for (index, mapping) in mappings.iter().enumerate() {
        let field = |name: &str| format!("port_mappings[{index}].{name}");
        problems.push(check_port_exists(&field("port"), &mapping.port, ports));
        if mapping.container_port == 0 {
            problems.push(Rejection::new(
                field("container_port"),
                "is 0",
                "a port from 1 to 65535",
            ));
        }
        if !seen.insert((&mapping.port, mapping.protocol)) {
            let problem = format!("maps `{}` a second time", mapping.port);
            problems.push(Rejection::new(
                field("port"),
                problem,
                "one mapping for each port and protocol",
            ));
        }
    }
    problems.push(check_private_ports(name(network, mappings), mappings, ports));
    problems
}

/// Checks that the kernel can tell the packets of each private port from others.
fn check_private_ports(network: Option<&str>, mappings: &[PortMapping], ports: &[PortSpec]) -> Result<(), Rejection> {
    for (index, port) in ports.iter().enumerate().filter(|(_, port)| port.allow.is_some()) {
        let field = format!("ports[{index}].allow");
        if let Some(network) = network.filter(|network| *network != DEFAULT_NETWORK) {
            let problem = format!("cannot be enforced in the network `{network}`");
            return Err(Rejection::new(field, problem, "the host's or the default network"));
        }
        let (own, others): (Vec<&PortMapping>, Vec<_>) = mappings.iter().partition(|mapping| mapping.port == port.name);
        let mut others = others.into_iter();
        if let Some(other) = others.find(|other| own.iter().any(|own| own.container_port == other.container_port)) {
            let problem = format!("is set, but `{}` is mapped to the same container port", other.port);
            return Err(Rejection::new(field, problem, "a container port of its own"));
        }
    }
    Ok(())
}

/// The network that an instance joins; `None` for the host's.
pub(crate) fn name<'a>(network: Option<&'a str>, mappings: &[PortMapping]) -> Option<&'a str> {
    let implied = (!mappings.is_empty()).then_some(DEFAULT_NETWORK);
    network.or(implied).filter(|name| *name != HOST_NETWORK)
}

/// Returns the `NetworkInfo`s of an instance, which are empty for the host network. In the default network, a port
/// without a mapping has the same number in the container as on the host.
pub(crate) fn infos(network: Option<&str>, mappings: &[PortMapping], ports: &[PortAssignment]) -> Vec<NetworkInfo> {
    let Some(name) = name(network, mappings) else {
        return Vec::new();
    };
    let mapped = ports.iter().flat_map(|port| {
        let targets = mappings.iter().filter(|mapping| mapping.port == port.name);
        let mut targets: Vec<_> = targets
            .map(|mapping| (mapping.container_port, mapping.protocol))
            .collect();
        if targets.is_empty() && name == DEFAULT_NETWORK {
            targets = [Protocol::Tcp, Protocol::Udp]
                .map(|protocol| (port.port, protocol))
                .into();
        }
        targets
            .into_iter()
            .map(|(container_port, protocol)| network_info::PortMapping {
                host_port: port.port.into(),
                container_port: container_port.into(),
                protocol: Some(protocol.text().to_owned()),
            })
    });
    vec![NetworkInfo {
        name: Some(name.to_owned()),
        port_mappings: mapped.collect(),
        ..NetworkInfo::default()
    }]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping(port: &str, container_port: u16) -> PortMapping {
        PortMapping {
            port: port.into(),
            container_port,
            protocol: Protocol::Tcp,
        }
    }

    #[test]
    fn ports_use_their_mapping_or_their_own_number() {
        let assigned = [("http", 31_000), ("admin", 31_001)].map(|(name, port)| PortAssignment {
            name: name.into(),
            port,
        });
        assert!(infos(None, &[], &assigned).is_empty());
        assert!(infos(Some("host"), &[], &assigned).is_empty());
        let info = infos(None, &[mapping("http", 80)], &assigned).remove(0);
        let led = info
            .port_mappings
            .iter()
            .map(|led| (led.host_port, led.container_port, led.protocol()));
        let wanted = [(31_000, 80, "tcp"), (31_001, 31_001, "tcp"), (31_001, 31_001, "udp")];
        assert_eq!((info.name(), led.collect::<Vec<_>>()), ("default", wanted.to_vec()));
        assert!(infos(Some("calico"), &[], &assigned)[0].port_mappings.is_empty());
    }

    #[test]
    fn invalid_mappings_are_named() {
        let ports = [PortSpec::any("http")];
        let fields = |network, mappings: &[PortMapping]| -> Vec<String> {
            let problems = validate(network, mappings, &ports).0;
            problems.into_iter().map(|problem| problem.field).collect()
        };
        assert!(fields(Some("default"), &[mapping("http", 80)]).is_empty());
        assert_eq!(fields(Some("host"), &[mapping("http", 80)]), ["port_mappings"]);
        let bad = [mapping("admin", 0), mapping("http", 80), mapping("http", 81)];
        let wanted = ["[0].port", "[0].container_port", "[2].port"].map(|field| format!("port_mappings{field}"));
        assert_eq!(fields(None, &bad), wanted);
    }
}

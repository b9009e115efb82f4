//! The `NetworkInfo`s that report a container's networks and addresses.

use std::net::IpAddr;

use proffer_network::{Joined, Network};
use proffer_proto::v1;
use proffer_proto::v1::network_info::{IpAddress, PortMapping, Protocol};

pub(crate) fn infos(network: &Network) -> Vec<v1::NetworkInfo> {
    network.joined.iter().map(info).collect()
}

fn info(joined: &Joined) -> v1::NetworkInfo {
    let address = |address: &IpAddr| {
        let protocol = match address {
            IpAddr::V4(_) => Protocol::IPv4,
            IpAddr::V6(_) => Protocol::IPv6,
        };
        IpAddress {
            protocol: Some(protocol.into()),
            ip_address: Some(address.to_string()),
        }
    };
    let port = |port: &proffer_network::PortMapping| PortMapping {
        host_port: port.host.into(),
        container_port: port.container.into(),
        protocol: Some(port.protocol.to_string()),
    };
    v1::NetworkInfo {
        name: Some(joined.name.clone()),
        ip_addresses: joined.addresses.iter().map(address).collect(),
        port_mappings: joined.ports.iter().map(port).collect(),
        ..v1::NetworkInfo::default()
    }
}

/// Copies the labels from the container's network request.
pub(crate) fn with_labels(
    mut infos: Vec<v1::NetworkInfo>,
    requested: Option<&v1::ContainerInfo>,
) -> Vec<v1::NetworkInfo> {
    for info in &mut infos {
        let mut requested = requested.into_iter().flat_map(|container| &container.network_infos);
        let requested = requested.find(|requested| requested.name == info.name);
        info.labels = requested.and_then(|requested| requested.labels.clone());
    }
    infos
}

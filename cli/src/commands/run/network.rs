//! The container network of a `proffer run` task: `--network`, `--publish` and `--port`.

use proffer_proto::internal::address;
use proffer_proto::networks::{self, IF_EXPOSED_LABEL};
use proffer_proto::v1::{Attribute, Label, Labels, NetworkInfo, network_info};

const DEFAULT: &str = "default";
const HOST: &str = "host";

/// A container port that is published on the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PublishedPort {
    /// The host port; `None` takes any offered port.
    pub(super) host: Option<u16>,
    pub(super) container: u16,
    is_udp: bool,
}

impl PublishedPort {
    fn protocol(self) -> &'static str {
        if self.is_udp { "udp" } else { "tcp" }
    }

    pub(super) fn describe(self, host: &str, port: u16) -> String {
        format!(
            "port {}/{} is at {}",
            self.container,
            self.protocol(),
            address::join(host, port)
        )
    }
}

/// Parses `[HOST:]CONTAINER[/udp]`.
pub(super) fn published(text: &str) -> Result<PublishedPort, String> {
    let invalid = || "expected [HOST_PORT:]PORT[/udp], such as 80, 31000:80 or 53/udp".to_owned();
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let port = |text: &str| text.parse().ok().filter(|port: &u16| *port > 0).ok_or_else(invalid);
    let (host, container) = match ports.split_once(':') {
        Some((host, container)) => (Some(port(host)?), port(container)?),
        None => (None, port(ports)?),
    };
    match protocol {
        "tcp" | "udp" => Ok(PublishedPort {
            host,
            container,
            is_udp: protocol == "udp",
        }),
        _ => Err(invalid()),
    }
}

/// A port of the host that the command listens on directly. `None` takes any offered port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HostPort(pub(super) Option<u16>);

pub(super) fn host_port(text: &str) -> Result<HostPort, &'static str> {
    match (text, text.parse()) {
        ("any", _) => Ok(HostPort(None)),
        (_, Ok(port @ 1..)) => Ok(HostPort(Some(port))),
        _ => Err("expected a port such as 31000, or `any`"),
    }
}

/// The network that the command joins, and its published ports.
#[derive(Clone, Debug)]
pub(super) struct Network {
    /// From `--network`.
    pub(super) name: Option<String>,
    pub(super) published: Vec<PublishedPort>,
    /// If true, the task joins the agent's default network, provided that the agent has one and the image exposes a
    /// port. The image's server can then listen on that port.
    pub(super) prefers_default: bool,
}

impl Network {
    /// The network that the agent must have.
    pub(super) fn required(&self) -> Option<&str> {
        let implied = (!self.published.is_empty()).then_some(DEFAULT);
        self.name.as_deref().or(implied).filter(|name| *name != HOST)
    }

    /// Returns the network requests for an agent with these attributes and host ports; empty for the host network.
    pub(super) fn to_infos(&self, attributes: &[Attribute], ports: &[u16]) -> Vec<NetworkInfo> {
        let is_explicit = self.name.is_some() || !self.published.is_empty();
        if is_explicit || !self.prefers_default || !has_network(attributes, DEFAULT) {
            return to_infos(self.name.as_deref(), &self.published, ports);
        }
        let label = Label {
            key: IF_EXPOSED_LABEL.to_owned(),
            value: None,
        };
        vec![NetworkInfo {
            name: Some(DEFAULT.to_owned()),
            labels: Some(Labels { labels: vec![label] }),
            ..NetworkInfo::default()
        }]
    }
}

/// Returns true if an agent with these attributes has the network.
pub(super) fn has_network(attributes: &[Attribute], network: &str) -> bool {
    networks::has_network(attributes, network) == Some(true)
}

fn to_infos(network: Option<&str>, published: &[PublishedPort], ports: &[u16]) -> Vec<NetworkInfo> {
    let is_host = network.is_none_or(|network| network == HOST);
    if is_host && published.is_empty() {
        return Vec::new();
    }
    let mapped = published
        .iter()
        .zip(ports)
        .map(|(mapping, port)| network_info::PortMapping {
            host_port: (*port).into(),
            container_port: mapping.container.into(),
            protocol: Some(mapping.protocol().to_owned()),
        });
    vec![NetworkInfo {
        name: Some(network.unwrap_or(DEFAULT).to_owned()),
        port_mappings: mapped.collect(),
        ..NetworkInfo::default()
    }]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_written_as_usual() {
        let read = |text| published(text).map(|mapping| (mapping.host, mapping.container, mapping.protocol()));
        assert_eq!(read("80"), Ok((None, 80, "tcp")));
        assert_eq!(read("31000:80"), Ok((Some(31_000), 80, "tcp")));
        assert_eq!(read("53/udp"), Ok((None, 53, "udp")));
        for bad in ["", "0", "a:b", "1:2:3", "80/sctp", "70000"] {
            assert!(published(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_published_port_needs_a_network() {
        assert!(to_infos(None, &[], &[]).is_empty() && to_infos(Some("host"), &[], &[]).is_empty());
        let info = to_infos(None, &[published("80").expect("a port")], &[31_000]).remove(0);
        assert_eq!((info.name(), info.port_mappings[0].host_port), ("default", 31_000));
    }
}

//! The translation of an agent's containers and of the cluster's private ports into the entries of the BPF map.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use proffer_network::{HOST_ADDRESS, Network};
use proffer_proto::internal::link::{PortTable, PrivatePort};
use proffer_proto::internal::private_ports::{Cidr, PortPolicy};
use proffer_proto::roles;

use super::entries::{Entries, Key, Kind};
use super::stored::Stored;
use crate::spec::ContainerId;

/// A version that no peer has.
const NEVER: u64 = u64::MAX;
const ALL_IPV4: Cidr = Cidr {
    address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    bits: 0,
};
/// Agents do not publish these addresses, so `networks` must not admit them.
const LINK_LOCAL: Cidr = Cidr {
    address: IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)),
    bits: 10,
};
/// The addresses at which every host reaches itself.
const LOCAL: [Cidr; 3] = [
    Cidr {
        address: IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)),
        bits: 8,
    },
    Cidr {
        address: IpAddr::V6(Ipv6Addr::LOCALHOST),
        bits: 128,
    },
    Cidr {
        address: IpAddr::V4(HOST_ADDRESS),
        bits: 32,
    },
];

/// A container or a pod, as a client and as a server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tenancy {
    pub(crate) role: String,
    /// `None` for the host's network.
    pub(crate) network: Option<Network>,
    pub(crate) policies: Vec<PortPolicy>,
    /// The host ports that it holds now. A pod may outlive the task that held one.
    pub(crate) ports: Vec<RangeInclusive<u16>>,
}

impl Tenancy {
    pub(super) fn holds(&self, port: u16) -> bool {
        self.ports.iter().any(|range| range.contains(&port))
    }

    /// Returns the addresses and ports in the container's own network to which a host port is mapped.
    fn targets(&self, port: u16) -> BTreeSet<(IpAddr, u16)> {
        let mut targets = BTreeSet::new();
        for joined in self.network.iter().flat_map(|network| &network.joined) {
            for mapping in joined.ports.iter().filter(|mapping| mapping.host == port) {
                targets.extend(joined.addresses.iter().map(|address| (*address, mapping.container)));
            }
        }
        targets
    }

    /// Checks that the private ports can be enforced.
    pub(super) fn check(&self) -> Result<(), String> {
        let joined = || self.network.iter().flat_map(|network| &network.joined);
        for PortPolicy { port, .. } in &self.policies {
            if !self.holds(*port) {
                return Err(format!("the private port {port} is not among the task's ports"));
            }
            if let Some(other) = joined().find(|joined| joined.name != proffer_network::DEFAULT) {
                return Err(format!(
                    "a task with private ports must be in the host's or the default network, not in `{}`",
                    other.name
                ));
            }
            let targets = self.targets(*port);
            let mut others = joined()
                .flat_map(|joined| &joined.ports)
                .filter(|other| other.host != *port);
            if let Some(other) = others.find(|other| targets.iter().any(|(_, target)| *target == other.container)) {
                return Err(format!(
                    "the private port {port} and port {} are mapped to the same container port",
                    other.host
                ));
            }
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    pub(super) stored: Stored,
    /// With the id of each one's cgroup.
    pub(super) containers: BTreeMap<ContainerId, (u64, Tenancy)>,
    pub(super) task_address: Option<Ipv4Addr>,
    pub(super) container_subnet: Option<Cidr>,
    /// Its key is secret, so nobody can choose a role whose hash collides.
    pub(super) hasher: RandomState,
}

impl Policy {
    pub(super) fn hash(&self, value: impl Hash) -> u64 {
        self.hasher.hash_one(value)
    }

    /// Brings the agent's own table up to date with its containers and the host's addresses.
    pub(super) fn update_table(&mut self, addresses: Vec<String>) {
        let (mut names, mut ports) = (addresses.clone(), Vec::new());
        for (id, (_, tenancy)) in &self.containers {
            for policy in tenancy.policies.iter().filter(|policy| tenancy.holds(policy.port)) {
                names.push(format!("{id}:{}", policy.port));
                ports.extend(self.published(tenancy, policy));
            }
        }
        let stored = &mut self.stored;
        let version = stored.table.version + 1;
        let since = |name: String| {
            let first = stored.since.get(&name).copied();
            (name, first.unwrap_or(version))
        };
        let since: BTreeMap<String, u64> = names.into_iter().map(since).collect();
        if ports.is_empty() {
            stored.peers.clear();
        }
        if since != stored.since || ports != stored.table.ports {
            stored.since = since;
            stored.table = PortTable {
                version,
                addresses,
                ports,
            };
        }
    }

    /// Returns the endpoints of a private port.
    fn published(&self, tenancy: &Tenancy, policy: &PortPolicy) -> Vec<PrivatePort> {
        let endpoint = |port: u16, addresses: &[IpAddr], is_local: bool| PrivatePort {
            port: port.into(),
            roles: policy.roles.iter().chain([&tenancy.role]).cloned().collect(),
            addresses: addresses.iter().map(IpAddr::to_string).collect(),
            is_local: Some(is_local),
        };
        let mut endpoints = match self.task_address {
            None => vec![endpoint(policy.port, &[], false)],
            Some(address) => {
                let local: &[IpAddr] = match tenancy.network {
                    Some(_) => &[HOST_ADDRESS.into()],
                    None => &[Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
                };
                let own = endpoint(policy.port, &[address.into()], address.is_loopback());
                vec![own, endpoint(policy.port, local, true)]
            }
        };
        let targets = tenancy.targets(policy.port).into_iter();
        endpoints.extend(targets.map(|(address, port)| endpoint(port, &[address], true)));
        endpoints
    }

    /// Returns true unless the port is private on this host and does not allow the role.
    pub(super) fn allows_locally(&self, role: &str, port: u16) -> bool {
        let tables = self.tables().filter(|(_, is_here)| *is_here);
        let ports = tables.flat_map(|(table, _)| &table.ports);
        let mut ports = ports.filter(|private| private.port == u32::from(port));
        ports.all(|private| covers(&private.roles, role))
    }

    /// Returns all tables, each with whether it belongs to this host.
    fn tables(&self) -> impl Iterator<Item = (&PortTable, bool)> {
        let others = self.stored.tables.values();
        let others = others.map(|other| (&other.table, other.host == self.stored.host));
        others.chain([(&self.stored.table, true)])
    }

    pub(super) fn entries(&self) -> Entries {
        let mut entries = Entries::new();
        self.add_endpoints(&mut entries);
        for (id, (cgroup, tenancy)) in &self.containers {
            for policy in &tenancy.policies {
                self.add_server(&mut entries, (id, *cgroup), tenancy, policy);
            }
        }
        if !self.stored.table.ports.is_empty() {
            self.add_peers(&mut entries);
        }
        entries
    }

    /// Adds the entries that check senders. A role must be allowed by all ports that claim an endpoint.
    fn add_endpoints(&self, entries: &mut Entries) {
        let own: BTreeSet<Cidr> = parse(&self.stored.table.addresses).collect();
        let mut endpoints: BTreeMap<Key, BTreeSet<&[String]>> = BTreeMap::new();
        for (table, is_here) in self.tables() {
            for port in table.ports.iter().filter(|port| is_here || !port.is_local()) {
                // Other hosts may have the same address on a bridge. Packets to it stay here.
                for address in addresses(table, port, is_here).filter(|address| is_here || !own.contains(address)) {
                    let key = Key::new(Kind::Endpoint, port.port as u16, 0).at(address);
                    endpoints.entry(key).or_default().insert(port.roles.as_slice());
                }
            }
        }
        let roles: BTreeSet<&str> = self.containers.values().map(|(_, tenancy)| &*tenancy.role).collect();
        let mut seen = BTreeSet::new();
        for (key, lists) in endpoints {
            let hash = self.hash(&lists);
            entries.insert(key, hash);
            if seen.insert(hash) {
                let allowed = roles.iter().filter(|role| lists.iter().all(|list| covers(list, role)));
                entries.extend(allowed.map(|role| (Key::allowed(hash, self.hash(role)), 1)));
            }
        }
    }

    /// Adds the entries that close a private port, and those that open it at its published addresses.
    fn add_server(
        &self,
        entries: &mut Entries,
        (id, cgroup): (&ContainerId, u64),
        tenancy: &Tenancy,
        policy: &PortPolicy,
    ) {
        let since = |name: String| self.stored.since.get(&name).copied();
        let port_since = since(format!("{id}:{}", policy.port)).unwrap_or(NEVER);
        let mut targets: Vec<(Cidr, u16)> = Vec::new();
        if tenancy.network.is_some() {
            targets.extend((tenancy.targets(policy.port).into_iter()).map(|(address, port)| (address.into(), port)));
        } else {
            for endpoint in self.published(tenancy, policy) {
                targets.extend(addresses(&self.stored.table, &endpoint, true).map(|address| (address, policy.port)));
            }
        }
        for (address, port) in targets {
            let server = Key::new(Kind::Server, port, cgroup);
            entries.insert(Key::new(Kind::Port, port, 0), 1);
            entries.insert(server, NEVER);
            let address_since = since(address.address.to_string()).unwrap_or(0);
            entries.insert(server.at(address), port_since.max(address_since));
            // Until all peers are listed, a task on one of them would pass for an outside client.
            if self.stored.listed >= port_since {
                let network = Key::new(Kind::Network, port, cgroup);
                // Keeps `::/0` from covering mapped addresses.
                entries.insert(network.at(ALL_IPV4), 0);
                entries.extend(policy.networks.iter().map(|block| (network.at(*block), 1)));
            }
        }
    }

    fn add_peers(&self, entries: &mut Entries) {
        let key = |address| Key::new(Kind::Peer, 0, 0).at(address);
        entries.insert(key(LINK_LOCAL), 0);
        for peer in self.stored.peers.values() {
            for address in parse(&peer.addresses) {
                let lowest = entries.entry(key(address)).or_insert(peer.confirmed);
                *lowest = peer.confirmed.min(*lowest);
            }
        }
        let confirmed = match self.stored.is_alone {
            true => NEVER - 1,
            false => (self.stored.peers.get(&self.stored.host)).map_or(0, |own| own.confirmed),
        };
        let own = parse(&self.stored.table.addresses)
            .chain(LOCAL)
            .chain(self.container_subnet);
        entries.extend(own.map(|address| (key(address), confirmed)));
    }
}

/// Returns the addresses of an endpoint.
fn addresses<'a>(table: &'a PortTable, port: &'a PrivatePort, is_here: bool) -> impl Iterator<Item = Cidr> + 'a {
    let is_wildcard = port.addresses.is_empty();
    let listed = if is_wildcard { &table.addresses } else { &port.addresses };
    parse(listed).chain(LOCAL.into_iter().filter(move |_| is_wildcard && is_here))
}

fn parse(addresses: &[String]) -> impl Iterator<Item = Cidr> + '_ {
    addresses.iter().filter_map(|address| address.parse().ok())
}

fn covers(allowed: &[String], role: &str) -> bool {
    allowed.iter().any(|allowed| roles::is_within(role, allowed))
}

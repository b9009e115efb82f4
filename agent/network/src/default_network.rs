//! The built-in default network. Each container has its own address, can reach whatever the host can reach, and is
//! reachable only through its host ports.
//!
//! A container is connected by a routed veth pair, without a bridge: see [`crate::links`]. The nftables table of
//! [`crate::nat_table`] does NAT and filtering. The host's network is not changed until the first container is
//! connected. A periodic reconciliation compares the host with the desired state, and repairs it.

mod inspection;
mod repair;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::OnceLock;

use parking_lot::Mutex;

use self::inspection::Inspection;
use crate::dns::Resolver;
use crate::error::{Error, system};
use crate::links::Link;
use crate::namespace::Namespace;
use crate::nat_table::{self, Forwards, Table};
use crate::netlink::Socket;
use crate::ports::{HostPort, PortMapping};
use crate::settings::Settings;
use crate::subnet::AddressPool;
use crate::{conntrack, faults, links};

/// The name of the default network.
pub const DEFAULT: &str = "default";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// The number of attempts to find an address that no other agent on this host uses.
pub(crate) const ATTEMPTS_MAX: u32 = 1000;

#[derive(Debug)]
pub(crate) struct DefaultNetwork {
    config: Settings,
    resolver: Resolver,
    /// A marker file that exists while IP forwarding is on only because this agent enabled it. The nftables table
    /// records the same fact, but is lost when somebody flushes the rules.
    forwarding_marker: PathBuf,
    state: Mutex<State>,
    /// The result of the last check that the host supports this network. Lock this mutex before `state`.
    inspection: Mutex<Inspection>,
    sockets: OnceLock<Sockets>,
}

#[derive(Debug)]
struct State {
    addresses: AddressPool,
    /// The desired port forwards.
    forwards: Forwards,
    /// The nftables table, once it is set up.
    table: Option<Table>,
    /// The links of running containers.
    links: HashMap<Ipv4Addr, Link>,
    /// The veth links of terminated containers. `[0]` has the links of containers that terminated since the last
    /// reconciliation. `[1]` has older links, which the next reconciliation deletes. The kernel normally removes a link
    /// with its namespace, but an unclosed connection keeps a namespace alive for minutes.
    stale_links: [Vec<Link>; 2],
    /// For each container id, the number of consecutive reconciliations that found the container's link missing.
    missing_link_counts: HashMap<String, u32>,
    /// The addresses of containers in CNI networks, by container id. If the agent restricts IP forwarding to its own
    /// containers, packets of these addresses are still forwarded.
    exempt: HashMap<String, Vec<Ipv4Addr>>,
    /// True once the agent has warned that its rules drop forwarded packets that do not belong to containers.
    has_reported_drops: bool,
}

/// The state of the conntrack entries of a terminated container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConntrackState {
    Tracked,
    /// The entries and the port forwards are removed.
    Flushed,
}

/// The netlink sockets for routing, nftables and conntrack.
#[derive(Debug)]
struct Sockets {
    links: Socket,
    nftables: Socket,
    conntrack: Socket,
}

impl DefaultNetwork {
    pub(crate) fn new(config: Settings, resolver: Resolver) -> Self {
        let start = config.table.bytes().fold(0u32, |sum, byte| {
            sum.wrapping_mul(16_777_619).wrapping_add(u32::from(byte))
        });
        DefaultNetwork {
            state: Mutex::new(State {
                addresses: AddressPool::new(config.subnet, start),
                forwards: BTreeMap::new(),
                table: None,
                links: HashMap::new(),
                stale_links: Default::default(),
                missing_link_counts: HashMap::new(),
                exempt: HashMap::new(),
                has_reported_drops: false,
            }),
            forwarding_marker: config.runtime.with_extension("forwarding"),
            config,
            resolver,
            inspection: Mutex::default(),
            sockets: OnceLock::new(),
        }
    }

    fn sockets(&self) -> io::Result<&Sockets> {
        if let Some(sockets) = self.sockets.get() {
            return Ok(sockets);
        }
        let sockets = Sockets {
            links: links::open()?,
            nftables: nat_table::open()?,
            conntrack: nat_table::open()?,
        };
        Ok(self.sockets.get_or_init(|| sockets))
    }

    pub(crate) fn is_set_up(&self) -> bool {
        self.state.lock().table.is_some()
    }

    pub(crate) fn allocate_address(&self) -> Result<Ipv4Addr, Error> {
        let address = self.state.lock().addresses.allocate();
        address.ok_or_else(|| Error::failed(DEFAULT, format!("no address left in {}", self.config.subnet)))
    }

    /// Releases an address that has no conntrack entries.
    pub(crate) fn release(&self, address: Ipv4Addr) {
        self.state.lock().addresses.release(address);
    }

    /// Connects a container and forwards its host ports. Returns false if another agent on this host uses the address.
    pub(crate) fn connect(
        &self,
        namespace: &Namespace,
        interface: &str,
        address: Ipv4Addr,
        ports: &[PortMapping],
    ) -> Result<bool, Error> {
        let sockets = self.sockets().map_err(system("open netlink sockets"))?;
        self.prepare(sockets).map_err(system("set up the nftables table"))?;
        let connected = links::connect(
            &sockets.links,
            &namespace.links,
            namespace.as_fd(),
            interface,
            address,
            self.mtu(),
        );
        let Some(link) = connected.map_err(system(format!("connect {address}")))? else {
            return Ok(false);
        };
        self.state.lock().links.insert(address, link);
        faults::LINKED.pass();
        if let Some(neighbour) = self.config.task_address.filter(Ipv4Addr::is_loopback) {
            links::route_loopback_to_host(&namespace.links, interface, neighbour)
                .map_err(system(format!("route {address} to {neighbour}")))?;
        }
        self.forward_ports(address, ports)?;
        Ok(true)
    }

    /// Adopts the existing link of a recovered container.
    pub(crate) fn adopt_link(&self, address: Ipv4Addr) {
        if let Ok(sockets) = self.sockets()
            && let Some(link) = Link::find(&sockets.links, address)
        {
            self.state.lock().links.insert(address, link);
        }
    }

    /// Forwards host ports to a container. This replaces forwards to a container that is still being cleaned up.
    pub(crate) fn forward_ports(&self, address: Ipv4Addr, ports: &[PortMapping]) -> Result<(), Error> {
        let forwarded = self
            .sockets()
            .and_then(|sockets| self.try_forward_ports(sockets, address, ports));
        forwarded.map_err(system(format!("forward host ports to {address}")))
    }

    fn try_forward_ports(&self, sockets: &Sockets, address: Ipv4Addr, ports: &[PortMapping]) -> io::Result<()> {
        if ports.is_empty() {
            return Ok(());
        }
        let added: Forwards = ports
            .iter()
            .map(|port| (port.host_port(), SocketAddrV4::new(address, port.container)))
            .collect();
        let mut state = self.state.lock();
        let before = added
            .keys()
            .filter_map(|port| Some((*port, *state.forwards.get(port)?)));
        let removed: Forwards = before.collect();
        if let Some(table) = state.table.clone()
            && table.change(&sockets.nftables, &removed, &added).is_err()
        {
            self.repair(sockets, &mut state)?;
            table.change(&sockets.nftables, &removed, &added)?;
        }
        state.forwards.extend(added.iter().map(|(port, to)| (*port, *to)));
        drop(state);
        let ports: Vec<HostPort> = added.into_keys().collect();
        let previous_addresses: BTreeSet<Ipv4Addr> = removed.into_values().map(|to| *to.ip()).collect();
        conntrack::flush_udp_ports(&sockets.conntrack, &ports)?;
        self.flush_conntrack(&Vec::from_iter(previous_addresses))
    }

    /// Disconnects a container and releases its address.
    pub(crate) fn disconnect(&self, address: Ipv4Addr, connections: ConntrackState) -> io::Result<()> {
        if connections == ConntrackState::Tracked {
            self.remove_forwards(address)?;
            self.flush_conntrack(&[address])?;
        }
        self.release(address);
        Ok(())
    }

    /// Deletes the conntrack entries of containers whose forwards are removed.
    pub(crate) fn flush_conntrack(&self, addresses: &[Ipv4Addr]) -> io::Result<()> {
        match addresses.is_empty() {
            true => Ok(()),
            false => conntrack::flush_containers(&self.sockets()?.conntrack, addresses),
        }
    }

    /// Removes the port forwards of a container. Its link goes with its namespace, or at the second reconciliation from
    /// now.
    pub(crate) fn remove_forwards(&self, address: Ipv4Addr) -> io::Result<()> {
        let sockets = self.sockets()?;
        let mut state = self.state.lock();
        let container_forwards = state.forwards.iter().filter(|(_, to)| *to.ip() == address);
        let container_forwards: Forwards = container_forwards.map(|(port, to)| (*port, *to)).collect();
        if let Some(table) = &state.table {
            // The table was flushed externally. The next reconciliation reports it.
            crate::ignore_not_found(table.change(&sockets.nftables, &container_forwards, &Forwards::new()))?;
        }
        state.forwards.retain(|port, _| !container_forwards.contains_key(port));
        let link = state.links.remove(&address);
        state.stale_links[0].extend(link);
        Ok(())
    }

    /// Restores the address and ports of a recovered container.
    pub(crate) fn restore(&self, address: Ipv4Addr, ports: &[PortMapping]) {
        let mut state = self.state.lock();
        state.addresses.mark_allocated(address);
        let to = |port: &PortMapping| (port.host_port(), SocketAddrV4::new(address, port.container));
        state.forwards.extend(ports.iter().map(to));
    }

    /// Allows forwarding for further addresses of a container in CNI networks.
    pub(crate) fn exempt(&self, container: &str, addresses: impl Iterator<Item = Ipv4Addr>) -> io::Result<()> {
        let mut state = self.state.lock();
        state.exempt.entry(container.to_owned()).or_default().extend(addresses);
        self.write_exemptions(&state)
    }

    pub(crate) fn revoke_exemption(&self, container: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.exempt.remove(container);
        self.write_exemptions(&state)
    }

    fn write_exemptions(&self, state: &State) -> io::Result<()> {
        let Some(table) = state.table.as_ref().filter(|table| table.containers_only) else {
            return Ok(());
        };
        let addresses: Vec<Ipv4Addr> = state.exempt.values().flatten().copied().collect();
        // A flushed table drops nothing, and its repair restores the exemptions.
        crate::ignore_not_found(table.exempt(&self.sockets()?.nftables, &addresses))
    }

    /// Removes the table once no container is left. Restores the host's forwarding setting, unless other agents need
    /// it.
    pub(crate) fn tear_down(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let Some(table) = state.table.clone() else {
            return Ok(());
        };
        let sockets = self.sockets()?;
        let mut stale_links = std::mem::take(&mut state.stale_links).into_iter().flatten();
        stale_links.try_for_each(|link| link.remove(&sockets.links))?;
        let prefix = links::NAME_PREFIX;
        if table.containers_only {
            let tables = nat_table::tables(&sockets.nftables)?;
            if tables
                .iter()
                .any(|other| other.starts_with(prefix) && *other != table.name)
            {
                return Ok(());
            }
            std::fs::write(FORWARDING, "0")?;
            self.mark_forwarding(false)?;
        }
        table.remove(&sockets.nftables)?;
        state.table = None;
        Ok(())
    }
}

fn is_forwarding() -> io::Result<bool> {
    Ok(std::fs::read_to_string(FORWARDING)?.trim() != "0")
}

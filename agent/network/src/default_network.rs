//! The default network: each container has an address of its own, reaches everybody whom the host reaches, and is reached at its host
//! ports alone.
//!
//! A container is connected by a link of two ends, without a bridge: see [`crate::links`]. The table of [`crate::nat_table`] does the rest.
//! Nothing of the host's network changes before the first container is connected.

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
use crate::subnet::{AddressPool, Subnet};
use crate::{conntrack, faults, links};

/// Its name.
pub const DEFAULT: &str = "default";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// How many addresses of other agents are tried in a row.
const TRIES_MAX: u32 = 1000;

#[derive(Debug)]
pub(crate) struct DefaultNetwork {
    config: DefaultNetworkConfig,
    state: Mutex<State>,
    /// Locked before `state`.
    inspection: Mutex<Inspection>,
    sockets: OnceLock<Sockets>,
}

#[derive(Debug)]
struct State {
    addresses: AddressPool,
    /// Where host ports lead, as it should be.
    forwards: Forwards,
    /// The table, once it is known to be there.
    table: Option<Table>,
    /// Of the containers that run.
    links: HashMap<Ipv4Addr, Link>,
    /// Of those that have ended since the last comparison, and before it. The kernel takes a link away with its network, many at once.
    /// But a connection that was not closed keeps a network for minutes.
    ended: [Vec<Link>; 2],
    /// For each container without a link, how many comparisons in a row have found it so.
    unlinked: HashMap<String, u32>,
    /// The addresses of containers in CNI networks.
    exempt: HashMap<String, Vec<Ipv4Addr>>,
    /// Whether the log says that packets of others are not forwarded.
    has_reported_drops: bool,
}

/// How it stands with the connections of a container that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConntrackState {
    Tracked,
    /// And nothing leads to it.
    Flushed,
}

/// One for each part of the kernel.
#[derive(Debug)]
struct Sockets {
    links: Socket,
    rules: Socket,
    connections: Socket,
}

/// What is set when the agent is started.
#[derive(Clone, Debug)]
pub(crate) struct DefaultNetworkConfig {
    pub(crate) table: String,
    pub(crate) subnet: Subnet,
    pub(crate) resolver: Resolver,
    pub(crate) agent: Option<SocketAddrV4>,
    pub(crate) mtu: Option<u16>,
    pub(crate) forwards_for_others: bool,
    pub(crate) enforces_firewall_check: bool,
    /// A file that exists while the host forwards because this agent enabled it. Unlike the table, it survives a flush.
    pub(crate) forwarding_marker: PathBuf,
}

impl DefaultNetwork {
    pub(crate) fn new(config: DefaultNetworkConfig) -> Self {
        let start = config.table.bytes().fold(0u32, |sum, byte| {
            sum.wrapping_mul(16_777_619).wrapping_add(u32::from(byte))
        });
        DefaultNetwork {
            state: Mutex::new(State {
                addresses: AddressPool::new(config.subnet, start),
                forwards: BTreeMap::new(),
                table: None,
                links: HashMap::new(),
                ended: Default::default(),
                unlinked: HashMap::new(),
                exempt: HashMap::new(),
                has_reported_drops: false,
            }),
            config,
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
            rules: nat_table::open()?,
            connections: nat_table::open()?,
        };
        Ok(self.sockets.get_or_init(|| sockets))
    }

    /// Whether a container was connected since the process was started.
    pub(crate) fn is_set_up(&self) -> bool {
        self.state.lock().table.is_some()
    }

    /// An address for a container.
    pub(crate) fn take(&self) -> Result<Ipv4Addr, Error> {
        let address = self.state.lock().addresses.take();
        address.ok_or_else(|| Error::failed(DEFAULT, format!("no address left in {}", self.config.subnet)))
    }

    /// Gives an address back that has no connections.
    pub(crate) fn release(&self, address: Ipv4Addr) {
        self.state.lock().addresses.release(address);
    }

    /// Connects a container with this address, and leads host ports to it. None where another agent of this host has the address.
    pub(crate) fn connect(
        &self,
        namespace: &Namespace,
        interface: &str,
        address: Ipv4Addr,
        ports: &[PortMapping],
    ) -> Result<Option<()>, Error> {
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
            return Ok(None);
        };
        self.state.lock().links.insert(address, link);
        faults::LINKED.pass();
        self.forward_ports(address, ports)?;
        Ok(Some(()))
    }

    /// A container of this agent runs with this address, so the link of its name is no other agent's.
    pub(crate) fn adopt_link(&self, address: Ipv4Addr) {
        if let Some(link) = self
            .sockets()
            .ok()
            .and_then(|sockets| Link::of(&sockets.links, address))
        {
            self.state.lock().links.insert(address, link);
        }
    }

    /// How often [`connect`](Self::connect) may be tried with other addresses.
    pub(crate) fn tries() -> std::ops::Range<u32> {
        0..TRIES_MAX
    }

    /// Leads host ports to a container. One may still be that of another whose traces are being removed.
    pub(crate) fn forward_ports(&self, address: Ipv4Addr, ports: &[PortMapping]) -> Result<(), Error> {
        let led = self
            .sockets()
            .and_then(|sockets| self.try_forward_ports(sockets, address, ports));
        led.map_err(system(format!("forward host ports to {address}")))
    }

    fn try_forward_ports(&self, sockets: &Sockets, address: Ipv4Addr, ports: &[PortMapping]) -> io::Result<()> {
        if ports.is_empty() {
            return Ok(());
        }
        let with: Forwards = ports
            .iter()
            .map(|port| (port.host_port(), SocketAddrV4::new(address, port.container)))
            .collect();
        let mut state = self.state.lock();
        let before = with.keys().filter_map(|port| Some((*port, *state.forwards.get(port)?)));
        let without: Forwards = before.collect();
        if let Some(table) = state.table.clone()
            && table.change(&sockets.rules, &without, &with).is_err()
        {
            self.repair(sockets, &mut state)?;
            table.change(&sockets.rules, &without, &with)?;
        }
        state.forwards.extend(with.iter().map(|(port, to)| (*port, *to)));
        drop(state);
        let ports: Vec<HostPort> = with.into_keys().collect();
        let former: BTreeSet<Ipv4Addr> = without.into_values().map(|to| *to.ip()).collect();
        conntrack::flush_udp_ports(&sockets.connections, &ports)?;
        self.flush_conntrack(&Vec::from_iter(former))
    }

    /// Takes a container out, so that another may have its address.
    pub(crate) fn disconnect(&self, address: Ipv4Addr, connections: ConntrackState) -> io::Result<()> {
        if connections == ConntrackState::Tracked {
            self.remove_forwards(address)?;
            self.flush_conntrack(&[address])?;
        }
        self.release(address);
        Ok(())
    }

    /// Forgets the connections of containers to which nothing leads any more.
    pub(crate) fn flush_conntrack(&self, addresses: &[Ipv4Addr]) -> io::Result<()> {
        match addresses.is_empty() {
            true => Ok(()),
            false => conntrack::flush_containers(&self.sockets()?.connections, addresses),
        }
    }

    /// Leads nothing to a container any more. Its link goes with its network, or by the second comparison.
    pub(crate) fn remove_forwards(&self, address: Ipv4Addr) -> io::Result<()> {
        let sockets = self.sockets()?;
        let mut state = self.state.lock();
        let own = state.forwards.iter().filter(|(_, to)| *to.ip() == address);
        let own: Forwards = own.map(|(port, to)| (*port, *to)).collect();
        if let Some(table) = &state.table {
            match table.change(&sockets.rules, &own, &Forwards::new()) {
                // Somebody has flushed the table; the next comparison says so.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        state.forwards.retain(|port, _| !own.contains_key(port));
        let link = state.links.remove(&address);
        state.ended[0].extend(link);
        Ok(())
    }

    /// A container of an earlier agent process has this address and these ports.
    pub(crate) fn restore(&self, address: Ipv4Addr, ports: &[PortMapping]) {
        let mut state = self.state.lock();
        state.addresses.keep(address);
        let to = |port: &PortMapping| (port.host_port(), SocketAddrV4::new(address, port.container));
        state.forwards.extend(ports.iter().map(to));
    }

    /// Lets the host forward for a container of CNI networks, which has these addresses beside those that it had.
    pub(crate) fn exempt(&self, container: &str, addresses: impl Iterator<Item = Ipv4Addr>) -> io::Result<()> {
        let mut state = self.state.lock();
        state.exempt.entry(container.to_owned()).or_default().extend(addresses);
        self.write_exemptions(&state)
    }

    /// Undoes [`exempt`](Self::exempt).
    pub(crate) fn revoke_exemption(&self, container: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.exempt.remove(container);
        self.write_exemptions(&state)
    }

    fn write_exemptions(&self, state: &State) -> io::Result<()> {
        let Some(table) = state.table.as_ref().filter(|table| table.is_router) else {
            return Ok(());
        };
        let addresses: Vec<Ipv4Addr> = state.exempt.values().flatten().copied().collect();
        match table.exempt(&self.sockets()?.rules, &addresses) {
            // A table that was flushed drops nothing, and its repair writes them.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Removes the table, when no container is left. The host forwards as little as before then, unless other agents need it.
    pub(crate) fn leave(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let Some(table) = state.table.clone() else {
            return Ok(());
        };
        let sockets = self.sockets()?;
        let mut ended = std::mem::take(&mut state.ended).into_iter().flatten();
        ended.try_for_each(|link| link.remove(&sockets.links))?;
        let prefix = links::NAME_PREFIX;
        if table.is_router {
            let tables = nat_table::tables(&sockets.rules)?;
            if tables
                .iter()
                .any(|other| other.starts_with(prefix) && *other != table.name)
            {
                return Ok(());
            }
            std::fs::write(FORWARDING, "0")?;
            self.mark_forwarding(false)?;
        }
        table.remove(&sockets.rules)?;
        state.table = None;
        Ok(())
    }
}

fn is_forwarding() -> io::Result<bool> {
    Ok(std::fs::read_to_string(FORWARDING)?.trim() != "0")
}

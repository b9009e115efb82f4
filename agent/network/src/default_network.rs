//! The default network: each container has an address of its own, reaches everybody whom the host reaches, and is reached at its host
//! ports alone.
//!
//! A container is connected by a link of two ends, without a bridge: see [`crate::links`]. The table of [`crate::rules`] does the rest.
//! Nothing of the host's network changes before the first container is connected.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use crate::error::{Error, system};
use crate::links::Link;
use crate::namespace::Namespace;
use crate::netlink::Socket;
use crate::ports::{HostPort, PortMapping};
use crate::rules::{self, Forwards, Table};
use crate::subnet::{Addresses, Subnet};
use crate::{connections, faults, links};

/// Its name.
pub const DEFAULT: &str = "default";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// How many addresses of other agents are tried in a row.
const TRIES_MAX: u32 = 1000;

#[derive(Debug)]
pub(crate) struct DefaultNetwork {
    table: Table,
    state: Mutex<State>,
    sockets: OnceLock<Sockets>,
}

#[derive(Debug)]
struct State {
    addresses: Addresses,
    /// Where host ports lead, as it should be.
    forwards: Forwards,
    /// The table, once it is known to be there.
    made: Option<Table>,
    /// Of the containers that run.
    links: HashMap<Ipv4Addr, Link>,
    /// Of those that have ended since the last comparison, and before it. The kernel takes a link away with its network, many at once.
    /// But a connection that was not closed keeps a network for minutes.
    ended: [Vec<Link>; 2],
}

/// How it stands with the connections of a container that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Connections {
    Tracked,
    /// And nothing leads to it.
    Forgotten,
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
pub(crate) struct Plan {
    pub(crate) table: String,
    pub(crate) subnet: Subnet,
    pub(crate) names: Option<SocketAddrV4>,
    pub(crate) agent: Option<SocketAddrV4>,
}

impl DefaultNetwork {
    pub(crate) fn new(plan: Plan) -> Self {
        let start = plan.table.bytes().fold(0u32, |sum, byte| {
            sum.wrapping_mul(16_777_619).wrapping_add(u32::from(byte))
        });
        DefaultNetwork {
            state: Mutex::new(State {
                addresses: Addresses::new(plan.subnet, start),
                forwards: BTreeMap::new(),
                made: None,
                links: HashMap::new(),
                ended: Default::default(),
            }),
            table: Table {
                name: plan.table,
                subnet: plan.subnet,
                names: plan.names,
                agent: plan.agent,
                is_router: false,
            },
            sockets: OnceLock::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sockets(&self) -> io::Result<&Sockets> {
        if let Some(sockets) = self.sockets.get() {
            return Ok(sockets);
        }
        let sockets = Sockets {
            links: links::open()?,
            rules: rules::open()?,
            connections: rules::open()?,
        };
        Ok(self.sockets.get_or_init(|| sockets))
    }

    /// Why no container can be connected on this host, if none can: with the command that changes it. Only looks.
    pub(crate) fn obstacle(&self, has_others: bool) -> Option<String> {
        let found = self.look_for_obstacle(has_others);
        found.unwrap_or_else(|error| Some(format!("the host's network cannot be read: {error}")))
    }

    fn look_for_obstacle(&self, has_others: bool) -> io::Result<Option<String>> {
        let sockets = self.sockets()?;
        if let Err(error) = rules::are_there(&sockets.rules) {
            return Ok(Some(format!(
                "nf_tables is missing in this kernel ({error}); run: modprobe nf_tables"
            )));
        }
        let subnet = self.table.subnet;
        if let Some((route, link)) = links::route_within(&sockets.links, subnet)? {
            return Ok(Some(format!(
                "{subnet} has the route {route} of {link}; start the agent with another --container-subnet"
            )));
        }
        if let Some(dropped) = rules::dropped_by(&sockets.rules)? {
            return Ok(Some(format!(
                "{} drops forwarded packets; run: {}",
                dropped.by, dropped.remedy
            )));
        }
        let leaves_it = has_others && !is_forwarding()?;
        Ok(leaves_it.then(|| {
            "the host forwards no packets, and has CNI networks, whose operator decides about that; run: sysctl -w \
             net.ipv4.ip_forward=1"
                .to_owned()
        }))
    }

    /// Whether a container was connected since the process was started.
    pub(crate) fn is_made(&self) -> bool {
        self.state().made.is_some()
    }

    /// An address for a container.
    pub(crate) fn take(&self) -> Result<Ipv4Addr, Error> {
        let address = self.state().addresses.take();
        address.ok_or_else(|| Error::failed(DEFAULT, format!("no address left in {}", self.table.subnet)))
    }

    /// Gives an address back that has no connections.
    pub(crate) fn give_back(&self, address: Ipv4Addr) {
        self.state().addresses.give_back(address);
    }

    /// Connects a container with this address, and leads host ports to it. None where another agent of this host has the address.
    pub(crate) fn connect(
        &self,
        namespace: &Namespace,
        interface: &str,
        address: Ipv4Addr,
        ports: &[PortMapping],
    ) -> Result<Option<()>, Error> {
        let sockets = self.sockets().map_err(system("reach the kernel"))?;
        self.prepare(sockets)?;
        let connected = links::connect(&sockets.links, &namespace.links, namespace.as_fd(), interface, address);
        let Some(link) = connected.map_err(system(format!("connect {address}")))? else {
            return Ok(None);
        };
        self.state().links.insert(address, link);
        faults::LINKED.pass();
        self.lead(address, ports)?;
        Ok(Some(()))
    }

    /// A container of this agent runs with this address, so the link of its name is no other agent's.
    pub(crate) fn own_link(&self, address: Ipv4Addr) {
        if let Some(link) = self
            .sockets()
            .ok()
            .and_then(|sockets| Link::of(&sockets.links, address))
        {
            self.state().links.insert(address, link);
        }
    }

    /// How often [`connect`](Self::connect) may be tried with other addresses.
    pub(crate) fn tries() -> std::ops::Range<u32> {
        0..TRIES_MAX
    }

    /// Makes the table, and lets the host forward, before the first container.
    fn prepare(&self, sockets: &Sockets) -> Result<(), Error> {
        let mut state = self.state();
        if state.made.is_some() {
            return Ok(());
        }
        let mut table = self.table.clone();
        let is_forwarding = is_forwarding().map_err(system(format!("read {FORWARDING}")))?;
        let was_router = table
            .found_router(&sockets.rules)
            .map_err(system("read the table of ports"))?;
        table.is_router = !is_forwarding || was_router;
        self.agree(sockets, &mut state, table)
            .map_err(system("make the table of ports"))?;
        if !is_forwarding {
            // After the rule that drops everybody else's packets.
            std::fs::write(FORWARDING, "1").map_err(system(format!("write {FORWARDING}")))?;
            tracing::info!("the host forwards packets from now on, those of its containers alone");
        }
        Ok(())
    }

    /// Makes the kernel's table say what ours says; returns whether it did not.
    fn agree(&self, sockets: &Sockets, state: &mut State, table: Table) -> io::Result<bool> {
        let found = table.forwards(&sockets.rules)?;
        let differs = match found {
            Some(found) if table.is_whole(&sockets.rules)? => {
                let only_in = |these: &Forwards, those: &Forwards| -> Forwards {
                    let other = these.iter().filter(|(port, to)| those.get(port) != Some(to));
                    other.map(|(port, to)| (*port, *to)).collect()
                };
                let (without, with) = (only_in(&found, &state.forwards), only_in(&state.forwards, &found));
                table.change(&sockets.rules, &without, &with)?;
                !without.is_empty() || !with.is_empty()
            }
            _ => {
                table.make(&sockets.rules, &state.forwards)?;
                true
            }
        };
        state.made = Some(table);
        Ok(differs)
    }

    /// Leads host ports to a container. One may still be that of another whose traces are being removed.
    pub(crate) fn lead(&self, address: Ipv4Addr, ports: &[PortMapping]) -> Result<(), Error> {
        let led = self
            .sockets()
            .and_then(|sockets| self.try_to_lead(sockets, address, ports));
        led.map_err(system(format!("lead host ports to {address}")))
    }

    fn try_to_lead(&self, sockets: &Sockets, address: Ipv4Addr, ports: &[PortMapping]) -> io::Result<()> {
        if ports.is_empty() {
            return Ok(());
        }
        let with: Forwards = ports
            .iter()
            .map(|port| (port.host_port(), SocketAddrV4::new(address, port.container)))
            .collect();
        let mut state = self.state();
        let before = with.keys().filter_map(|port| Some((*port, *state.forwards.get(port)?)));
        let without: Forwards = before.collect();
        if let Some(table) = &state.made {
            table.change(&sockets.rules, &without, &with)?;
        }
        state.forwards.extend(with.iter().map(|(port, to)| (*port, *to)));
        drop(state);
        let ports: Vec<HostPort> = with.into_keys().collect();
        let former: BTreeSet<Ipv4Addr> = without.into_values().map(|to| *to.ip()).collect();
        connections::forget_ports(&sockets.connections, &ports)?;
        self.forget(&Vec::from_iter(former))
    }

    /// Takes a container out, so that another may have its address.
    pub(crate) fn disconnect(&self, address: Ipv4Addr, connections: Connections) -> io::Result<()> {
        if connections == Connections::Tracked {
            self.unlead(address)?;
            self.forget(&[address])?;
        }
        self.give_back(address);
        Ok(())
    }

    /// Forgets the connections of containers to which nothing leads any more.
    pub(crate) fn forget(&self, addresses: &[Ipv4Addr]) -> io::Result<()> {
        match addresses.is_empty() {
            true => Ok(()),
            false => connections::forget_containers(&self.sockets()?.connections, addresses),
        }
    }

    /// Leads nothing to a container any more. Its link goes with its network, or by the second comparison.
    pub(crate) fn unlead(&self, address: Ipv4Addr) -> io::Result<()> {
        let sockets = self.sockets()?;
        let mut state = self.state();
        let own = state.forwards.iter().filter(|(_, to)| *to.ip() == address);
        let own: Forwards = own.map(|(port, to)| (*port, *to)).collect();
        if let Some(table) = &state.made {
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
        let mut state = self.state();
        state.addresses.keep(address);
        let to = |port: &PortMapping| (port.host_port(), SocketAddrV4::new(address, port.container));
        state.forwards.extend(ports.iter().map(to));
    }

    /// Takes over what an earlier process left.
    pub(crate) fn recover(&self) -> io::Result<()> {
        let has_containers = !self.state().forwards.is_empty();
        let sockets = self.sockets()?;
        let is_there = || Ok::<_, io::Error>(self.table.forwards(&sockets.rules)?.is_some());
        match has_containers || is_there().unwrap_or(false) {
            true => self.prepare(sockets).map_err(io::Error::other),
            false => Ok(()),
        }
    }

    /// Compares the host with what should be there, and mends it. `containers` are the addresses of those that run.
    pub(crate) fn compare(&self, containers: &HashMap<Ipv4Addr, String>) -> io::Result<()> {
        let Some(table) = self.state().made.clone() else {
            return Ok(());
        };
        let (sockets, name) = (self.sockets()?, table.name.clone());
        if self.agree(sockets, &mut self.state(), table)? {
            tracing::warn!(
                table = name,
                "somebody changed the table of host ports; it is as it was again"
            );
        }
        if !is_forwarding()? {
            std::fs::write(FORWARDING, "1")?;
            tracing::warn!("somebody set net.ipv4.ip_forward to 0, which cuts containers off; it is 1 again");
        }
        let overdue = {
            let [lately, before] = &mut self.state().ended;
            std::mem::replace(before, std::mem::take(lately))
        };
        overdue.into_iter().try_for_each(|link| link.remove(&sockets.links))?;
        let there = links::addresses(&sockets.links)?;
        for (address, container) in containers.iter().filter(|(address, _)| !there.contains(address)) {
            tracing::warn!(container_id = container, %address, "somebody removed the link of a container, which has no network now");
        }
        Ok(())
    }

    /// Removes the table, when no container is left. The host forwards as little as before then, unless other agents need it.
    pub(crate) fn leave(&self) -> io::Result<()> {
        let mut state = self.state();
        let Some(table) = state.made.clone() else { return Ok(()) };
        let sockets = self.sockets()?;
        let mut ended = std::mem::take(&mut state.ended).into_iter().flatten();
        ended.try_for_each(|link| link.remove(&sockets.links))?;
        let prefix = links::NAME_PREFIX;
        if table.is_router {
            let tables = rules::tables(&sockets.rules)?;
            if tables
                .iter()
                .any(|other| other.starts_with(prefix) && *other != table.name)
            {
                return Ok(());
            }
            std::fs::write(FORWARDING, "0")?;
        }
        table.remove(&sockets.rules)?;
        state.made = None;
        Ok(())
    }
}

fn is_forwarding() -> io::Result<bool> {
    Ok(std::fs::read_to_string(Path::new(FORWARDING))?.trim() != "0")
}

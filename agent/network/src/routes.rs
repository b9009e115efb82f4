//! The host's IPv4 routes, and the interfaces that they use: rtnetlink(7).

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use rustix::io::Errno;

use crate::links::{self, Interface, NAME_PREFIX};
use crate::netlink::{Attributes, Message, Socket, attribute, native_number};
use crate::subnet::Subnet;

const GET_ROUTE: u16 = 26;
/// `struct rtmsg` for IPv4.
const HEADER: [u8; 12] = [2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// `RTA_*`
const DESTINATION: u16 = 1;
const INTERFACE: u16 = 4;
const METRICS: u16 = 8;
const MULTIPATH: u16 = 9;
/// `RTAX_MTU`
const METRIC_MTU: u16 = 2;
/// `RTN_*`
const UNICAST: u8 = 1;
const LOCAL: u8 = 2;

/// A snapshot of all routing tables.
#[derive(Debug)]
pub(crate) struct Routes {
    routes: Vec<Route>,
    /// The interfaces that lead to other hosts: every interface of a default route, and every other interface that has
    /// a route to a subnet and is not a bridge.
    pub(crate) uplinks: Vec<Interface>,
}

#[derive(Debug)]
struct Route {
    kind: u8,
    destination: Subnet,
    /// The indexes of the outgoing interfaces. Empty for a blackhole route.
    interfaces: Vec<u32>,
    mtu: Option<u32>,
}

impl Routes {
    pub(crate) fn read(socket: &Socket) -> io::Result<Self> {
        let routes = socket.list(&Message::new(GET_ROUTE, 0, &HEADER))?;
        let routes: Vec<Route> = routes.iter().filter_map(|route| Route::read(route)).collect();
        let interfaces = |matches: fn(&Route) -> bool| -> BTreeSet<u32> {
            let routes = routes.iter().filter(|route| matches(route));
            routes.flat_map(|route| route.interfaces.iter().copied()).collect()
        };
        let default_interfaces = interfaces(Route::is_default);
        let mut uplinks = Vec::new();
        for index in interfaces(|route| route.kind == UNICAST && route.destination.bits < 32) {
            let interface = links::interface(socket, index)?;
            uplinks.extend(interface.filter(|interface| !interface.is_bridge || default_interfaces.contains(&index)));
        }
        Ok(Routes { routes, uplinks })
    }

    /// Finds a conflicting route: one within the subnet that does not belong to a container. Returns its destination
    /// and interface name.
    pub(crate) fn find_conflict(&self, socket: &Socket, subnet: Subnet) -> io::Result<Option<(Subnet, String)>> {
        for route in self
            .routes
            .iter()
            .filter(|route| subnet.contains_subnet(route.destination))
        {
            let Some(index) = route.interfaces.first() else {
                return Ok(Some((route.destination, "no interface".to_owned())));
            };
            match rustix::net::netdevice::index_to_name(socket.as_fd(), *index) {
                Ok(name) if !name.starts_with(NAME_PREFIX) => return Ok(Some((route.destination, name))),
                // Not a conflict: the interface belongs to a container, or was deleted after the routes were read.
                Ok(_) | Err(Errno::NODEV) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(None)
    }

    /// Returns true if the address belongs to the host.
    pub(crate) fn is_local(&self, address: Ipv4Addr) -> bool {
        let mut local = self.routes.iter().filter(|route| route.kind == LOCAL);
        local.any(|route| route.destination.contains(address))
    }

    /// The smallest MTU of the default routes, or else of the uplinks.
    pub(crate) fn mtu(&self) -> Option<u32> {
        let route_mtu = |route: &Route| {
            let used = self
                .uplinks
                .iter()
                .filter(|link| route.interfaces.contains(&link.index));
            used.map(|link| link.mtu).chain(route.mtu).min()
        };
        let default = self.routes.iter().filter(|route| route.is_default());
        let uplink_mtu = || self.uplinks.iter().map(|link| link.mtu).min();
        default.filter_map(route_mtu).min().or_else(uplink_mtu)
    }
}

impl Route {
    fn read(bytes: &[u8]) -> Option<Self> {
        let (header, attributes) = bytes.split_at_checked(HEADER.len())?;
        let destination = attribute(attributes, &[DESTINATION]).and_then(<[u8]>::first_chunk::<4>);
        // A `struct rtnexthop` is laid out like an attribute whose value begins with the interface.
        let hops = Attributes(attribute(attributes, &[MULTIPATH]).unwrap_or_default());
        let interfaces = hops
            .map(|(_, hop)| Some(hop))
            .chain([attribute(attributes, &[INTERFACE])]);
        Some(Route {
            kind: header[7],
            destination: Subnet::new(destination.copied().unwrap_or_default().into(), header[1])?,
            interfaces: interfaces.filter_map(native_number).collect(),
            mtu: native_number(attribute(attributes, &[METRICS, METRIC_MTU])),
        })
    }

    fn is_default(&self) -> bool {
        // VPNs override the default route with two /1 routes, which count as default routes too.
        self.kind == UNICAST && self.destination.bits <= 1
    }
}

//! Veth links, addresses and routes of the default network: rtnetlink(7).

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;

use rustix::io::Errno;

use crate::netlink::{ACKNOWLEDGE, CREATE, EXCLUSIVE, Message, Socket, attribute, native_number, text};

/// The name prefix of host-side links. The container's address follows as eight hexadecimal digits, which exactly fills
/// an interface name.
pub(crate) const NAME_PREFIX: &str = "proffer";
/// The address of the host as seen from every container.
///
/// It has the scope `host`, because systemd-resolved and nss-myhostname resolve the host's name to all its addresses
/// of other scopes. The kernel does not choose such an address as a source, so routes and NAT rules name it.
pub const HOST_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The MAC address of every host-side link. It can be shared, because each link is point-to-point. It is set
/// explicitly, so that no daemon on the host assigns another one.
const HOST_MAC_ADDRESS: [u8; 6] = [0xee; 6];

const NEW_LINK: u16 = 16;
const DELETE_LINK: u16 = 17;
const GET_LINK: u16 = 18;
const SET_LINK: u16 = 19;
const NEW_ADDRESS: u16 = 20;
const NEW_ROUTE: u16 = 24;

/// `IFLA_*`
const ADDRESS: u16 = 1;
const NAME: u16 = 3;
const MTU: u16 = 4;
const LINK_INFO: u16 = 18;
const FAMILY_SPECIFIC: u16 = 26;
const NAMESPACE: u16 = 28;
const TX_QUEUES: u16 = 31;
const RX_QUEUES: u16 = 32;
const INFO_KIND: u16 = 1;
const INFO_DATA: u16 = 2;
const VETH_PEER: u16 = 1;
/// `IFLA_INET_CONF`, and within it `IPV4_DEVCONF_ROUTE_LOCALNET`
const IPV4_SETTINGS: u16 = 1;
const ROUTE_LOCALNET: u16 = 26;
/// `IFLA_INET6_ADDR_GEN_MODE`, and `IN6_ADDR_GEN_MODE_NONE`
const IPV6_ADDRESSES: u16 = 8;
const NO_ADDRESSES: u8 = 1;
/// `RTA_*`
const DESTINATION: u16 = 1;
const INTERFACE: u16 = 4;
const GATEWAY: u16 = 5;
const PREFERRED_SOURCE: u16 = 7;
/// `RTNH_F_ONLINK`
const ON_LINK: u32 = 4;
const UP: u32 = 1;
const FAMILY_IPV4: u8 = 2;
const FAMILY_IPV6: u8 = 10;
/// Routing tables: the one that is consulted first, the main table, and one for policy routing inside a container.
const TABLE_LOCAL: u8 = 255;
const TABLE_MAIN: u8 = 254;
const TABLE_POLICY: u8 = 77;
const SCOPE_UNIVERSE: u8 = 0;
const SCOPE_LINK: u8 = 253;
const SCOPE_HOST: u8 = 254;
/// The largest MTU of a veth pair.
const MTU_MAX: u32 = 65535;

/// Opens an rtnetlink socket in the caller's network namespace.
pub(crate) fn open() -> io::Result<Socket> {
    // `NETLINK_ROUTE` is protocol 0.
    Socket::open(None)
}

/// Returns the name of a container's host-side link.
pub(crate) fn host_link_name(address: Ipv4Addr) -> String {
    format!("{NAME_PREFIX}{:08x}", address.to_bits())
}

pub(crate) fn loopback_up(socket: &Socket) -> io::Result<()> {
    socket.request(vec![set_link_up(1)])
}

/// Creates a veth pair between the host and `interface` in the container, with addresses and routes on both sides. The
/// kernel removes all of it with the namespace. Returns `None` if another agent on this host uses the address.
pub(crate) fn connect(
    host: &Socket,
    container: &Socket,
    namespace: BorrowedFd<'_>,
    interface: &str,
    address: Ipv4Addr,
    mtu: Option<u32>,
) -> io::Result<Option<Link>> {
    let name = host_link_name(address);
    match host.request(vec![veth_pair(&name, namespace, interface, address, mtu)]) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(None),
        result => result?,
    }
    let host_index = rustix::net::netdevice::name_to_index(host.as_fd(), &name)?;
    let container_index = rustix::net::netdevice::name_to_index(container.as_fd(), interface)?;
    host.request(vec![
        settings(host_index),
        set_link_up(host_index),
        add_address(host_index, HOST_ADDRESS, SCOPE_HOST),
        add_neighbour(host_index, address, container_mac_address(address)),
        add_route(host_index, TABLE_MAIN, Some((address, 32)), None).with(PREFERRED_SOURCE, &HOST_ADDRESS.octets()),
    ])?;
    container.request(vec![
        set_link_up(container_index),
        add_address(container_index, address, SCOPE_UNIVERSE),
        // With `arp_ignore=3`, the host answers no ARP request for an address of the scope `host`.
        add_neighbour(container_index, HOST_ADDRESS, HOST_MAC_ADDRESS),
        add_route(container_index, TABLE_MAIN, Some((HOST_ADDRESS, 32)), None),
    ])?;
    match container.request(vec![add_route(container_index, TABLE_MAIN, None, Some(HOST_ADDRESS))]) {
        // Another network has the default route. Use policy routing, so that replies from this address leave through
        // this link.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => container.request(vec![
            add_route(container_index, TABLE_POLICY, None, Some(HOST_ADDRESS)),
            add_source_rule(address, TABLE_POLICY),
        ])?,
        result => result?,
    }
    Ok(Some(Link {
        address,
        index: host_index,
    }))
}

/// Routes the /24 of a loopback address from the container to the host. The container keeps its own 127.0.0.1, whose
/// route is more specific.
pub(crate) fn route_loopback_to_host(container: &Socket, interface: &str, address: Ipv4Addr) -> io::Result<()> {
    let index = rustix::net::netdevice::name_to_index(container.as_fd(), interface)?;
    let subnet = Ipv4Addr::from_bits(address.to_bits() & !0xff);
    let route = add_route(index, TABLE_LOCAL, Some((subnet, 24)), Some(HOST_ADDRESS));
    container.request(vec![settings(index), route])
}

/// The host side of a container's link. Its name may be reused by a later container, but its index is not.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    address: Ipv4Addr,
    index: u32,
}

impl Link {
    /// Looks up the link that currently belongs to this address.
    pub(crate) fn find(socket: &Socket, address: Ipv4Addr) -> Option<Self> {
        let index = rustix::net::netdevice::name_to_index(socket.as_fd(), &host_link_name(address)).ok()?;
        Some(Link { address, index })
    }

    /// Removes the link if it still exists.
    pub(crate) fn remove(self, socket: &Socket) -> io::Result<()> {
        let exists = || Link::find(socket, self.address).is_some_and(|link| link.index == self.index);
        if !exists() {
            return Ok(());
        }
        let delete = Message::new(DELETE_LINK, ACKNOWLEDGE, &link_header(self.index, 0));
        // The kernel may be removing it concurrently.
        socket
            .request(vec![delete])
            .or_else(|error| if exists() { Err(error) } else { Ok(()) })
    }
}

/// A network interface of the host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interface {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) mtu: u32,
    pub(crate) is_bridge: bool,
}

/// The interface with this index, unless it is gone.
pub(crate) fn interface(socket: &Socket, index: u32) -> io::Result<Option<Interface>> {
    let header = link_header(index, 0);
    let link = match socket.get(&Message::new(GET_LINK, 0, &header)) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => return Ok(None),
        link => link?,
    };
    let link = link.get(header.len()..).unwrap_or_default();
    let (name, mtu) = (text(attribute(link, &[NAME])), native_number(attribute(link, &[MTU])));
    Ok(name.zip(mtu).map(|(name, mtu)| Interface {
        index,
        name,
        mtu,
        is_bridge: text(attribute(link, &[LINK_INFO, INFO_KIND])).is_some_and(|kind| kind == "bridge"),
    }))
}

fn veth_pair(name: &str, namespace: BorrowedFd<'_>, interface: &str, address: Ipv4Addr, mtu: Option<u32>) -> Message {
    let header = link_header(0, 0);
    let configure = |end: Message| {
        // By default the kernel creates a queue for each CPU, and then removes all but one.
        let one = 1u32.to_ne_bytes();
        let end = end.with(TX_QUEUES, &one).with(RX_QUEUES, &one);
        match mtu {
            Some(mtu) => end.with(MTU, &mtu.min(MTU_MAX).to_ne_bytes()),
            None => end,
        }
    };
    configure(Message::new(NEW_LINK, ACKNOWLEDGE | CREATE | EXCLUSIVE, &header))
        .with_text(NAME, name)
        .with(ADDRESS, &HOST_MAC_ADDRESS)
        .with_nested(LINK_INFO, |info| {
            info.with(INFO_KIND, b"veth").with_nested(INFO_DATA, |data| {
                data.with_nested(VETH_PEER, |peer| {
                    configure(peer.with_bytes(&header))
                        .with_text(NAME, interface)
                        .with(ADDRESS, &container_mac_address(address))
                        .with(NAMESPACE, &namespace.as_raw_fd().to_ne_bytes())
                })
            })
        })
}

fn container_mac_address(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [0x02, 0x50, a, b, c, d]
}

/// Builds a permanent ARP entry: `struct ndmsg`. A new link may lose its first ARP request. Packets would
/// then wait a second for the next, although their senders may no longer reach a port that has become private.
fn add_neighbour(index: u32, address: Ipv4Addr, mac_address: [u8; 6]) -> Message {
    const NEW_NEIGHBOUR: u16 = 28;
    const PERMANENT: u16 = 0x80;
    /// `NDA_*`
    const IP_ADDRESS: u16 = 1;
    const MAC_ADDRESS: u16 = 2;
    let mut header = [0; 12];
    header[0] = FAMILY_IPV4;
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    header[8..10].copy_from_slice(&PERMANENT.to_ne_bytes());
    Message::new(NEW_NEIGHBOUR, ACKNOWLEDGE | CREATE | EXCLUSIVE, &header)
        .with(IP_ADDRESS, &address.octets())
        .with(MAC_ADDRESS, &mac_address)
}

/// Lets a link carry loopback addresses. If it is not up yet, it also gets no IPv6 address, with which a container could
/// bypass the IPv4-only rules.
fn settings(index: u32) -> Message {
    let header = link_header(index, 0);
    let has_ipv6 = Path::new("/proc/sys/net/ipv6").exists();
    Message::new(SET_LINK, ACKNOWLEDGE, &header).with_nested(FAMILY_SPECIFIC, |families| {
        let families = families.with_nested(FAMILY_IPV4.into(), |settings| {
            settings.with_nested(IPV4_SETTINGS, |all| all.with(ROUTE_LOCALNET, &1u32.to_ne_bytes()))
        });
        match has_ipv6 {
            true => families.with_nested(FAMILY_IPV6.into(), |settings| {
                settings.with(IPV6_ADDRESSES, &[NO_ADDRESSES])
            }),
            false => families,
        }
    })
}

fn set_link_up(index: u32) -> Message {
    Message::new(SET_LINK, ACKNOWLEDGE, &link_header(index, UP))
}

/// `struct ifinfomsg`
fn link_header(index: u32, flags: u32) -> [u8; 16] {
    let mut header = [0; 16];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    header[8..12].copy_from_slice(&flags.to_ne_bytes());
    header[12..].copy_from_slice(&flags.to_ne_bytes());
    header
}

/// `struct ifaddrmsg`
fn add_address(index: u32, address: Ipv4Addr, scope: u8) -> Message {
    const LOCAL: u16 = 2;
    let mut header = [FAMILY_IPV4, 32, 0, scope, 0, 0, 0, 0];
    header[4..].copy_from_slice(&index.to_ne_bytes());
    Message::new(NEW_ADDRESS, ACKNOWLEDGE | CREATE | EXCLUSIVE, &header)
        .with(LOCAL, &address.octets())
        .with(ADDRESS, &address.octets())
}

/// Builds a route to an address with a prefix length, or a default route.
fn add_route(index: u32, table: u8, to: Option<(Ipv4Addr, u8)>, gateway: Option<Ipv4Addr>) -> Message {
    const BOOT: u8 = 3;
    const UNICAST: u8 = 1;
    let (to, bits) = to.map_or((None, 0), |(to, bits)| (Some(to), bits));
    let (scope, flags) = match gateway {
        Some(_) => (SCOPE_UNIVERSE, ON_LINK),
        None => (SCOPE_LINK, 0),
    };
    let mut header = [FAMILY_IPV4, bits, 0, 0, table, BOOT, scope, UNICAST, 0, 0, 0, 0];
    header[8..].copy_from_slice(&flags.to_ne_bytes());
    let mut message = Message::new(NEW_ROUTE, ACKNOWLEDGE | CREATE | EXCLUSIVE, &header);
    for (kind, address) in [(DESTINATION, to), (GATEWAY, gateway)] {
        if let Some(address) = address {
            message = message.with(kind, &address.octets());
        }
    }
    message.with(INTERFACE, &index.to_ne_bytes())
}

/// Builds a policy rule that routes packets from an address by another table: `struct fib_rule_hdr`.
fn add_source_rule(address: Ipv4Addr, table: u8) -> Message {
    const NEW_RULE: u16 = 32;
    const SOURCE: u16 = 2;
    const TO_TABLE: u8 = 1;
    let header = [FAMILY_IPV4, 0, 32, 0, table, 0, 0, TO_TABLE, 0, 0, 0, 0];
    Message::new(NEW_RULE, ACKNOWLEDGE | CREATE | EXCLUSIVE, &header).with(SOURCE, &address.octets())
}

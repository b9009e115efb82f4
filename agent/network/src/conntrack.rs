//! Flushing of conntrack entries (`include/uapi/linux/netfilter/nfnetlink_conntrack.h` in Linux).
//!
//! A tracked connection keeps its NAT translation. When a port or an address is reused, its old entries must be
//! deleted. Otherwise a client that keeps its source port would still reach the previous container.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use crate::netlink::{ACKNOWLEDGE, Message, Socket, attribute, number};
use crate::ports::{HostPort, Protocol};

/// `NFNL_SUBSYS_CTNETLINK`, `IPCTNL_MSG_CT_*`
const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
/// `struct nfgenmsg` for IPv4.
const IPV4: [u8; 4] = [2, 0, 0, 0];
/// `CTA_*`
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const STATUS: u16 = 3;
const ID: u16 = 12;
const ZONE: u16 = 18;
const FILTER: u16 = 25;
const ADDRESSES: u16 = 1;
const SOURCE: u16 = 1;
const DESTINATION: u16 = 2;
const PORTS: u16 = 2;
const PROTOCOL: u16 = 1;
const DESTINATION_PORT: u16 = 3;
/// `CTA_FILTER_F_CTA_*` of the kernel's `nf_conntrack_netlink.c`
const BY_SOURCE: u32 = 1;
const BY_PROTOCOL: u32 = 1 << 3;
/// The number of entries deleted in one request. Their acknowledgements, of up to 1.3 KiB each with the kernel's
/// overhead, must fit into the socket's receive buffer.
const DELETE_BATCH_SIZE: usize = 64;
/// Filtering by one address costs the kernel two scans of its conntrack table. For more addresses than this, it is
/// cheaper to dump the whole table once.
const FILTERED_ADDRESSES_MAX: usize = 2;

/// Deletes the entries of connections from and to these containers.
pub(crate) fn flush_containers(socket: &Socket, addresses: &[Ipv4Addr]) -> io::Result<()> {
    if addresses.len() <= FILTERED_ADDRESSES_MAX {
        return addresses
            .iter()
            .try_for_each(|address| flush_container(socket, *address));
    }
    let addresses: BTreeSet<[u8; 4]> = addresses.iter().map(Ipv4Addr::octets).collect();
    delete(socket, &socket.list(&dump_request())?, |entry| {
        let sources =
            [ORIGINAL, REPLY].map(|direction| attribute(entry, &[direction, ADDRESSES, SOURCE])?.first_chunk());
        sources.into_iter().flatten().any(|source| addresses.contains(source))
    })
}

fn flush_container(socket: &Socket, address: Ipv4Addr) -> io::Result<()> {
    for direction in [ORIGINAL, REPLY] {
        let add_tuple = |message: Message| {
            message.with_nested(direction, |tuple| {
                tuple.with_nested(ADDRESSES, |addresses| {
                    // The kernel requires both addresses, and compares only the one that the filter selects.
                    addresses
                        .with(SOURCE, &address.octets())
                        .with(DESTINATION, &address.octets())
                })
            })
        };
        let octets = address.octets();
        let matches = |entry: &[u8]| attribute(entry, &[direction, ADDRESSES, SOURCE]) == Some(&octets);
        flush(socket, (direction, BY_SOURCE), add_tuple, matches)?;
    }
    Ok(())
}

/// Deletes the entries of UDP traffic to these ports. Unlike a TCP connection, a UDP flow is never closed, so its entry
/// would remain.
pub(crate) fn flush_udp_ports(socket: &Socket, ports: &[HostPort]) -> io::Result<()> {
    let udp = Protocol::Udp;
    let numbers = ports.iter().filter(|port| port.protocol == udp);
    let numbers: Vec<[u8; 2]> = numbers.map(|port| port.port.to_be_bytes()).collect();
    if numbers.is_empty() {
        return Ok(());
    }
    let add_tuple = |message: Message| {
        message.with_nested(ORIGINAL, |tuple| {
            tuple.with_nested(PORTS, |ports| ports.with(PROTOCOL, &[udp.number()]))
        })
    };
    let matches = |entry: &[u8]| {
        let port = attribute(entry, &[ORIGINAL, PORTS, DESTINATION_PORT]);
        attribute(entry, &[ORIGINAL, PORTS, PROTOCOL]) == Some(&[udp.number()])
            && numbers.iter().any(|number| port == Some(number))
    };
    flush(socket, (ORIGINAL, BY_PROTOCOL), add_tuple, matches)
}

/// Deletes the entries that the kernel created while the agent's NAT rules were missing, for connections from
/// containers or to their host ports. Such connections would stay untranslated as long as traffic continues. TCP
/// connections that got a reply are kept, because they work without NAT.
pub(crate) fn flush_untranslated(
    socket: &Socket,
    is_container: impl Fn(Ipv4Addr) -> bool,
    is_host_port: impl Fn(HostPort) -> bool,
) -> io::Result<()> {
    /// `IPS_*`
    const SEEN_REPLY: u32 = 1 << 1;
    const TRANSLATED: u32 = 1 << 4 | 1 << 5;
    delete(socket, &socket.list(&dump_request())?, |entry| {
        let original = |path: [u16; 2]| attribute(entry, &[ORIGINAL, path[0], path[1]]);
        let protocol = original([PORTS, PROTOCOL]).and_then(|number| Protocol::from_number(*number.first()?));
        let port = original([PORTS, DESTINATION_PORT]).and_then(|port| port.first_chunk().copied());
        let port = protocol.zip(port.map(u16::from_be_bytes));
        let source = number(original([ADDRESSES, SOURCE])).map(Ipv4Addr::from_bits);
        let is_container_traffic = source.is_some_and(&is_container)
            || port.is_some_and(|(protocol, port)| is_host_port(HostPort { protocol, port }));
        let status = number(attribute(entry, &[STATUS])).unwrap_or(0);
        let is_working = status & TRANSLATED != 0 || protocol == Some(Protocol::Tcp) && status & SEEN_REPLY != 0;
        is_container_traffic && !is_working
    })
}

/// Builds a request for all entries.
fn dump_request() -> Message {
    Message::new(GET, 0, &IPV4)
}

fn flush(
    socket: &Socket,
    (direction, filter_flag): (u16, u32),
    add_tuple: impl Fn(Message) -> Message,
    matches: impl Fn(&[u8]) -> bool,
) -> io::Result<()> {
    // `CTA_FILTER_ORIG_FLAGS`, `CTA_FILTER_REPLY_FLAGS`: they have the same numbers as `ORIGINAL` and `REPLY`.
    let batch = add_tuple(dump_request()).with_nested(FILTER, |filter| {
        let flags = [ORIGINAL, REPLY].map(|candidate| if candidate == direction { filter_flag } else { 0 });
        filter
            .with(ORIGINAL, &flags[0].to_ne_bytes())
            .with(REPLY, &flags[1].to_ne_bytes())
    });
    // Kernels before 5.8 cannot filter, so fall back to a full dump.
    let dump = socket.list(&batch).or_else(|_| socket.list(&dump_request()))?;
    delete(socket, &dump, matches)
}

fn delete(socket: &Socket, dump: &[Vec<u8>], matches: impl Fn(&[u8]) -> bool) -> io::Result<()> {
    let entries = dump.iter().filter_map(|entry| entry.get(IPV4.len()..));
    let entries: Vec<&[u8]> = entries.filter(|entry| matches(entry)).collect();
    for batch in entries.chunks(DELETE_BATCH_SIZE) {
        let delete = |entry: &&[u8]| {
            let key_attributes = [ORIGINAL, ID, ZONE].into_iter();
            let key_attributes = key_attributes.filter_map(|kind| Some((kind, attribute(entry, &[kind])?)));
            key_attributes.fold(
                Message::new(DELETE, ACKNOWLEDGE, &IPV4),
                |message, (kind, value)| match kind {
                    ORIGINAL => message.with_nested(kind, |tuple| tuple.with_bytes(value)),
                    _ => message.with(kind, value),
                },
            )
        };
        // The entry has expired in the meantime.
        crate::ignore_not_found(socket.request(batch.iter().map(delete).collect()))?;
    }
    Ok(())
}

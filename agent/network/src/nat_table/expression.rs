//! Encoding of nftables rule expressions (`include/uapi/linux/netfilter/nf_tables.h` in Linux).
//!
//! An expression loads a register, modifies one, or compares one. A failed comparison ends the rule.

use crate::netlink::{Attributes, Message, attribute};
use crate::subnet::Subnet;

/// Register numbers: the verdict register, and two data registers. A key of two values, such as protocol and port, has
/// its second value in [`SECOND`].
const VERDICT: u32 = 0;
const FIRST: u32 = 1;
const SECOND: u32 = 9;

/// `NFTA_LIST_ELEM`, `NFTA_EXPR_NAME`, `NFTA_EXPR_DATA`
const ELEMENT: u16 = 1;
const NAME: u16 = 1;
const DATA: u16 = 2;
/// `NFTA_DATA_VALUE`, `NFTA_DATA_VERDICT`
pub(crate) const VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;

pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;

/// A match or an action. In a match with a `bool`, `false` negates the match.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expression<'a> {
    /// The destination is an address of this host.
    LocalDestination,
    /// The source is in a subnet.
    From(Subnet, bool),
    /// The destination is in a subnet.
    To(Subnet, bool),
    /// The name of the input interface has this prefix.
    InputInterface(&'a str, bool),
    /// The name of the output interface has this prefix.
    OutputInterface(&'a str, bool),
    Protocol(u8),
    Port(u16),
    /// The connection is established or related.
    Established,
    /// The connection's destination was translated (DNAT).
    IsDnat,
    /// DNAT by looking up protocol and port in a map. Does not match if there is no entry.
    DnatByMap(&'a str),
    /// DNAT to a fixed address and port.
    DnatTo(std::net::SocketAddrV4),
    /// SNAT to the address of the output interface.
    Masquerade,
    /// SNAT to a fixed address.
    SnatTo(std::net::Ipv4Addr),
    /// Replaces the source address with the destination address.
    SnatToDestination,
    /// Neither the source nor the destination is in a set of addresses.
    NeitherIn(&'a str),
    /// Lowers the maximum segment size in a TCP SYN to fit the MTU of the routes in both directions.
    ClampSegmentSize,
    Count,
    Accept,
    Drop,
}

impl Expression<'_> {
    /// Appends the equivalent kernel expressions.
    pub(super) fn put(self, rule: Message) -> Message {
        match self {
            Expression::LocalDestination => {
                // Look up the type of the destination address, and compare it with `RTN_LOCAL`.
                let (result_type, of_destination, local) = (3u32, 2u32, 2u32);
                let rule = append(rule, "fib", |fib| {
                    with_numbers(fib, &[(1, FIRST), (2, result_type), (3, of_destination)])
                });
                compare(rule, true, &local.to_ne_bytes())
            }
            // 12 and 16 are the offsets of the source and destination addresses in the IPv4 header.
            Expression::From(subnet, is_match) => in_subnet(rule, 12, subnet, is_match),
            Expression::To(subnet, is_match) => in_subnet(rule, 16, subnet, is_match),
            // The meta keys 6, 7 and 16 are `NFT_META_IIFNAME`, `NFT_META_OIFNAME` and `NFT_META_L4PROTO`.
            Expression::InputInterface(prefix, is_match) => compare(meta(rule, 6), is_match, prefix.as_bytes()),
            Expression::OutputInterface(prefix, is_match) => compare(meta(rule, 7), is_match, prefix.as_bytes()),
            Expression::Protocol(protocol) => compare(meta(rule, 16), true, &[protocol]),
            Expression::Port(port) => compare(destination_port(rule, FIRST), true, &port.to_be_bytes()),
            // The conntrack keys 0 and 2 are `NFT_CT_STATE` and `NFT_CT_STATUS`.
            Expression::Established => conntrack_bits(rule, 0, 2 | 4),
            Expression::IsDnat => conntrack_bits(rule, 2, 1 << 5),
            Expression::DnatByMap(map) => {
                let rule = destination_port(meta(rule, 16), SECOND);
                let rule = append(rule, "lookup", |lookup| {
                    with_numbers(lookup.with_text(1, map), &[(2, FIRST), (3, FIRST)])
                });
                dnat(rule)
            }
            Expression::DnatTo(to) => {
                let rule = immediate(rule, FIRST, &to.ip().octets());
                dnat(immediate(rule, SECOND, &to.port().to_be_bytes()))
            }
            Expression::Masquerade => append(rule, "masq", |masquerade| masquerade),
            Expression::SnatToDestination => snat(payload(rule, FIRST, 1, 16, 4)),
            Expression::SnatTo(address) => snat(immediate(rule, FIRST, &address.octets())),
            Expression::NeitherIn(set) => [12, 16].into_iter().fold(rule, |rule, offset| {
                let inverted = 1;
                append(payload(rule, FIRST, 1, offset, 4), "lookup", |lookup| {
                    with_numbers(lookup.with_text(1, set), &[(2, FIRST), (5, inverted)])
                })
            }),
            Expression::ClampSegmentSize => clamp_segment_size(rule),
            Expression::Count => append(rule, "counter", |counter| counter),
            Expression::Accept => verdict(rule, 1),
            Expression::Drop => verdict(rule, 0),
        }
    }
}

/// Returns the packet count of a rule's counter.
pub(super) fn packet_count(expressions: &[u8]) -> Option<u64> {
    let mut expressions = Attributes(expressions).map(|(_, expression)| expression);
    let counter = expressions.find(|expression| attribute(expression, &[NAME]) == Some(b"counter\0"))?;
    attribute(counter, &[DATA, 2])?
        .first_chunk()
        .copied()
        .map(u64::from_be_bytes)
}

/// `tcp flags syn tcp option maxseg size set rt mtu`
fn clamp_segment_size(rule: Message) -> Message {
    let (flags, syn, route_segment_size, to_network_order, option, of_tcp) = (13, 2, 3, 1, 2, 1);
    let rule = payload(compare(meta(rule, 16), true, &[TCP]), FIRST, 2, flags, 1);
    let rule = compare(mask(rule, [syn, 0, 0, 0]), false, &[0]);
    let rule = append(rule, "rt", |route| {
        with_numbers(route, &[(1, FIRST), (2, route_segment_size)])
    });
    let rule = append(rule, "byteorder", |swap| {
        with_numbers(swap, &[(1, FIRST), (2, FIRST), (3, to_network_order), (4, 2), (5, 2)])
    });
    append(rule, "exthdr", |header| {
        with_numbers(header.with(2, &[option]), &[(3, 2), (4, 2), (6, of_tcp), (7, FIRST)])
    })
}

fn append(rule: Message, name: &str, fill: impl FnOnce(Message) -> Message) -> Message {
    rule.with_nested(ELEMENT, |element| element.with_text(NAME, name).with_nested(DATA, fill))
}

/// Appends `u32` attributes, given as type and value, in network byte order.
pub(super) fn with_numbers(message: Message, numbers: &[(u16, u32)]) -> Message {
    let append = |message: Message, (kind, number): &(u16, u32)| message.with(*kind, &number.to_be_bytes());
    numbers.iter().fold(message, append)
}

/// Replaces the source address with the first register.
fn snat(rule: Message) -> Message {
    const SOURCE: u32 = 0;
    const IPV4: u32 = 2;
    append(rule, "nat", |nat| {
        with_numbers(nat, &[(1, SOURCE), (2, IPV4), (3, FIRST)])
    })
}

fn meta(rule: Message, key: u32) -> Message {
    append(rule, "meta", |meta| with_numbers(meta, &[(1, FIRST), (2, key)]))
}

fn payload(rule: Message, register: u32, base: u32, offset: u32, length: u32) -> Message {
    append(rule, "payload", |payload| {
        with_numbers(payload, &[(1, register), (2, base), (3, offset), (4, length)])
    })
}

fn destination_port(rule: Message, register: u32) -> Message {
    payload(rule, register, 2, 2, 2)
}

fn compare(rule: Message, is_equal: bool, value: &[u8]) -> Message {
    let differs = u32::from(!is_equal);
    append(rule, "cmp", |compare| {
        with_numbers(compare, &[(1, FIRST), (2, differs)]).with_nested(3, |data| data.with(VALUE, value))
    })
}

/// Masks the first register.
fn mask(rule: Message, mask: [u8; 4]) -> Message {
    append(rule, "bitwise", |bitwise| {
        with_numbers(bitwise, &[(1, FIRST), (2, FIRST), (3, 4)])
            .with_nested(4, |data| data.with(VALUE, &mask))
            .with_nested(5, |data| data.with(VALUE, &[0; 4]))
    })
}

fn in_subnet(rule: Message, offset: u32, subnet: Subnet, is_match: bool) -> Message {
    let rule = mask(payload(rule, FIRST, 1, offset, 4), subnet.mask().octets());
    compare(rule, is_match, &subnet.address().octets())
}

/// Matches if a conntrack field has one of these bits.
fn conntrack_bits(rule: Message, key: u32, bits: u32) -> Message {
    let rule = append(rule, "ct", |connection| {
        with_numbers(connection, &[(1, FIRST), (2, key)])
    });
    compare(mask(rule, bits.to_ne_bytes()), false, &[0; 4])
}

fn immediate(rule: Message, register: u32, value: &[u8]) -> Message {
    append(rule, "immediate", |immediate| {
        with_numbers(immediate, &[(1, register)]).with_nested(2, |data| data.with(VALUE, value))
    })
}

/// DNAT to the address in the first register and the port in the second.
fn dnat(rule: Message) -> Message {
    let (destination, ipv4) = (1, 2);
    append(rule, "nat", |nat| {
        with_numbers(nat, &[(1, destination), (2, ipv4), (3, FIRST), (5, SECOND)])
    })
}

fn verdict(rule: Message, code: u32) -> Message {
    append(rule, "immediate", |immediate| {
        with_numbers(immediate, &[(1, VERDICT)]).with_nested(2, |data| {
            data.with_nested(DATA_VERDICT, |verdict| with_numbers(verdict, &[(1, code)]))
        })
    })
}

//! The agent's nftables table: NAT and filter rules for the default network, and the map of port forwards.
//!
//! Changes are applied as kernel transactions.

mod expression;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use rustix::net::netlink::NETFILTER;

use self::expression::{Expression, TCP, UDP};
use crate::dns::{DNS_PORT, forwarder_alias};
use crate::links::{HOST_ADDRESS, NAME_PREFIX};
use crate::netlink::{ACKNOWLEDGE, APPEND, Attributes, CREATE, Message, Socket, attribute, text};
use crate::ports::{HostPort, Protocol};
use crate::subnet::Subnet;

pub(crate) use expression::VALUE;

/// `NFNL_SUBSYS_NFTABLES`
pub(crate) const SUBSYSTEM: u16 = 10;
const NEW_TABLE: u16 = 0;
pub(crate) const GET_TABLE: u16 = 1;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const NEW_RULE: u16 = 6;
pub(crate) const GET_RULE: u16 = 7;
const NEW_SET: u16 = 9;
const NEW_ELEMENTS: u16 = 12;
pub(crate) const GET_ELEMENTS: u16 = 13;
const DELETE_ELEMENTS: u16 = 14;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// `struct nfgenmsg` for IPv4.
const IPV4: [u8; 4] = [2, 0, 0, 0];
/// The size of `struct nfgenmsg`, the header that precedes the attributes.
pub(crate) const FIXED_BYTES: usize = 4;

/// Attribute types. The name of the table is attribute 1 in all messages for rules, sets and elements.
pub(crate) const TABLE: u16 = 1;
pub(crate) const RULE_CHAIN: u16 = 2;
pub(crate) const RULE_EXPRESSIONS: u16 = 4;
const RULE_DATA: u16 = 7;
pub(crate) const SET_NAME: u16 = 2;
pub(crate) const SET_KEY_BYTES: u16 = 5;
pub(crate) const SET_ELEMENTS: u16 = 3;
pub(crate) const ELEMENT: u16 = 1;
pub(crate) const ELEMENT_KEY: u16 = 1;
pub(crate) const ELEMENT_DATA: u16 = 2;

/// The map of port forwards.
const PORTS: &str = "ports";
/// The set of addresses in CNI networks, which are exempt from [`CONTAINERS_ONLY_RULE`].
const CNI: &str = "cni";
/// The comment that identifies the rule for dropping forwarded non-container packets. The rule exists only if IP
/// forwarding was off before the agent enabled it.
const CONTAINERS_ONLY_RULE: &str = "the host forwards for its containers alone";
/// The maximum number of elements in one message.
const ELEMENTS_MAX: usize = 500;

/// Port forwards, from a host port to a container's address and port.
pub(crate) type Forwards = BTreeMap<HostPort, SocketAddrV4>;

/// The parameters of the table's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    /// Unique for each agent.
    pub(crate) name: String,
    /// The subnet of the containers.
    pub(crate) subnet: Subnet,
    /// The DNS server to which queries for [`HOST_ADDRESS`] are redirected.
    pub(crate) dns_server: Option<SocketAddrV4>,
    /// True if the operator set `dns_server` with `--container-dns`.
    pub(crate) is_dns_explicit: bool,
    /// The agent's listening address, to which connections to its port at [`HOST_ADDRESS`] are redirected.
    pub(crate) agent: Option<SocketAddrV4>,
    /// The agent's DNS forwarder. Containers query its link-local alias address, and are redirected to it.
    pub(crate) dns_forwarder: Option<SocketAddrV4>,
    /// See [`Settings::task_address`](crate::Settings::task_address).
    pub(crate) task_address: Option<Ipv4Addr>,
    /// Forward only container traffic, because the host did not forward packets before.
    pub(crate) containers_only: bool,
}

/// A chain with its hook and its rules, each with a comment. The agent compares rules by their comments, including
/// rules that an older agent version installed. So a changed rule needs a new comment.
struct Chain<'a> {
    name: &'a str,
    kind: &'a str,
    hook: u32,
    priority: i32,
    rules: Vec<(String, Vec<Expression<'a>>)>,
}

/// A rule read from the kernel.
struct KernelRule {
    chain: String,
    comment: Vec<u8>,
    /// The value of the rule's packet counter, or 0 if it has none.
    packets: u64,
}

/// Opens a netfilter netlink socket.
pub(crate) fn open() -> io::Result<Socket> {
    Socket::open(Some(NETFILTER))
}

impl Table {
    fn chains(&self) -> Vec<Chain<'_>> {
        use Expression::{
            Accept, ClampSegmentSize, Count, DnatByMap, DnatTo, Drop, Established, From, InputInterface, IsDnat,
            LocalDestination, Masquerade, NeitherIn, OutputInterface, Port, SnatTo, SnatToDestination, To,
        };
        let prefix = NAME_PREFIX;
        let loopback = Subnet::new(Ipv4Addr::new(127, 0, 0, 0), 8).expect("127.0.0.0/8 is a subnet");
        let single = |address| Subnet::new(address, 32).expect("an address is a subnet");
        let host = single(HOST_ADDRESS);
        let rule = |description: &str, rule: Vec<_>| (description.to_owned(), rule);
        let port_forward_rules = || match self.task_address {
            None => vec![rule(
                "host ports lead to containers",
                vec![LocalDestination, DnatByMap(PORTS)],
            )],
            Some(address) => Vec::from([address, HOST_ADDRESS].map(|address| {
                let description = format!("ports of {address} lead to containers");
                (description, vec![To(single(address), true), DnatByMap(PORTS)])
            })),
        };
        // The containers of a local cluster reach each other at loopback addresses.
        let private_loopback = match self.task_address.is_some_and(|address| address.is_loopback()) {
            true => ("127.0.0.1 is private to the host", single(Ipv4Addr::LOCALHOST)),
            false => ("the host's 127.0.0.1 is its own", loopback),
        };
        let (mut queries, mut prerouting, mut to_host) = (Vec::new(), Vec::new(), Vec::new());
        // All agents of a host share the DNS address of containers. The rule of an agent with `--container-dns` takes
        // priority over the rules of agents without it.
        let (origin, queries_priority) = match self.is_dns_explicit {
            true => ("--container-dns", -102),
            false => ("the host's server", -101),
        };
        let primary = self.dns_server.map(|server| (HOST_ADDRESS, server, origin));
        let forwarder = (self.dns_forwarder).map(|server| (forwarder_alias(server), server, "--service-dns"));
        for (alias, dns_server, origin) in primary.into_iter().chain(forwarder) {
            for protocol in [UDP, TCP] {
                let to = vec![
                    InputInterface(prefix, true),
                    To(single(alias), true),
                    Expression::Protocol(protocol),
                    Port(DNS_PORT),
                    DnatTo(dns_server),
                ];
                queries.push((format!("containers ask {dns_server} for names ({origin})"), to));
                let query = vec![
                    InputInterface(prefix, true),
                    To(single(*dns_server.ip()), true),
                    Expression::Protocol(protocol),
                    Port(dns_server.port()),
                    SnatToDestination,
                ];
                to_host.push((
                    format!("queries to {dns_server} come from the host, as its access rules may demand"),
                    query,
                ));
            }
        }
        if let Some(agent) = self.agent {
            let to = vec![
                InputInterface(prefix, true),
                To(host, true),
                Expression::Protocol(TCP),
                Port(agent.port()),
                DnatTo(agent),
            ];
            prerouting.push((format!("executors reach the agent at {agent}"), to));
        }
        prerouting.extend(port_forward_rules());
        let mut forward_rules = vec![
            rule(
                "segments from containers fit the route",
                vec![OutputInterface(prefix, true), ClampSegmentSize],
            ),
            rule(
                "segments to containers fit the route",
                vec![InputInterface(prefix, true), ClampSegmentSize],
            ),
            rule("answers pass", vec![Established, Accept]),
            rule(
                "what came to a host port passes",
                vec![OutputInterface(prefix, true), IsDnat, Accept],
            ),
            rule(
                "nothing else reaches a container",
                vec![OutputInterface(prefix, true), Drop],
            ),
        ];
        if self.containers_only {
            let foreign = vec![
                InputInterface(prefix, false),
                OutputInterface(prefix, false),
                NeitherIn(CNI),
                Count,
                Drop,
            ];
            forward_rules.insert(0, rule(CONTAINERS_ONLY_RULE, foreign));
        }
        let chain = |name, kind, hook, priority, rules| Chain {
            name,
            kind,
            hook,
            priority,
            rules,
        };
        let (subnet, inside, outside) = (self.subnet, To(self.subnet, true), To(self.subnet, false));
        vec![
            chain("queries", "nat", 0, queries_priority, queries),
            chain("arriving", "nat", 0, -100, prerouting),
            chain("to-host", "nat", 1, 100, to_host),
            chain("from-host", "nat", 3, -100, port_forward_rules()),
            chain(
                "leaving",
                "nat",
                4,
                100,
                vec![
                    rule(
                        &format!("containers of {subnet} reach those of this host as {HOST_ADDRESS}"),
                        vec![From(subnet, true), OutputInterface(prefix, true), SnatTo(HOST_ADDRESS)],
                    ),
                    rule(
                        &format!("containers of {subnet} have the host's address outside"),
                        vec![From(subnet, true), outside, Masquerade],
                    ),
                    rule(
                        &format!("the host reaches ports of {subnet} at 127.0.0.1"),
                        vec![From(loopback, true), inside, SnatTo(HOST_ADDRESS)],
                    ),
                ],
            ),
            chain("between", "filter", 2, 0, forward_rules),
            chain(
                "early",
                "filter",
                0,
                -300,
                vec![rule(
                    private_loopback.0,
                    vec![InputInterface(prefix, true), To(private_loopback.1, true), Drop],
                )],
            ),
        ]
    }

    /// Creates or replaces the table, with these forwards.
    pub(crate) fn create(&self, socket: &Socket, forwards: &Forwards) -> io::Result<()> {
        let table = |kind| self.message(kind, CREATE);
        // Deleting fails for a missing table, so create it first.
        let mut batch = vec![table(NEW_TABLE), table(DELETE_TABLE), table(NEW_TABLE), self.map()];
        if self.containers_only {
            let (ipv4_address, id) = (7, 2);
            batch.push(self.set(CNI, &[(4, ipv4_address), (SET_KEY_BYTES, 4), (10, id)]));
        }
        for chain in self.chains() {
            batch.push(
                self.message(NEW_CHAIN, CREATE)
                    .with_text(3, chain.name)
                    .with_nested(4, |hook| {
                        hook.with(1, &chain.hook.to_be_bytes())
                            .with(2, &chain.priority.to_be_bytes())
                    })
                    .with_text(7, chain.kind),
            );
            for (description, rule) in &chain.rules {
                batch.push(
                    self.message(NEW_RULE, CREATE | APPEND)
                        .with_text(RULE_CHAIN, chain.name)
                        .with_nested(RULE_EXPRESSIONS, |message| {
                            rule.iter().fold(message, |message, expression| expression.put(message))
                        })
                        .with(RULE_DATA, &comment(description)),
                );
            }
        }
        let all: Vec<_> = forwards.iter().collect();
        let (first, rest) = all.split_at(all.len().min(ELEMENTS_MAX));
        if !first.is_empty() {
            batch.push(self.elements(NEW_ELEMENTS, CREATE, first));
        }
        transact(socket, batch)?;
        rest.chunks(ELEMENTS_MAX).try_for_each(|chunk| {
            let elements = self.elements(NEW_ELEMENTS, CREATE, chunk);
            transact(socket, vec![elements])
        })
    }

    pub(crate) fn remove(&self, socket: &Socket) -> io::Result<()> {
        let table = |kind| self.message(kind, CREATE);
        transact(socket, vec![table(NEW_TABLE), table(DELETE_TABLE)])
    }

    /// Removes and adds forwards atomically.
    pub(crate) fn change(&self, socket: &Socket, removed: &Forwards, with: &Forwards) -> io::Result<()> {
        let changes = [(DELETE_ELEMENTS, 0, removed), (NEW_ELEMENTS, CREATE, with)];
        let mut batch = Vec::new();
        for (kind, flags, forwards) in changes {
            let all: Vec<_> = forwards.iter().collect();
            batch.extend(all.chunks(ELEMENTS_MAX).map(|chunk| self.elements(kind, flags, chunk)));
        }
        match batch.is_empty() {
            true => Ok(()),
            false => transact(socket, batch),
        }
    }

    /// Replaces the set of CNI addresses for which the host forwards packets.
    pub(crate) fn exempt(&self, socket: &Socket, addresses: &[Ipv4Addr]) -> io::Result<()> {
        let set = |kind, flags| self.message(kind, flags).with_text(SET_NAME, CNI);
        let element = |list: Message, address: &Ipv4Addr| {
            list.with_nested(ELEMENT, |element| {
                element.with_nested(ELEMENT_KEY, |data| data.with(VALUE, &address.octets()))
            })
        };
        let additions = addresses
            .chunks(ELEMENTS_MAX)
            .map(|chunk| set(NEW_ELEMENTS, CREATE).with_nested(SET_ELEMENTS, |list| chunk.iter().fold(list, element)));
        transact(socket, [set(DELETE_ELEMENTS, 0)].into_iter().chain(additions).collect())
    }

    /// Returns the number of packets that [`CONTAINERS_ONLY_RULE`] has dropped, or `None` if the table lacks the rule.
    pub(crate) fn dropped_packets(&self, socket: &Socket) -> io::Result<Option<u64>> {
        let expected = comment(CONTAINERS_ONLY_RULE);
        let rule = self.rules(socket)?.into_iter().find(|rule| rule.comment == expected);
        Ok(rule.map(|rule| rule.packets))
    }

    fn rules(&self, socket: &Socket) -> io::Result<Vec<KernelRule>> {
        let rules = match socket.list(&self.message(GET_RULE, 0)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            rules => rules?,
        };
        Ok(rules.iter().filter_map(|rule| read_rule(rule, &self.name)).collect())
    }

    /// Returns true if the kernel's table has exactly the expected rules.
    pub(crate) fn is_intact(&self, socket: &Socket) -> io::Result<bool> {
        let found = self.rules(socket)?.into_iter();
        let mut found: Vec<_> = found.map(|rule| (rule.chain, rule.comment)).collect();
        let chains = self.chains();
        let chains = chains.iter().flat_map(|chain| {
            let rules = chain.rules.iter();
            rules.map(|(description, _)| (chain.name.to_owned(), comment(description)))
        });
        let mut expected: Vec<_> = chains.collect();
        found.sort_unstable();
        expected.sort_unstable();
        Ok(found == expected)
    }

    /// Reads the forwards from the kernel. Returns `None` if the table is missing.
    pub(crate) fn forwards(&self, socket: &Socket) -> io::Result<Option<Forwards>> {
        let request = self.message(GET_ELEMENTS, 0).with_text(SET_NAME, PORTS);
        let parts = match socket.list(&request) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            parts => parts?,
        };
        let mut forwards = Forwards::new();
        for part in &parts {
            let elements = part
                .get(FIXED_BYTES..)
                .and_then(|part| attribute(part, &[SET_ELEMENTS]));
            let elements = Attributes(elements.unwrap_or_default());
            forwards.extend(elements.filter_map(|(_, element)| read_element(element)));
        }
        Ok(Some(forwards))
    }

    /// `type inet_proto . inet_service : ipv4_addr . inet_service`
    fn map(&self) -> Message {
        const MAP: u32 = 8;
        // The type ids of the `nft` program, six bits each. The kernel only stores them.
        const PROTOCOL_AND_PORT: u32 = 12 << 6 | 13;
        const ADDRESS_AND_PORT: u32 = 7 << 6 | 13;
        let numbers = [
            (3, MAP),
            (4, PROTOCOL_AND_PORT),
            (SET_KEY_BYTES, 8),
            (6, ADDRESS_AND_PORT),
            (7, 8),
            (10, 1),
        ];
        self.set(PORTS, &numbers)
    }

    /// Starts a message about this table.
    fn message(&self, kind: u16, flags: u16) -> Message {
        message(kind, flags).with_text(TABLE, &self.name)
    }

    fn set(&self, name: &str, numbers: &[(u16, u32)]) -> Message {
        let set = self.message(NEW_SET, CREATE).with_text(SET_NAME, name);
        expression::with_numbers(set, numbers)
    }

    fn elements(&self, kind: u16, flags: u16, forwards: &[(&HostPort, &SocketAddrV4)]) -> Message {
        let message = self.message(kind, flags).with_text(SET_NAME, PORTS);
        message.with_nested(SET_ELEMENTS, |list| {
            forwards.iter().fold(list, |list, (port, to)| {
                let key = pair([port.protocol.number(), 0, 0, 0], port.port);
                list.with_nested(ELEMENT, |element| {
                    element
                        .with_nested(ELEMENT_KEY, |data| data.with(VALUE, &key))
                        .with_nested(ELEMENT_DATA, |data| {
                            data.with(VALUE, &pair(to.ip().octets(), to.port()))
                        })
                })
            })
        })
    }
}

/// Checks that the kernel supports nftables, and that this process may use it.
pub(crate) fn check_support(socket: &Socket) -> io::Result<()> {
    socket.list(&message(GET_TABLE, 0)).map(drop)
}

pub(crate) fn tables(socket: &Socket) -> io::Result<Vec<String>> {
    let tables = socket.list(&message(GET_TABLE, 0))?;
    let name = |table: &Vec<u8>| text(attribute(table.get(FIXED_BYTES..)?, &[TABLE]));
    Ok(tables.iter().filter_map(name).collect())
}

fn message(kind: u16, flags: u16) -> Message {
    Message::new(SUBSYSTEM << 8 | kind, flags, &IPV4)
}

/// Sends the messages as one atomic transaction.
fn transact(socket: &Socket, mut messages: Vec<Message>) -> io::Result<()> {
    let [high, low] = SUBSYSTEM.to_be_bytes();
    let batch_marker = |kind| Message::new(kind, 0, &[0, 0, high, low]);
    if let Some(last) = messages.last_mut() {
        last.add_flags(ACKNOWLEDGE);
    }
    messages.insert(0, batch_marker(BATCH_BEGIN));
    messages.push(batch_marker(BATCH_END));
    socket.request(messages)
}

/// Encodes a concatenation of two values, padded to four bytes each.
fn pair(first: [u8; 4], port: u16) -> [u8; 8] {
    let ([a, b, c, d], [high, low]) = (first, port.to_be_bytes());
    [a, b, c, d, high, low, 0, 0]
}

fn read_element(element: &[u8]) -> Option<(HostPort, SocketAddrV4)> {
    let value = |kind| attribute(element, &[kind, VALUE])?.first_chunk::<8>();
    let ([protocol, _, _, _, high, low, ..], [a, b, c, d, to_high, to_low, ..]) =
        (value(ELEMENT_KEY)?, value(ELEMENT_DATA)?);
    let port = HostPort {
        protocol: Protocol::from_number(*protocol)?,
        port: u16::from_be_bytes([*high, *low]),
    };
    let to = SocketAddrV4::new(Ipv4Addr::new(*a, *b, *c, *d), u16::from_be_bytes([*to_high, *to_low]));
    Some((port, to))
}

/// Returns `None` for a rule of another table.
fn read_rule(rule: &[u8], table: &str) -> Option<KernelRule> {
    let rule = rule.get(FIXED_BYTES..)?;
    let found = KernelRule {
        chain: text(attribute(rule, &[RULE_CHAIN]))?,
        comment: attribute(rule, &[RULE_DATA]).unwrap_or_default().to_vec(),
        packets: attribute(rule, &[RULE_EXPRESSIONS])
            .and_then(expression::packet_count)
            .unwrap_or(0),
    };
    (text(attribute(rule, &[TABLE]))? == table).then_some(found)
}

/// Encodes a comment as the `nft` program does: type, length, and NUL-terminated text.
fn comment(text: &str) -> Vec<u8> {
    let mut comment = vec![0, u8::try_from(text.len() + 1).unwrap_or(u8::MAX)];
    comment.extend(text.bytes().take(usize::from(u8::MAX) - 1));
    comment.push(0);
    comment
}

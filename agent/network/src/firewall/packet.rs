//! Sample packets of container traffic. They are traced through the host's firewall rules to find blocked traffic.

use std::net::{Ipv4Addr, SocketAddrV4};

use crate::links::{self, Interface};
use crate::ports::Protocol;
use crate::subnet::Subnet;

/// The source port of a request.
const EPHEMERAL_PORT: u16 = 49152;

/// The netfilter hooks at which firewalls filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hook {
    Forward,
    Input,
    Output,
}

/// A packet after destination NAT. A field that is `None` may have any value.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) protocol: Protocol,
    pub(super) from: Endpoint,
    pub(super) to: Endpoint,
    /// True for an established connection, false for the first packet.
    pub(super) is_reply: bool,
    pub(super) is_dnat: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Endpoint {
    pub(super) interface: Option<Interface>,
    pub(super) address: Option<Ipv4Addr>,
    pub(super) port: Option<u16>,
}

/// The traffic that the default network must carry.
#[derive(Debug)]
pub(crate) struct Traffic<'a> {
    pub(crate) subnet: Subnet,
    pub(crate) uplinks: &'a [Interface],
    /// The servers on the host that containers connect to: the agent and DNS. The `bool` is true if the server is
    /// reached through destination NAT.
    pub(crate) servers: Vec<(Protocol, SocketAddrV4, bool)>,
}

impl Traffic<'_> {
    /// Returns the flows of container traffic that pass a hook. A flow has one sample packet for each interface that it
    /// may use, and works if the firewall accepts any of them.
    pub(super) fn flows(&self, hook: Hook) -> Vec<Vec<Packet>> {
        let address = Ipv4Addr::from_bits(self.subnet.address().to_bits() + 1);
        let container = Endpoint {
            interface: Some(Interface {
                name: links::host_link_name(address),
                index: u32::MAX,
                ..Interface::default()
            }),
            address: Some(address),
            port: None,
        };
        let anywhere = Endpoint::default();
        match hook {
            Hook::Forward => {
                let outside = self.uplinks.iter().map(|uplink| Endpoint {
                    interface: Some(uplink.clone()),
                    ..Endpoint::default()
                });
                let outside: Vec<Endpoint> = outside.chain(self.uplinks.is_empty().then_some(anywhere)).collect();
                let outgoing = outside.iter().map(|other| Packet::request(&container, other, false));
                let published = outside.iter().map(|other| Packet::request(other, &container, true));
                let hairpin = Packet::request(&container, &container, true);
                let requests: [Vec<Packet>; 3] = [outgoing.collect(), published.collect(), vec![hairpin]];
                let replies = requests.iter().map(|flow| flow.iter().map(Packet::reply).collect());
                replies.chain(requests.iter().cloned()).collect()
            }
            Hook::Input => {
                let requests = self.servers.iter().map(|(protocol, server, is_dnat)| {
                    let server = Endpoint {
                        interface: None,
                        address: Some(*server.ip()),
                        port: Some(server.port()),
                    };
                    Packet {
                        protocol: *protocol,
                        ..Packet::request(&container, &server, *is_dnat)
                    }
                });
                let health_check = Packet::request(&anywhere, &container, false);
                requests
                    .chain([health_check.reply()])
                    .map(|packet| vec![packet])
                    .collect()
            }
            Hook::Output => vec![vec![Packet::request(&anywhere, &container, false)]],
        }
    }
}

impl Packet {
    pub(super) fn request(from: &Endpoint, to: &Endpoint, is_dnat: bool) -> Self {
        Packet {
            protocol: Protocol::Tcp,
            from: Endpoint {
                port: Some(EPHEMERAL_PORT),
                ..from.clone()
            },
            to: to.clone(),
            is_reply: false,
            is_dnat,
        }
    }

    fn reply(&self) -> Self {
        Packet {
            from: self.to.clone(),
            to: self.from.clone(),
            is_reply: true,
            ..*self
        }
    }

    /// The bit of the connection's state, which nftables and xtables share.
    pub(super) fn state(&self) -> u16 {
        const ESTABLISHED: u16 = 2;
        const NEW: u16 = 8;
        if self.is_reply { ESTABLISHED } else { NEW }
    }
}

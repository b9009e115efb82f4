//! The layout of the BPF map of private ports. One prefix trie holds entries of all kinds.
//!
//! | bytes of a value | content |
//! |---|---|
//! | 0 to 7 | a number, whose meaning depends on the [`Kind`] |
//! | 8 to 11 | of a container: 1 if it has its own network |
//! | 16 to 39 | of a container: the count of its refused attempts, and the port and the address of the last |
//! | 40 to 63 | the same for the packets that its private ports have refused, with the source address |

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use proffer_proto::internal::private_ports::Cidr;
use proffer_shim::bpf::trie;

use crate::spec::Refusals;

/// Offsets in a key.
pub(super) const KIND: i16 = 4;
pub(super) const KEY_PORT: i16 = 6;
pub(super) const ID: i16 = 8;
pub(super) const ADDRESS: i16 = 16;
/// The bits of a key before its address.
pub(super) const FIXED_BITS: u8 = 96;

/// Offsets in a value.
pub(super) const OWN_NETWORK: i16 = 8;
pub(super) const OUTGOING: i16 = 16;
pub(super) const INCOMING: i16 = 40;

/// The kinds of entries. They are added in this order, so that a partial change admits nothing that it should not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// By the cgroup of a container or pod: the hash of its role.
    Container,
    /// By the hash of a list of roles, and that of a role in place of the address: the list covers the role.
    Allowed,
    /// By port and address: the hash of the roles that may connect to it.
    Endpoint,
    /// By source address: the version of this agent's table that the host at this address enforces.
    Peer,
    /// By cgroup, port and destination address: the version that a peer needs.
    Server,
    /// By cgroup, port and source address: nonzero if `allow.networks` covers the address.
    Network,
    /// By port: some container has a [`Kind::Server`] entry for it. Spares other ports the search for their cgroup.
    Port,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    kind: Kind,
    port: u16,
    id: u64,
    /// IPv4 addresses are mapped.
    address: [u8; 16],
    bits: u8,
}

pub(super) type Entries = BTreeMap<Key, u64>;

impl Key {
    /// Creates a key that matches all addresses.
    pub(super) fn new(kind: Kind, port: u16, id: u64) -> Self {
        Key {
            kind,
            port,
            id,
            address: [0; 16],
            bits: 0,
        }
    }

    pub(super) fn allowed(roles: u64, role: u64) -> Self {
        let mut key = Key::new(Kind::Allowed, 0, roles);
        key.address[..8].copy_from_slice(&role.to_ne_bytes());
        Key { bits: 128, ..key }
    }

    /// Restricts the key to a block of addresses.
    pub(super) fn at(self, block: Cidr) -> Self {
        let (address, bits) = match block.address {
            IpAddr::V4(address) => (address.to_ipv6_mapped().octets(), block.bits + 96),
            IpAddr::V6(address) => (address.octets(), block.bits),
        };
        Key { address, bits, ..self }
    }

    pub(super) fn encode(self) -> trie::Key {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&u32::from(FIXED_BITS + self.bits).to_ne_bytes());
        bytes[KIND as usize..][..2].copy_from_slice(&(self.kind as u16).to_ne_bytes());
        bytes[KEY_PORT as usize..][..2].copy_from_slice(&self.port.to_ne_bytes());
        bytes[ID as usize..][..8].copy_from_slice(&self.id.to_ne_bytes());
        bytes[ADDRESS as usize..].copy_from_slice(&self.address);
        bytes
    }
}

pub(super) fn value(number: u64, has_own_network: bool) -> trie::Value {
    let mut bytes = [0; 64];
    bytes[..8].copy_from_slice(&number.to_ne_bytes());
    bytes[OWN_NETWORK as usize] = has_own_network.into();
    bytes
}

/// Decodes the refusals at [`OUTGOING`] or [`INCOMING`].
pub(super) fn refusals(value: &trie::Value, offset: i16) -> Option<Refusals> {
    let (count, rest) = value[offset as usize..].split_first_chunk()?;
    let (port, rest) = rest.split_first_chunk()?;
    let address: &[u8; 16] = rest.first_chunk()?;
    let refusals = Refusals {
        count: u32::from_ne_bytes(*count),
        port: u32::from_ne_bytes(*port) as u16,
        address: Ipv6Addr::from(*address).to_canonical(),
    };
    (refusals.count > 0).then_some(refusals)
}

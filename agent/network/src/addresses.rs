//! The addresses of the host's interfaces: rtnetlink(7).

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use crate::links::{self, HOST_ADDRESS};
use crate::netlink::{Message, attribute};

const GET_ADDRESS: u16 = 22;
/// `struct ifaddrmsg` for all families.
const HEADER: [u8; 8] = [0; 8];
/// `IFA_*`. On a point-to-point link, `ADDRESS` is that of the other end.
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;

/// Returns the addresses that can identify this host to others: all but loopback, IPv6 link-local, and
/// [`HOST_ADDRESS`].
pub fn host_addresses() -> io::Result<BTreeSet<IpAddr>> {
    let messages = links::open()?.list(&Message::new(GET_ADDRESS, 0, &HEADER))?;
    let is_shared = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.is_loopback() || *address == HOST_ADDRESS,
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
    };
    let addresses = messages.iter().filter_map(|message| read(message));
    Ok(addresses.filter(|address| !is_shared(address)).collect())
}

fn read(message: &[u8]) -> Option<IpAddr> {
    let attributes = message.get(HEADER.len()..)?;
    let bytes = attribute(attributes, &[LOCAL]).or_else(|| attribute(attributes, &[ADDRESS]))?;
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

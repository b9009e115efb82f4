//! The DNS server for service discovery.
//!
//! It is authoritative for one zone and refuses all other queries. Each query is answered from the latest instance
//! addresses, so an answer in a client's cache is at most one TTL old. [`zone`] defines the names, [`message`] the wire
//! format and `server` the sockets. The server has its own thread, so that heavy query load cannot delay the scheduler.

pub mod message;
mod server;
pub mod zone;

use std::net::{IpAddr, SocketAddr};

use proffer_proto::Rejection;

pub(crate) use server::Server;
pub use zone::Zone;

/// The configuration of the DNS server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsConfig {
    /// The UDP and TCP address. With port 0 the kernel chooses one port for both.
    pub address: SocketAddr,
    /// The zone name, without a trailing dot.
    pub domain: String,
    /// The TTL of all records.
    pub ttl_seconds: u32,
}

impl DnsConfig {
    /// Serves the zone `proffer` with a TTL of five seconds.
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            domain: "proffer".to_owned(),
            ttl_seconds: 5,
        }
    }

    /// Builds the zone for a scheduler with the default `role`, whose server listens at `listen`.
    pub(crate) fn zone(&self, role: &str, listen: IpAddr) -> Result<Zone, Rejection> {
        Zone::new(&self.domain, role, self.ttl_seconds, server_addresses(listen))
    }
}

/// The addresses for the server's own `ns` record. For a wildcard address, these are the host's default source
/// addresses.
fn server_addresses(listen: IpAddr) -> Vec<IpAddr> {
    if !listen.is_unspecified() {
        return vec![listen];
    }
    // Connecting a UDP socket sends nothing, but selects a source address. The targets are documentation addresses.
    let routes = [("0.0.0.0:0", "192.0.2.1:53"), ("[::]:0", "[2001:db8::1]:53")];
    let routes = routes
        .iter()
        .filter(|(from, _)| listen.is_ipv6() || !from.starts_with('['));
    let address = |(from, to): &(&str, &str)| {
        let socket = std::net::UdpSocket::bind(from).ok()?;
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    routes.filter_map(address).collect()
}

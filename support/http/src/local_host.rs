//! Checks whether an address belongs to this host, so that traffic to it crosses no network.

use std::net::{IpAddr, UdpSocket};

/// Returns true for a loopback address, or one of this host's interfaces.
pub fn is_local(address: IpAddr) -> bool {
    let address = address.to_canonical();
    // With `ip_nonlocal_bind`, any address can be bound, but not connected from. Neither call sends a packet.
    let is_usable = |socket: UdpSocket| socket.local_addr().and_then(|own| socket.connect(own));
    address.is_loopback() || UdpSocket::bind((address, 0)).and_then(is_usable).is_ok()
}

/// Returns true if `host:port` resolves only to addresses of this host.
pub async fn resolves_locally(address: &str) -> bool {
    let found = tokio::net::lookup_host(address).await;
    found.is_ok_and(|mut found| found.all(|address| is_local(address.ip())))
}

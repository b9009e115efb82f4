//! Detection of the IP address at which others reach this host and its tasks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Addresses that are reserved for documentation (RFC 5737, RFC 3849). No host has a specific route to them, so they
/// select the default route.
const DEFAULT_ROUTE_PROBES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Returns the host's address: the first configured name in `names` that is an IP address, or else the `listen`
/// address. If `listen` is a wildcard, returns the source address of the route to the masters, or of the default route.
pub(super) fn detect_address(names: [Option<&str>; 2], listen: IpAddr, masters: &[String]) -> IpAddr {
    let mut literal = names.into_iter().flatten();
    let literal = literal.find_map(|name| name.trim_matches(['[', ']']).parse().ok());
    if let Some(address) = literal.or(Some(listen).filter(|address| !address.is_unspecified())) {
        return address;
    }
    let masters = masters.iter().filter_map(|master| master.parse().ok());
    let masters = masters.filter(|master: &SocketAddr| !master.ip().is_loopback());
    let default_route = DEFAULT_ROUTE_PROBES.map(|address| SocketAddr::new(address, 9));
    let found = masters.chain(default_route).find_map(source_address);
    found.unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns the source address of the route to `destination`. Sends no packet.
fn source_address(destination: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match destination {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(destination).ok()?;
    let source = socket.local_addr().ok()?.ip();
    (!source.is_unspecified()).then_some(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configured_address_takes_precedence_over_detection() {
        let listen = "10.0.0.7".parse().unwrap();
        let address = |names, listen| detect_address(names, listen, &[]).to_string();
        assert_eq!(address([Some("192.0.2.9"), Some("node1")], listen), "192.0.2.9");
        assert_eq!(address([None, Some("[2001:db8::7]")], listen), "2001:db8::7");
        assert_eq!(address([Some("node1.example.org"), Some("node1")], listen), "10.0.0.7");
        // Depends on the host.
        let found = detect_address(
            [None, Some("node1")],
            Ipv4Addr::UNSPECIFIED.into(),
            &["127.0.0.1:5050".to_owned()],
        );
        assert!(!found.is_unspecified());
    }
}

//! Detection of the IP address at which others reach this host and its tasks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

/// Addresses that are reserved for documentation (RFC 5737, RFC 3849). No host has a specific route to them, so they
/// select the default route.
const DEFAULT_ROUTE_PROBES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Returns the addresses of this host that its name resolves to, IPv4 first.
pub(super) fn published_addresses(hostname: &str) -> Vec<IpAddr> {
    let resolved = (hostname.trim_matches(['[', ']']), 0).to_socket_addrs();
    let own = resolved.into_iter().flatten().map(|address| address.ip());
    let mut own: Vec<IpAddr> = own.filter(|ip| UdpSocket::bind((*ip, 0)).is_ok()).collect();
    // The resolver may report it for the links that an agent before 0.1.4 has created.
    own.retain(|ip| *ip != proffer_network::HOST_ADDRESS);
    own.sort_by_key(IpAddr::is_ipv6);
    own
}

/// Returns the host's address: the first configured name in `names` that is an IP address, or else a `published` address
/// other than loopback, or else the `listen` address. If that is a wildcard, returns the source address of the route to
/// the masters, or of the default route.
pub(super) fn detect_address(
    names: [Option<&str>; 2],
    published: &[IpAddr],
    listen: IpAddr,
    masters: &[String],
) -> IpAddr {
    let mut literal = names.into_iter().flatten();
    let literal = literal.find_map(|name| name.trim_matches(['[', ']']).parse().ok());
    let published = published.iter().copied().filter(|ip| !ip.is_loopback());
    let published = published.min_by_key(|ip| *ip != listen);
    if let Some(address) = literal
        .or(published)
        .or(Some(listen).filter(|address| !address.is_unspecified()))
    {
        return address;
    }
    let default_route = DEFAULT_ROUTE_PROBES.map(|address| SocketAddr::new(address, 9));
    let found = remote_masters(masters).chain(default_route).find_map(source_address);
    found.unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Warns if the agent listens on loopback while its master does not, so that the cluster may span several hosts.
pub(super) fn warn_of_loopback(listen: SocketAddr, masters: &[String]) {
    if listen.ip().is_loopback()
        && let Some(master) = remote_masters(masters).next()
    {
        let remedy = SocketAddr::new(
            source_address(master).unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            listen.port(),
        );
        tracing::warn!(
            %listen,
            %master,
            "the agent listens on loopback, but its master does not, so logs, exec and its tasks are unreachable from \
             other hosts; restart it with `--listen {remedy}`"
        );
    }
}

/// Resolves the masters, and returns their addresses other than loopback.
fn remote_masters(masters: &[String]) -> impl Iterator<Item = SocketAddr> {
    let resolved = masters
        .iter()
        .flat_map(|master| master.to_socket_addrs().into_iter().flatten());
    resolved.filter(|master| !master.ip().is_loopback())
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
        let address = |names, listen| detect_address(names, &[], listen, &[]).to_string();
        assert_eq!(address([Some("192.0.2.9"), Some("node1")], listen), "192.0.2.9");
        assert_eq!(address([None, Some("[2001:db8::7]")], listen), "2001:db8::7");
        assert_eq!(address([Some("node1.example.org"), Some("node1")], listen), "10.0.0.7");
        // Depends on the host.
        let found = detect_address(
            [None, Some("node1")],
            &[],
            Ipv4Addr::UNSPECIFIED.into(),
            &["127.0.0.1:5050".to_owned()],
        );
        assert!(!found.is_unspecified());
    }

    #[test]
    fn the_host_name_gives_the_address_unless_it_resolves_to_loopback() {
        let address = |published: &[&str], listen: &str| {
            let published: Vec<IpAddr> = published.iter().map(|ip| ip.parse().unwrap()).collect();
            detect_address([None, Some("node1")], &published, listen.parse().unwrap(), &[]).to_string()
        };
        assert_eq!(address(&["10.0.0.1", "10.0.0.2"], "0.0.0.0"), "10.0.0.1");
        assert_eq!(address(&["10.0.0.1", "10.0.0.2"], "10.0.0.2"), "10.0.0.2");
        assert_eq!(address(&["10.0.0.1"], "10.0.0.7"), "10.0.0.1");
        assert_eq!(address(&["127.0.1.1"], "10.0.0.7"), "10.0.0.7");
        assert_eq!(published_addresses("localhost")[0], Ipv4Addr::LOCALHOST);
        assert!(published_addresses("192.0.2.9").is_empty(), "it is another host's");
    }
}

//! Parsing, overlap checks and bind probes for a proxy's listen addresses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

/// Parses `PORT`, `IPV4:PORT` or `[IPV6]:PORT`. The address `*`, or none, means 0.0.0.0.
pub(crate) fn parse(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.rsplit_once(':').unwrap_or(("*", text));
    let port = port.parse().ok().filter(|_| !port.starts_with(['0', '+']))?;
    let address = match address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inner) => IpAddr::V6(inner.parse().ok()?),
        None if address == "*" => Ipv4Addr::UNSPECIFIED.into(),
        None => IpAddr::V4(address.parse().ok()?),
    };
    // Reject IPv4-mapped addresses too: `[::ffff:127.0.0.1]` would be a second spelling of 127.0.0.1.
    let is_unicast = address.to_canonical() == address && !address.is_multicast() && address != Ipv4Addr::BROADCAST;
    is_unicast.then(|| SocketAddr::new(address, port))
}

/// Parses the template parameter `http`, such as `443 ssl` or `:80,localhost:81`. The parameter gives the addresses of
/// the *shared listener*, at which the proxy routes requests to services by host name.
///
/// An address that is not an IP literal is treated as a wildcard.
pub(super) fn shared(value: &str) -> Vec<SocketAddr> {
    let addresses = value.split_whitespace().next().unwrap_or_default().split(',');
    let wildcard_address = |port: &str| {
        Some(SocketAddr::new(
            std::net::Ipv6Addr::UNSPECIFIED.into(),
            port.parse().ok()?,
        ))
    };
    // nginx listens at port 80 if an address has no port.
    let parse_lenient = |text: &str| {
        parse(text)
            .or_else(|| wildcard_address(text.rsplit(':').next()?))
            .or_else(|| parse(&format!("{text}:80")))
    };
    addresses.filter_map(parse_lenient).collect()
}

/// Returns true if two listeners could get the same connection. A wildcard covers both address families, as in HAProxy.
pub(super) fn overlap(first: SocketAddr, second: SocketAddr) -> bool {
    let is_wildcard = first.ip().is_unspecified() || second.ip().is_unspecified();
    first.port() == second.port() && (is_wildcard || first.ip() == second.ip())
}

/// Returns true if an nginx or HAProxy configuration has this listener.
pub(super) fn is_in(configuration: &str, address: SocketAddr) -> bool {
    configuration.lines().any(|line| {
        let mut words = line.split([' ', '\t', ';']).filter(|word| !word.is_empty());
        let is_listener = matches!(words.next(), Some("listen" | "bind"));
        is_listener && words.next().and_then(|word| parse(word.trim_start_matches(':'))) == Some(address)
    })
}

/// Tests whether the address can be bound. A permission error is ignored, because the proxy may be privileged.
pub(super) fn probe(address: SocketAddr) -> io::Result<()> {
    match TcpListener::bind(address) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shared_listener_is_found_in_the_syntax_of_both_proxies() {
        for (value, taken, free) in [
            ("80", "127.0.0.1:80", "81"),
            ("443 ssl http2", "[::1]:443", "80"),
            (":80,localhost:81 ssl", "10.0.0.1:81", "82"),
            ("10.0.0.1:80", "0.0.0.0:80", "10.0.0.2:80"),
            ("10.0.0.1", "[::]:80", "81"),
        ] {
            let overlaps = |text| {
                shared(value)
                    .into_iter()
                    .any(|first| overlap(first, parse(text).unwrap()))
            };
            assert!(overlaps(taken) && !overlaps(free), "{value}");
        }
        assert!(shared("off").is_empty() && shared("unix:/run/a.sock").is_empty());
    }
}

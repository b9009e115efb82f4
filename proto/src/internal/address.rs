//! Addresses of the form `host:port`, and the names under which processes pass addresses on.

use std::fmt::Display;
use std::net::{IpAddr, Ipv6Addr};

/// The gRPC metadata with which an agent asks for the addresses of the masters and the DNS servers.
pub const MEMBERS_METADATA: &str = "proffer-members";
/// The environment variable in which a task gets the masters that its agent knows.
pub const KNOWN_MASTERS_VARIABLE: &str = "PROFFER_KNOWN_MASTERS";
/// The attribute of an agent whose address is an IPv6 address.
pub const IPV6_ATTRIBUTE: &str = "ipv6-address";

/// Returns `host:port`, with brackets around an IPv6 address.
pub fn join(host: &str, port: impl Display) -> String {
    if host.parse::<Ipv6Addr>().is_ok() {
        return format!("[{host}]:{port}");
    }
    format!("{host}:{port}")
}

/// Returns the host of `host:port`, without brackets.
pub fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

/// Returns true if `host:port` leads each machine to itself. No name is resolved.
pub fn is_loopback(address: &str) -> bool {
    let host = host(address);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ipv6_address_gets_brackets() {
        for (name, joined) in [("n1", "n1:7"), ("10.0.0.1", "10.0.0.1:7"), ("fd66::1", "[fd66::1]:7")] {
            assert_eq!(join(name, 7), joined);
            assert_eq!(host(joined), name);
        }
        assert_eq!(join("[fd66::1]", 7), "[fd66::1]:7");
    }
}

//! The Unix user of a TCP peer on this host, from the kernel's socket tables: proc_net(5).

use std::fs;
use std::net::{IpAddr, SocketAddr};

use crate::platform;

const ESTABLISHED: &str = "01";

/// Returns true if this process's user owns the socket at `peer` that is connected to `port`. Only Linux has the
/// tables, so on other systems the result is always false.
pub(super) fn is_own(peer: SocketAddr, port: u16) -> bool {
    let Some(uid) = platform::proc_uid() else {
        return false;
    };
    // Search both tables: an IPv4 peer may use an IPv6 socket with an IPv4-mapped address.
    let mut tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .flat_map(fs::read_to_string);
    tables.find_map(|table| owner(&table, peer, port)) == Some(uid)
}

fn owner(table: &str, peer: SocketAddr, port: u16) -> Option<u32> {
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, ESTABLISHED, _, _, _, uid, ..] = fields[..] else {
            return None;
        };
        let is_peer = address(local)? == (peer.ip().to_canonical(), peer.port()) && address(remote)?.1 == port;
        is_peer.then(|| uid.parse().ok())?
    })
}

/// Parses `0100007F:1F90`. The address consists of 32-bit words in the host's byte order.
fn address(text: &str) -> Option<(IpAddr, u16)> {
    let (ip, port) = text.split_once(':')?;
    let word = |start| u32::from_str_radix(ip.get(start..start + 8)?, 16).ok();
    let words: Option<Vec<u32>> = (0..ip.len()).step_by(8).map(word).collect();
    let bytes: Vec<u8> = words?.into_iter().flat_map(u32::to_ne_bytes).collect();
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_established_connection_to_the_port_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let peer = client.local_addr().unwrap();
        assert!(is_own(peer, server.port()));
        assert!(!is_own(peer, server.port() ^ 1) && !is_own(server, 0));
    }

    #[test]
    fn malformed_addresses_are_rejected() {
        for text in [
            "",
            ":",
            "0100007F",
            "0100007:50",
            "0100007F00:50",
            "0100007F:10000",
            "ä100007F:50",
        ] {
            assert_eq!(address(text), None, "{text}");
        }
    }
}

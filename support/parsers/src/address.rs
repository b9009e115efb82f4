//! Parser for listen addresses.

use std::net::SocketAddr;

/// Parses an IP address and a port: `127.0.0.1:5050`, `[::1]:5050`.
pub fn listening_address(text: &str) -> Result<SocketAddr, String> {
    let expected = "expected an IP address and a port, such as 127.0.0.1:5050 or 0.0.0.0:5050";
    text.trim().parse().map_err(|_| expected.to_owned())
}

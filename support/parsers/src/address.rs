//! Addresses to listen on.

use std::net::SocketAddr;

/// Reads an IP address and a port: `127.0.0.1:5050`, `[::1]:5050`.
///
/// # Errors
/// What would be accepted.
pub fn listening_address(text: &str) -> Result<SocketAddr, String> {
    let accepted = "an IP address and a port, such as 127.0.0.1:5050 or 0.0.0.0:5050, is accepted";
    text.trim().parse().map_err(|_| accepted.to_owned())
}

//! Reservation of TCP ports for processes that have not started yet.

use std::io::{Error, ErrorKind};
use std::net::SocketAddr;

use tokio::net::TcpSocket;

use super::process::LocalError;

/// A port that is bound but not listened on.
///
/// The socket sets SO_REUSEADDR, as the standard library's listeners do. Linux then lets another process bind the port
/// and listen on it, but never assigns it as an ephemeral port. So the port stays reserved while that process restarts.
#[derive(Debug)]
pub(crate) struct ReservedPort {
    pub(super) address: SocketAddr,
    _socket: TcpSocket,
}

impl ReservedPort {
    /// Reserves `count` consecutive ports from `listen`, or arbitrary ones for port 0.
    pub(crate) fn consecutive(listen: &str, count: usize) -> Result<Vec<Self>, LocalError> {
        let failed = |source| LocalError::Port {
            address: listen.to_owned(),
            source,
        };
        let first: SocketAddr = listen
            .parse()
            .map_err(|_| failed(Error::new(ErrorKind::InvalidInput, "expected IP:PORT")))?;
        if first.ip().is_unspecified() && count > 1 {
            let text = "several masters need a specific IP address, not 0.0.0.0";
            return Err(failed(Error::new(ErrorKind::InvalidInput, text)));
        }
        let port = |offset: usize| match first.port() {
            0 => Some(0),
            first => u16::try_from(offset).ok().and_then(|offset| first.checked_add(offset)),
        };
        (0..count)
            .map(|offset| {
                let port = port(offset).ok_or_else(|| {
                    failed(Error::new(
                        ErrorKind::InvalidInput,
                        "the consecutive ports would exceed 65535",
                    ))
                })?;
                let address = SocketAddr::new(first.ip(), port);
                Self::reserve(address).map_err(|source| LocalError::Port {
                    address: address.to_string(),
                    source,
                })
            })
            .collect()
    }

    fn reserve(address: SocketAddr) -> std::io::Result<Self> {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(ReservedPort {
            address: socket.local_addr()?,
            _socket: socket,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_reserved_port_refuses_connections_and_can_be_bound_repeatedly() {
        let reserved = ReservedPort::consecutive("127.0.0.1:0", 3).expect("three free ports");
        for port in &reserved {
            for _ in 0..2 {
                let refused = TcpStream::connect(port.address).expect_err("nobody listens");
                assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
                let listener = TcpListener::bind(port.address).expect("the owner may listen");
                TcpStream::connect(port.address).expect("somebody listens");
                drop(listener);
            }
        }
    }

    #[test]
    fn the_error_names_a_port_that_is_in_use() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let error = ReservedPort::consecutive(&address, 1).expect_err("in use");
        assert!(error.to_string().contains(&address), "{error}");
        assert!(ReservedPort::consecutive("0.0.0.0:5050", 3).is_err());
        assert!(ReservedPort::consecutive("localhost", 1).is_err());
        assert!(ReservedPort::consecutive("127.0.0.1:65534", 3).is_err());
    }
}

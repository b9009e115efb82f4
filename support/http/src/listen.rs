//! A TCP listener with a large accept backlog.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket};

/// The accept backlog. Linux caps it at `net.core.somaxconn`.
const BACKLOG: u32 = 65_535;

/// Binds a listener like [`TcpListener::bind`], but with a large backlog. The usual backlog of 128 is too small,
/// because all agents connect to a new leader at once, and all clients with a watch connect to a new scheduler. A
/// client that finds the backlog full is delayed by a second or more.
///
/// # Errors
/// The address is in use, or is not local.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    #[tokio::test]
    async fn the_backlog_holds_hundreds_of_connections() {
        let listener = super::listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(20));
        (0..300).map(connect).collect::<Result<Vec<_>, _>>().unwrap();
    }
}

//! The differences between platforms. The scheduler runs only on Linux. On macOS and Windows, clients use this crate for
//! specifications and proxy configurations.

#[cfg(target_os = "linux")]
mod udp;

use std::io;

#[cfg(target_os = "linux")]
pub(crate) use {self::udp::UdpEndpoint, rustix::net::sockopt::set_tcp_user_timeout};

#[cfg(not(target_os = "linux"))]
pub(crate) use self::unsupported::{UdpEndpoint, set_tcp_user_timeout};

/// Creates the pipe for the output of a shell command. Only the reading end is non-blocking.
#[cfg(unix)]
pub(crate) fn shell_pipe() -> io::Result<(io::PipeWriter, tokio::net::unix::pipe::Receiver)> {
    let (writer, reader) = tokio::net::unix::pipe::pipe()?;
    Ok((writer.into_blocking_fd()?.into(), reader))
}

#[cfg(windows)]
pub(crate) fn shell_pipe() -> io::Result<(io::PipeWriter, tokio::net::windows::named_pipe::NamedPipeClient)> {
    let text = "check and reload commands need /bin/sh, which Windows lacks";
    Err(io::Error::new(io::ErrorKind::Unsupported, text))
}

#[cfg(not(target_os = "linux"))]
mod unsupported {
    use std::io::{Error, ErrorKind, Result};
    use std::net::{SocketAddr, UdpSocket};

    /// The socket of the DNS server, which cannot be created.
    #[derive(Debug)]
    pub(crate) enum UdpEndpoint {}

    #[derive(Clone, Copy, Debug)]
    pub(crate) struct Client {
        pub(crate) address: SocketAddr,
    }

    impl UdpEndpoint {
        pub(crate) fn new(_socket: UdpSocket) -> Result<Self> {
            Err(Error::new(ErrorKind::Unsupported, "the DNS server runs only on Linux"))
        }

        pub(crate) async fn receive(&self, _buffer: &mut [u8]) -> Result<(usize, Client)> {
            match *self {}
        }

        pub(crate) async fn reply(&self, _response: &[u8], _client: Client) -> Result<()> {
            match *self {}
        }
    }

    pub(crate) fn set_tcp_user_timeout(_stream: &tokio::net::TcpStream, _timeout_ms: u32) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}

//! A tunnel for connections that the client library cannot make itself: to brokers whose certificates it rejects
//! although `tls.ca` covers them, and with a limit on [API versions](super::api_versions).
//!
//! The library supports SOCKS5 proxies (RFC 1928). So it connects in plaintext to an in-process proxy on loopback, and
//! the proxy connects to the broker, with TLS if that is configured. A random password (RFC 1929) keeps other processes
//! from using the job's client certificate.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use krafka::ProxyConfig;
use parking_lot::Mutex;
use proffer_identity::sha256;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio_rustls::TlsConnector;

use super::api_versions;

const USER: &str = "proffer";
const VERSION: u8 = 5;
const METHOD_PASSWORD: u8 = 2;
const BUFFER_BYTES: usize = 64 << 10;
/// The pause after a failed `accept`, such as for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The proxy. It accepts connections until it is dropped.
#[derive(Debug)]
pub(super) struct Tunnel {
    pub(super) proxy: ProxyConfig,
    failure: Arc<Mutex<Option<io::Error>>>,
    listener: AbortHandle,
}

impl Tunnel {
    /// Listens on the current runtime. Each side of a connection has `timeout` for its handshake.
    pub(super) async fn open(tls: Option<ClientConfig>, timeout: Duration) -> io::Result<Tunnel> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let password = u128::from_be_bytes(proffer_identity::random()).to_string();
        let proxy = ProxyConfig::with_credentials(listener.local_addr()?.to_string(), USER, &password);
        let failure = Arc::default();
        let relay = Relay {
            connector: tls.map(|config| TlsConnector::from(Arc::new(config))),
            password_hash: sha256(password.as_bytes()),
            timeout,
            failure: Arc::clone(&failure),
        };
        let listener = tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((client, _)) => drop(tokio::spawn(relay.clone().run(client))),
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                }
            }
        });
        Ok(Tunnel {
            proxy,
            failure,
            listener: listener.abort_handle(),
        })
    }

    /// The error of the last failed broker connection, which SOCKS cannot pass to the library.
    pub(super) fn take_failure(&self) -> Option<io::Error> {
        self.failure.lock().take()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

trait BrokerStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> BrokerStream for S {}

#[derive(Clone)]
struct Relay {
    connector: Option<TlsConnector>,
    password_hash: [u8; 32],
    timeout: Duration,
    failure: Arc<Mutex<Option<io::Error>>>,
}

impl Relay {
    async fn run(self, mut client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let (host, port) = tokio::time::timeout(self.timeout, self.read_request(&mut client)).await??;
        let connected = tokio::time::timeout(self.timeout, self.connect(&host, port)).await;
        let reply = |code: u8| [VERSION, code, 0, 1, 0, 0, 0, 0, 0, 0];
        match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(mut broker) => {
                client.write_all(&reply(0)).await?;
                api_versions::relay_handshake(&mut client, &mut broker).await?;
                let copied =
                    tokio::io::copy_bidirectional_with_sizes(&mut client, &mut broker, BUFFER_BYTES, BUFFER_BYTES);
                copied.await.map(drop)
            }
            Err(error) => {
                tracing::warn!(host, port, %error, "failed to connect to a Kafka broker");
                *self.failure.lock() = Some(error);
                client.write_all(&reply(1)).await
            }
        }
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<Box<dyn BrokerStream>> {
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        // Use keepalive, as the library does, to detect dead peers.
        rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
        let Some(connector) = &self.connector else {
            return Ok(Box::new(stream));
        };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(connector.connect(name, stream).await?))
    }

    /// Authenticates the client, and returns the host and port that it asks for.
    async fn read_request(&self, client: &mut TcpStream) -> io::Result<(String, u16)> {
        let require = |is_met: bool| is_met.then_some(()).ok_or(io::ErrorKind::PermissionDenied);
        require(client.read_u8().await? == VERSION && read_field(client).await?.contains(&METHOD_PASSWORD))?;
        client.write_all(&[VERSION, METHOD_PASSWORD]).await?;
        require(client.read_u8().await? == 1 && read_field(client).await? == USER.as_bytes())?;
        // Comparing hashes leaks nothing by its timing.
        require(sha256(&read_field(client).await?) == self.password_hash)?;
        client.write_all(&[1, 0]).await?;
        // The version, the command CONNECT, a reserved byte, and the type of the address.
        let host = match client.read_u32().await?.to_be_bytes() {
            [VERSION, 1, 0, 1] => Ipv4Addr::from(client.read_u32().await?).to_string(),
            [VERSION, 1, 0, 3] => String::from_utf8(read_field(client).await?).map_err(io::Error::other)?,
            [VERSION, 1, 0, 4] => Ipv6Addr::from(client.read_u128().await?).to_string(),
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        Ok((host, client.read_u16().await?))
    }
}

/// Reads a field with a one-byte length prefix.
async fn read_field(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut field = vec![0; client.read_u8().await?.into()];
    client.read_exact(&mut field).await?;
    Ok(field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_without_the_password_is_disconnected() {
        let tunnel = Tunnel::open(None, Duration::from_secs(60)).await.unwrap();
        for (sent, answered) in [
            (&b"\x05\x01\x00"[..], &b""[..]),
            (b"\x05\x01\x02\x01\x07proffer\x05guess", b"\x05\x02"),
            (b"\x05\x01\x02\x01\x07proffer\x00", b"\x05\x02"),
        ] {
            let mut client = TcpStream::connect(tunnel.proxy.address()).await.unwrap();
            client.write_all(sent).await.unwrap();
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).await.unwrap();
            assert_eq!(answer, answered);
        }
    }
}

//! A TLS tunnel for brokers whose certificates the client library rejects although `tls.ca` covers them.
//!
//! The library accepts no custom certificate verifier, but supports SOCKS5 proxies (RFC 1928). So it connects in
//! plaintext to an in-process proxy on loopback, and the proxy opens the TLS connection to the broker. A random
//! password (RFC 1929) keeps other processes from using the job's client certificate.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use krafka::ProxyConfig;
use parking_lot::Mutex;
use proffer_identity::sha256;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio_rustls::TlsConnector;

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
    pub(super) async fn open(config: ClientConfig, timeout: Duration) -> io::Result<Tunnel> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let password = u128::from_be_bytes(proffer_identity::random()).to_string();
        let proxy = ProxyConfig::with_credentials(listener.local_addr()?.to_string(), USER, &password);
        let failure = Arc::default();
        let relay = Relay {
            connector: TlsConnector::from(Arc::new(config)),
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

#[derive(Clone)]
struct Relay {
    connector: TlsConnector,
    password_hash: [u8; 32],
    timeout: Duration,
    failure: Arc<Mutex<Option<io::Error>>>,
}

impl Relay {
    async fn run(self, mut client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let (host, port) = tokio::time::timeout(self.timeout, self.read_request(&mut client)).await??;
        let connect = async {
            let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
            let stream = TcpStream::connect((host.as_str(), port)).await?;
            stream.set_nodelay(true)?;
            // Use keepalive, as the library does, to detect dead peers.
            rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
            self.connector.connect(name, stream).await
        };
        let connected = tokio::time::timeout(self.timeout, connect).await;
        let reply = |code: u8| [VERSION, code, 0, 1, 0, 0, 0, 0, 0, 0];
        match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(mut broker) => {
                client.write_all(&reply(0)).await?;
                let copied =
                    tokio::io::copy_bidirectional_with_sizes(&mut client, &mut broker, BUFFER_BYTES, BUFFER_BYTES);
                copied.await.map(drop)
            }
            Err(error) => {
                tracing::warn!(host, port, %error, "failed to open a TLS connection to a Kafka broker");
                *self.failure.lock() = Some(error);
                client.write_all(&reply(1)).await
            }
        }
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
    use proffer_identity::trust::Trust;

    use super::*;

    #[tokio::test]
    async fn a_client_without_the_password_is_disconnected() {
        let config = Trust::read([""; 0]).unwrap().client().with_no_client_auth();
        let tunnel = Tunnel::open(config, Duration::from_secs(60)).await.unwrap();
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

//! TLS connections to the masters, agents and schedulers of one cluster.
//!
//! The client verifies the server against the cluster's *pin*, the fingerprint of its CA key, before it sends anything.
//! A server of another cluster therefore learns only the requested server name.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use proffer_errors::with_causes;
use proffer_identity::{Pin, SCHEDULER_NAME, SharedKey, client};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

#[allow(deprecated)]
pub use crate::deprecated::HANDSHAKE_WITHIN;

/// The default port of a master.
const MASTER_PORT: u16 = 5050;

/// The TLS handshake timeout with a master. It is generous, because all agents connect to a new leader at once, and
/// each retry costs another handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A TLS connector for the machines of one cluster.
#[derive(Debug, Clone)]
pub struct Connector {
    settings: Arc<ClientConfig>,
    /// The server name to request and verify.
    name: ServerName<'static>,
}

impl Connector {
    /// Creates a connector for masters.
    pub fn to_masters(settings: Arc<ClientConfig>) -> Self {
        let name = client::master_name();
        Self { settings, name }
    }

    /// Creates a connector for the agent with this certificate id.
    pub fn to_agent(pin: Pin, certificate: &str) -> Self {
        Self {
            settings: client::settings_for_agent(pin, certificate),
            name: client::agent_name(),
        }
    }

    /// Creates a connector for the control port of a scheduler that serves all roles, or that one of `principals` runs.
    pub fn to_scheduler(pin: Pin, principals: &[&str]) -> Self {
        Self {
            settings: client::settings_for_scheduler(pin, principals),
            name: ServerName::try_from(SCHEDULER_NAME).expect("SCHEDULER_NAME is a valid host name"),
        }
    }

    /// Creates a connector for a server that has the same key.
    pub fn with_shared_key(key: &SharedKey) -> Self {
        Self {
            settings: key.client(),
            // TLS requires a server name, but this one is neither sent nor verified.
            name: ServerName::try_from("peer").expect("the name is a valid host name"),
        }
    }

    /// Performs the TLS handshake on an open connection.
    ///
    /// # Errors
    /// The connection fails, or the server is not the expected one.
    pub async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        let connector = TlsConnector::from(Arc::clone(&self.settings));
        connector.connect(self.name.clone(), stream).await
    }

    /// Connects to an address and performs the handshake.
    ///
    /// # Errors
    /// The connection fails, or the server is not the expected one.
    pub async fn open(&self, address: &Uri) -> io::Result<TlsStream<TcpStream>> {
        self.open_with_timeout(address, Duration::MAX).await
    }

    /// Like [`open`](Self::open), with a timeout for the TCP connection. The handshake is not included.
    ///
    /// # Errors
    /// The connection fails or times out, or the server is not the expected one.
    pub async fn open_with_timeout(&self, address: &Uri, limit: Duration) -> io::Result<TlsStream<TcpStream>> {
        let host = address.host().unwrap_or_default().trim_matches(['[', ']']);
        let connecting = TcpStream::connect((host, address.port_u16().unwrap_or(MASTER_PORT)));
        let stream = tokio::time::timeout(limit, connecting).await.map_err(|_| {
            let text = format!("connection timed out after {} ms", limit.as_millis());
            io::Error::new(io::ErrorKind::TimedOut, text)
        })??;
        stream.set_nodelay(true)?;
        self.handshake(stream).await
    }
}

/// The replaceable certificate of a server. Handshakes wait until it is set for the first time. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ServerTls(watch::Sender<Certificate>);

#[derive(Debug, Default)]
enum Certificate {
    #[default]
    Pending,
    Absent,
    Present(Arc<ServerConfig>),
}

impl ServerTls {
    /// Sets the configuration for new connections. With `None`, the server speaks only plaintext.
    pub fn set(&self, settings: Option<Arc<ServerConfig>>) {
        let certificate = settings.map_or(Certificate::Absent, Certificate::Present);
        self.0.send_replace(certificate);
    }

    pub(crate) async fn get(&self) -> Option<Arc<ServerConfig>> {
        let mut updates = self.0.subscribe();
        let certificate = updates.wait_for(|certificate| !matches!(certificate, Certificate::Pending));
        match &*certificate.await.ok()? {
            Certificate::Present(settings) => Some(Arc::clone(settings)),
            Certificate::Pending | Certificate::Absent => None,
        }
    }
}

/// The extension of a request that [`serve_with_tls`](crate::serve_with_tls) received over TLS.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Encrypted;

/// Formats a connection error. `server` names the server, such as `the master at 10.0.0.1:5050`.
pub fn reason(server: &str, error: &(dyn Error + 'static)) -> String {
    if let Some(error) = client::untrusted_scheduler(error) {
        return format!("failed to verify {server}: {error}");
    }
    match client::is_other_cluster(error) {
        true => format!("failed to verify {server}: {}", client::OtherCluster),
        false => with_causes(error),
    }
}

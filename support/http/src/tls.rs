//! Connections over TLS to the masters and agents of one cluster.
//!
//! The caller knows the cluster by its pin, so a server of another one learns nothing but the name that it was asked for.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use proffer_errors::with_causes;
use proffer_identity::{Pin, client};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The port of a master where an address does not name one.
const MASTER_PORT: u16 = 5050;

/// How long a master that was reached may take to shake hands. All agents come to a new leader at once, and each that gives up
/// costs it another handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The former name of [`HANDSHAKE_TIMEOUT`].
#[deprecated(note = "renamed to `HANDSHAKE_TIMEOUT`")]
pub const HANDSHAKE_WITHIN: Duration = HANDSHAKE_TIMEOUT;

/// Opens connections to machines of one cluster.
#[derive(Debug, Clone)]
pub struct Connector {
    settings: Arc<ClientConfig>,
    /// What the other is asked for.
    name: ServerName<'static>,
}

impl Connector {
    /// To the masters that these settings are for.
    pub fn to_masters(settings: Arc<ClientConfig>) -> Self {
        let name = client::master_name();
        Self { settings, name }
    }

    /// To the agent of a cluster that has this certificate.
    pub fn to_agent(pin: Pin, certificate: &str) -> Self {
        Self {
            settings: client::settings_for_agent(pin, certificate),
            name: client::agent_name(),
        }
    }

    /// Encrypts an open connection.
    ///
    /// # Errors
    /// The connection breaks, or the other is not who is meant.
    pub async fn shake_hands<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        let connector = TlsConnector::from(Arc::clone(&self.settings));
        connector.connect(self.name.clone(), stream).await
    }

    /// Connects to the machine at an address.
    ///
    /// # Errors
    /// Nobody answers there, or not who is meant.
    pub async fn open(&self, address: &Uri) -> io::Result<TlsStream<TcpStream>> {
        self.open_within(address, Duration::MAX).await
    }

    /// The same, with a limit for reaching the machine. The handshake does not count.
    ///
    /// # Errors
    /// Nobody answers there in time, or not who is meant.
    pub async fn open_within(&self, address: &Uri, limit: Duration) -> io::Result<TlsStream<TcpStream>> {
        let host = address.host().unwrap_or_default().trim_matches(['[', ']']);
        let reaching = TcpStream::connect((host, address.port_u16().unwrap_or(MASTER_PORT)));
        let stream = tokio::time::timeout(limit, reaching).await.map_err(|_| {
            let text = format!("connection timed out after {} ms", limit.as_millis());
            io::Error::new(io::ErrorKind::TimedOut, text)
        })??;
        stream.set_nodelay(true)?;
        self.shake_hands(stream).await
    }
}

/// Why there is no connection to `what`, such as `the master at 10.0.0.1:5050`, for people.
pub fn reason(what: &str, error: &(dyn Error + 'static)) -> String {
    match client::is_other_cluster(error) {
        true => format!("{what} is {}", client::OtherCluster),
        false => with_causes(error),
    }
}

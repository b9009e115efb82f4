//! Connections to other masters, over TLS once this master has the cluster key.
//!
//! During an upgrade some masters have no key yet. They answer a TLS handshake with an HTTP error, and the connection
//! falls back to plaintext.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use proffer_errors::{append_causes, with_causes};
use proffer_http::channel::{Duplex, open_by};
use proffer_http::tls::Connector;
use proffer_identity::client;
use proffer_proto::api::joining_client::JoiningClient;
use proffer_proto::api::keys_client::KeysClient;
use proffer_proto::internal::api::raft_client::RaftClient;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

/// The interval and the timeout of keep-alive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// For this long after a step of a key rotation, it is normal that a peer has a different key.
const KEY_ROTATION_WINDOW: Duration = Duration::from_secs(120);

/// A failure to connect to another master.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The peer's certificate was not issued by this cluster.
    #[error(
        "the peer has a different `cluster.key`, or is not a master: all masters of a cluster need the same key file"
    )]
    OtherCluster,
    /// The keys differ, shortly after a key rotation step.
    #[error("key rotation in progress: this master or its peer has not installed the new cluster key yet")]
    KeyRotating,
    #[error("connection timed out")]
    Timeout,
    /// Any other failure, with its causes.
    #[error("{0}")]
    Other(String),
}

impl ConnectError {
    fn new(error: &(dyn std::error::Error + 'static)) -> Self {
        match client::is_other_cluster(error) {
            true => Self::OtherCluster,
            false => Self::Other(with_causes(error)),
        }
    }
}

/// For callers that only report the failure.
impl From<ConnectError> for String {
    fn from(error: ConnectError) -> Self {
        error.to_string()
    }
}

type Stream = Box<dyn Duplex>;
type Opening = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

/// A connector to other masters. It uses TCP, unless a test supplies a simulated network.
#[derive(Clone)]
pub struct Dial {
    open: Arc<dyn Fn(Uri) -> Opening + Send + Sync>,
    /// The trusted cluster and this master's certificate.
    tls: Option<Connector>,
    /// False if a peer without TLS is an error.
    may_fall_back: bool,
    /// The time of the last key rotation step. Clones share it.
    key_changed: Arc<Mutex<Option<Instant>>>,
}

impl fmt::Debug for Dial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dial").field("tls", &self.tls.is_some()).finish()
    }
}

impl Default for Dial {
    fn default() -> Self {
        Self::new(|uri| async move {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(5050))).await?;
            stream.set_nodelay(true)?;
            Ok(TokioIo::new(stream))
        })
    }
}

impl Dial {
    /// Creates a connector with a custom transport.
    pub fn new<F, T>(open: impl Fn(Uri) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: Duplex + 'static,
    {
        Self {
            open: Arc::new(move |uri| {
                let opening = open(uri);
                Box::pin(async move { Ok(Box::new(opening.await?) as Stream) })
            }),
            tls: None,
            may_fall_back: true,
            key_changed: Arc::default(),
        }
    }

    /// Returns a connector that uses TLS if the peer supports it.
    pub fn over_tls(&self, settings: Arc<ClientConfig>) -> Self {
        Self {
            tls: Some(Connector::to_masters(settings)),
            ..self.clone()
        }
    }

    /// Returns a connector that never falls back from TLS to plaintext.
    pub fn without_fallback(&self) -> Self {
        Self {
            may_fall_back: false,
            ..self.clone()
        }
    }

    /// Returns a connector without TLS.
    pub fn without_tls(&self) -> Self {
        Self {
            tls: None,
            ..self.clone()
        }
    }

    /// Notes a key rotation step, after which a peer with a different key is expected for a while.
    pub fn expect_other_key(&self) {
        *self.key_changed.lock() = Some(Instant::now());
    }

    fn is_rotating_key(&self) -> bool {
        self.key_changed
            .lock()
            .is_some_and(|at| at.elapsed() < KEY_ROTATION_WINDOW)
    }

    async fn stream(&self, uri: Uri) -> io::Result<Stream> {
        let plain = (self.open)(uri.clone()).await?;
        let Some(connector) = &self.tls else { return Ok(plain) };
        match tls_handshake(plain, connector).await {
            Err(error) if self.may_fall_back && client::speaks_no_tls(&error) => {
                tracing::debug!(%uri, "peer has no `cluster.key`; falling back to plaintext");
                (self.open)(uri).await
            }
            result => result,
        }
    }

    /// Opens a connection to the master at `host:port`.
    ///
    /// # Errors
    /// The address is invalid, or the master is unreachable.
    pub async fn open(&self, address: &str) -> Result<Stream, String> {
        let uri = format!("http://{address}").parse::<Uri>();
        let uri = uri.map_err(|error| with_causes(&error))?;
        self.stream(uri).await.map_err(|error| ConnectError::new(&error).into())
    }

    /// Returns true if the host at `host:port` refuses a connection, which means that nothing listens there.
    pub(super) async fn is_refused(&self, address: &str) -> bool {
        let Ok(uri) = format!("http://{address}").parse() else {
            return false;
        };
        let opened = (self.open)(uri).await;
        opened.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Connects to the master at `host:port`.
    ///
    /// # Errors
    /// The address is invalid, or the master is unreachable.
    pub async fn connect(&self, address: &str) -> Result<RaftClient<Channel>, ConnectError> {
        let dial = self.clone();
        let connector = move |uri| {
            let dial = dial.clone();
            async move { dial.stream(uri).await }
        };
        match channel(address, connector).await {
            Err(ConnectError::OtherCluster) if self.is_rotating_key() => Err(ConnectError::KeyRotating),
            channel => channel.map(RaftClient::new),
        }
    }

    /// Connects to the master at `host:port` to join. Requires TLS and a certificate of the token's cluster.
    ///
    /// # Errors
    /// See [`Dial::connect`].
    pub async fn connect_to_join(&self, address: &str) -> Result<JoiningClient<Channel>, String> {
        self.encrypted(address).await.map(JoiningClient::new)
    }

    /// Connects to the master at `host:port` to send it a key. Requires TLS.
    ///
    /// # Errors
    /// See [`Dial::connect`].
    pub async fn connect_for_keys(&self, address: &str) -> Result<KeysClient<Channel>, String> {
        self.encrypted(address).await.map(KeysClient::new)
    }

    async fn encrypted(&self, address: &str) -> Result<Channel, String> {
        let dial = self.clone();
        let connector = move |uri| {
            let dial = dial.clone();
            async move {
                let connector = dial
                    .tls
                    .ok_or_else(|| io::Error::other("TLS is required, but there is no join token or cluster key"))?;
                tls_handshake((dial.open)(uri).await?, &connector).await
            }
        };
        Ok(channel(address, connector).await?)
    }
}

async fn channel<F>(address: &str, connector: impl FnMut(Uri) -> F + Send + 'static) -> Result<Channel, ConnectError>
where
    F: Future<Output = io::Result<Stream>> + Send + 'static,
{
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| ConnectError::new(&error))?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true);
    // A host may resolve slowly, or answer without speaking HTTP/2.
    let connecting = tokio::time::timeout(2 * CONNECT_TIMEOUT, open_by(endpoint, connector));
    match connecting.await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(ConnectError::new(&error)),
        Err(_) => Err(ConnectError::Timeout),
    }
}

async fn tls_handshake(stream: Stream, connector: &Connector) -> io::Result<Stream> {
    let stream = connector.handshake(TokioIo::new(stream)).await?;
    Ok(Box::new(TokioIo::new(stream)))
}

/// Formats a failed call with its causes.
pub(crate) fn reason_of(status: &tonic::Status) -> String {
    append_causes(status.message(), status)
}

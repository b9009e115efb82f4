//! Connections to other masters: over TLS, as soon as this master has the cluster's key.
//!
//! While a cluster is upgraded, some masters have no key yet. They answer TLS with an error of HTTP, and are then spoken to without TLS.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use http::Uri;
use hyper_util::rt::TokioIo;
use proffer_errors::{append_causes, with_causes};
use proffer_http::channel::{Duplex, open_by};
use proffer_http::tls::Connector;
use proffer_identity::client;
use proffer_proto::api::joining_client::JoiningClient;
use proffer_proto::api::keys_client::KeysClient;
use proffer_proto::api::raft_client::RaftClient;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

/// A master that does not answer a ping for so long is taken for dead; pings are as far apart.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Why nothing is said to a master whose certificate is not of this cluster.
pub(super) const OTHER_CLUSTER: &str =
    "it has another `cluster.key`, or another server answers there: all masters of a cluster need the same file";
/// The same for a master whose key is being replaced, and how long after a step of that it is said.
const KEY_CHANGES: &str = "one of the two has not taken the new key of the cluster yet";
const KEY_CHANGES_WITHIN: Duration = Duration::from_secs(120);

type Stream = Box<dyn Duplex>;
type Opening = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

/// How a connection is opened; over TCP, unless a test has a network of its own.
#[derive(Clone)]
pub struct Dial {
    open: Arc<dyn Fn(Uri) -> Opening + Send + Sync>,
    /// The cluster that is trusted, and this master's certificate.
    tls: Option<Connector>,
    /// When this master last did something to replace its key. Clones share it.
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
    /// Connections are opened by this.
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
            key_changed: Arc::default(),
        }
    }

    /// The same, encrypted wherever the other master can do it.
    pub fn over_tls(&self, settings: Arc<ClientConfig>) -> Self {
        Self {
            tls: Some(Connector::to_masters(settings)),
            ..self.clone()
        }
    }

    /// The same, without TLS.
    pub fn plainly(&self) -> Self {
        Self {
            tls: None,
            ..self.clone()
        }
    }

    /// The key of the cluster is being replaced: for a while, a master with another one is no stranger.
    pub fn expect_other_key(&self) {
        *self.key_changed.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    fn excused(&self, reason: String) -> String {
        let changed = *self.key_changed.lock().unwrap_or_else(PoisonError::into_inner);
        match reason == OTHER_CLUSTER && changed.is_some_and(|at| at.elapsed() < KEY_CHANGES_WITHIN) {
            true => KEY_CHANGES.to_owned(),
            false => reason,
        }
    }

    async fn stream(&self, uri: Uri) -> io::Result<Stream> {
        let plain = (self.open)(uri.clone()).await?;
        let Some(connector) = &self.tls else { return Ok(plain) };
        match shake_hands(plain, connector).await {
            Err(error) if client::speaks_no_tls(&error) => {
                tracing::debug!(%uri, "a master speaks no TLS: it has no `cluster.key`");
                (self.open)(uri).await
            }
            result => result,
        }
    }

    /// Opens a connection to the master at `host:port`.
    ///
    /// # Errors
    /// What is wrong with the address, or why the master cannot be reached, for people.
    pub async fn open(&self, address: &str) -> Result<Stream, String> {
        let uri = format!("http://{address}").parse::<Uri>();
        let uri = uri.map_err(|error| with_causes(&error))?;
        self.stream(uri).await.map_err(|error| reason(&error))
    }

    /// Connects to the master at `host:port`.
    ///
    /// # Errors
    /// What is wrong with the address, or why the master cannot be reached, for people.
    pub async fn connect(&self, address: &str) -> Result<RaftClient<Channel>, String> {
        let dial = self.clone();
        let connector = move |uri| {
            let dial = dial.clone();
            async move { dial.stream(uri).await }
        };
        let channel = channel(address, connector).await;
        channel.map(RaftClient::new).map_err(|reason| self.excused(reason))
    }

    /// Connects to the master at `host:port` with what a token says of its cluster. Nothing is said to a master of another one, and nothing
    /// without TLS.
    ///
    /// # Errors
    /// As those of [`Dial::connect`].
    pub async fn connect_to_join(&self, address: &str) -> Result<JoiningClient<Channel>, String> {
        self.encrypted(address).await.map(JoiningClient::new)
    }

    /// Connects to the master at `host:port` to hand it a key, never without TLS.
    ///
    /// # Errors
    /// As those of [`Dial::connect`].
    pub async fn connect_for_keys(&self, address: &str) -> Result<KeysClient<Channel>, String> {
        self.encrypted(address).await.map(KeysClient::new)
    }

    async fn encrypted(&self, address: &str) -> Result<Channel, String> {
        let dial = self.clone();
        let connector = move |uri| {
            let dial = dial.clone();
            async move {
                let connector = dial.tls.ok_or_else(|| io::Error::other("there is no token"))?;
                shake_hands((dial.open)(uri).await?, &connector).await
            }
        };
        channel(address, connector).await
    }
}

async fn channel<F>(address: &str, connector: impl FnMut(Uri) -> F + Send + 'static) -> Result<Channel, String>
where
    F: Future<Output = io::Result<Stream>> + Send + 'static,
{
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| with_causes(&error))?
        .connect_timeout(CONNECT_WITHIN)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true);
    // A host may resolve slowly, or answer without speaking HTTP/2.
    let connecting = tokio::time::timeout(2 * CONNECT_WITHIN, open_by(endpoint, connector));
    match connecting.await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(reason(&error)),
        Err(_) => Err("it does not answer".to_owned()),
    }
}

async fn shake_hands(stream: Stream, connector: &Connector) -> io::Result<Stream> {
    let stream = connector.shake_hands(TokioIo::new(stream)).await?;
    Ok(Box::new(TokioIo::new(stream)))
}

/// Why there is no connection, for people.
fn reason(error: &(dyn std::error::Error + 'static)) -> String {
    match client::is_other_cluster(error) {
        true => OTHER_CLUSTER.to_owned(),
        false => with_causes(error),
    }
}

/// Why a call failed, for people.
pub(crate) fn reason_of(status: &tonic::Status) -> String {
    append_causes(status.message(), status)
}

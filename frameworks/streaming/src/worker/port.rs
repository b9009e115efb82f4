//! The worker's only port, shared by peer connections, HTTP and HTTPS. The first byte distinguishes them.
//!
//! A connection is *pending* until it has identified itself. Pending connections are limited in number, and time out.
//! Plain HTTP connections have a limit of their own. At either limit, the oldest connection of the address with the most
//! is closed. HTTPS needs the attempt's token, so only the job's scheduler can use it.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_http::first_byte;
use proffer_http::local_host::is_local;
use proffer_http::pending_connections::PendingConnections;
use proffer_identity::{SharedKey, random};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::connections::{LocalWorker, PeerConnection};
use super::encryption::{Connection, Duplex, Side, is_same_host};
use super::handshake::{Channel, FIRST_BYTE, HEAD_BYTES, Hello, HelloResponse, Verdict};
use super::http_api::HttpApi;
use crate::assignment::control_key;

const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(5);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of pending connections.
const PENDING_MAX: usize = 256;
const HTTP_CONNECTIONS_MAX: usize = 64;
const BIND_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Listens on the worker's `host:port`. If the host is a local IP address, only that address is bound. Otherwise all
/// addresses are bound, because a host's own name often resolves to loopback, which other hosts cannot reach. Retries
/// while the port is in use.
pub(super) async fn listen(address: &str, deadline: Instant) -> io::Result<TcpListener> {
    loop {
        match bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                sleep(BIND_RETRY_DELAY).await;
            }
            bound => return bound,
        }
    }
}

async fn bind(address: &str) -> io::Result<TcpListener> {
    if let Ok(literal) = address.parse::<SocketAddr>() {
        match TcpListener::bind(literal).await {
            Err(failure) if failure.kind() == io::ErrorKind::AddrNotAvailable => {}
            bound => return bound,
        }
    }
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let port: u16 = port.ok_or(io::ErrorKind::InvalidInput)?;
    // The IPv6 wildcard also accepts IPv4, but does not exist on hosts without IPv6.
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(failure) if failure.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    }
}

/// Accepts connections on the worker's port.
#[derive(Debug)]
pub(super) struct Acceptor {
    identity: LocalWorker,
    incoming: mpsc::UnboundedSender<PeerConnection>,
    connected_peers: Mutex<BTreeSet<(usize, Channel)>>,
    http_api: HttpApi,
    control_key: SharedKey,
    http_connections: PendingConnections,
}

impl Acceptor {
    pub(super) fn new(
        identity: LocalWorker,
        incoming: mpsc::UnboundedSender<PeerConnection>,
        http_api: HttpApi,
    ) -> Acceptor {
        Acceptor {
            identity,
            incoming,
            connected_peers: Mutex::default(),
            control_key: control_key(&http_api.token),
            http_api,
            http_connections: PendingConnections::with_limit(HTTP_CONNECTIONS_MAX),
        }
    }

    /// Serves until the process exits.
    pub(super) async fn serve(self, listener: TcpListener) {
        let acceptor = Arc::new(self);
        let pending = PendingConnections::with_limit(PENDING_MAX);
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Usually too many open files, so an immediate retry would spin.
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let (acceptor, mut slot) = (Arc::clone(&acceptor), pending.enter(peer.ip()));
            tokio::spawn(async move {
                let opened = tokio::select! {
                    opened = acceptor.open(stream) => opened,
                    () = slot.lost() => return,
                };
                drop(slot);
                match opened {
                    Some(Connection::Plain(stream)) => acceptor.serve_plaintext(Box::new(stream), peer).await,
                    Some(encrypted) => acceptor.http_api.serve(encrypted.into_control(), false).await,
                    None => {}
                }
            });
            // Lets the new connection identify itself before a burst evicts it.
            tokio::task::yield_now().await;
        }
    }

    /// Identifies a connection, and returns it if it is for HTTP.
    async fn open(&self, stream: TcpStream) -> Option<Connection> {
        let mut first = [0];
        let peeked = timeout(FIRST_BYTE_TIMEOUT, stream.peek(&mut first)).await;
        if !matches!(peeked, Ok(Ok(1))) {
            return None;
        }
        if first[0] == FIRST_BYTE {
            match timeout(HELLO_TIMEOUT, self.accept_handshake(stream)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "closed a connection after an invalid handshake"),
                Err(_) => tracing::warn!("closed a connection after a handshake timeout"),
            }
            return None;
        }
        let is_tls = first[0] == first_byte::HANDSHAKE;
        let opening = Connection::establish(stream, is_tls, Side::Server, &self.control_key);
        timeout(HELLO_TIMEOUT, opening).await.ok()?.ok()
    }

    async fn serve_plaintext(&self, stream: Box<dyn Duplex>, peer: SocketAddr) {
        let mut slot = self.http_connections.enter(peer.ip());
        tokio::select! {
            () = self.http_api.serve(stream, !is_local(peer.ip())) => {}
            () = slot.lost() => {}
        }
    }

    async fn accept_handshake(&self, mut stream: TcpStream) -> io::Result<()> {
        let mut head = [0; HEAD_BYTES];
        stream.read_exact(&mut head).await?;
        let length = Hello::rest_bytes(&head).ok_or(io::ErrorKind::InvalidData)?;
        let mut rest = vec![0; length];
        stream.read_exact(&mut rest).await?;
        let hello = Hello::decode(&rest).ok_or(io::ErrorKind::InvalidData)?;
        let peer = (hello.worker_id.index as usize, hello.channel);
        let mut verdict = self.identity.worker_id.validate(&hello);
        if verdict == Verdict::Accepted && self.connected_peers.lock().contains(&peer) {
            verdict = Verdict::UnexpectedIndex;
        }
        let response = HelloResponse {
            verdict,
            attempt: self.identity.worker_id.attempt,
            encrypted: !(hello.is_same_host && is_same_host(&stream)),
            nonce: random(),
        };
        let response_bytes = response.encode();
        stream.write_all(&response_bytes).await?;
        if verdict != Verdict::Accepted {
            log_rejection(&hello, verdict);
            return Ok(());
        }
        let (key, transcript) = (&self.identity.key, [&head[..], &rest, &response_bytes].concat());
        let mut connection = match Connection::establish(stream, response.encrypted, Side::Server, key).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                log_rejection(&hello, Verdict::SecretMismatch);
                return Ok(());
            }
            connection => connection?,
        };
        match connection.verify_proof(Side::Client, &transcript, key).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                log_rejection(&hello, Verdict::SecretMismatch);
                return connection.send_invalid_proof().await;
            }
            checked => checked?,
        }
        if !self.connected_peers.lock().insert(peer) {
            return Ok(());
        }
        if let Err(error) = connection.send_proof(Side::Server, &transcript, key).await {
            // The peer will retry.
            self.connected_peers.lock().remove(&peer);
            return Err(error);
        }
        let (index, channel) = peer;
        let _ = self.incoming.send(PeerConnection {
            index,
            channel,
            connection,
        });
        Ok(())
    }
}

fn log_rejection(hello: &Hello, verdict: Verdict) {
    let worker_id = &hello.worker_id;
    tracing::warn!(
        job = worker_id.job,
        attempt = worker_id.attempt,
        index = worker_id.index,
        %verdict,
        "rejected a connection from a worker"
    );
}

//! The *mesh*: the connections between the workers of one attempt (execution of a job). Each pair of workers has a data
//! connection, and each worker has a control connection to worker 0, the coordinator. The worker with the higher index
//! opens the connection.
//!
//! Workers retry until the deadline, because tasks start at different times. A worker gives up at once if it is
//! rejected by a worker of a newer attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use proffer_identity::{SharedKey, random};
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::data_stream::DataStream;
use super::encryption::{Connection, Duplex, Side, is_same_host};
use super::handshake::{Channel, Hello, HelloResponse, RESPONSE_BYTES, Verdict, WorkerId};

const RETRY_INTERVAL: Duration = Duration::from_millis(2);
/// The interval between host name lookups, and the timeout of a lookup or connect.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum MeshError {
    #[error("worker {index} at {address} rejected the connection: it {verdict}")]
    Refused {
        index: usize,
        address: String,
        verdict: Verdict,
        /// True if the peer belongs to a newer attempt.
        newer: bool,
    },
    #[error("failed to connect to worker {index} at {address}")]
    Missing {
        index: usize,
        address: String,
        source: io::Error,
    },
    #[error("workers {0:?} have not connected before the start-up timeout")]
    NotConnected(BTreeSet<usize>),
    #[error("failed to set up the connection to worker {index}")]
    Socket { index: usize, source: io::Error },
}

/// This worker's identity and its attempt's key.
#[derive(Debug, Clone)]
pub(super) struct LocalWorker {
    pub(super) worker_id: WorkerId,
    pub(super) key: SharedKey,
}

/// An authenticated connection to a peer.
#[derive(Debug)]
pub(super) struct PeerConnection {
    pub(super) index: usize,
    pub(super) channel: Channel,
    pub(super) connection: Connection,
}

#[derive(Debug)]
pub(super) struct Mesh {
    /// By worker index; `None` for this worker.
    pub(super) data: Vec<Option<DataStream>>,
    /// The control connections, with the peer's index. Worker 0 has one to each other worker, and the others have one
    /// to worker 0.
    pub(super) control: Vec<(usize, Box<dyn Duplex>)>,
}

/// Connects to all workers with lower indices, and waits for the others to connect. From then on, a peer that
/// acknowledges nothing for `peer_timeout` is considered lost.
pub(super) async fn connect(
    identity: &LocalWorker,
    addresses: &[String],
    incoming: &mut mpsc::UnboundedReceiver<PeerConnection>,
    deadline: Instant,
    peer_timeout: Duration,
) -> Result<Mesh, MeshError> {
    let own_index = identity.worker_id.index as usize;
    let mut dials = JoinSet::new();
    for (index, address) in addresses[..own_index].iter().enumerate() {
        let channels = if index == 0 {
            &[Channel::Data, Channel::Control][..]
        } else {
            &[Channel::Data]
        };
        for &channel in channels {
            dials.spawn(dial(identity.clone(), channel, index, address.clone(), deadline));
        }
    }
    let mut expected = BTreeSet::new();
    for index in own_index + 1..addresses.len() {
        expected.insert((index, Channel::Data));
        if own_index == 0 {
            expected.insert((index, Channel::Control));
        }
    }
    let mut connections = BTreeMap::new();
    while !(dials.is_empty() && expected.is_empty()) {
        tokio::select! {
            Some(dialed) = dials.join_next() => {
                let peer_connection = dialed.expect("a dial task does not panic")?;
                connections.insert((peer_connection.index, peer_connection.channel), peer_connection.connection);
            }
            Some(peer_connection) = incoming.recv() => {
                expected.remove(&(peer_connection.index, peer_connection.channel));
                connections.insert((peer_connection.index, peer_connection.channel), peer_connection.connection);
            }
            // At the deadline, let pending outgoing connections fail first, because their errors are more specific than
            // `NotConnected`.
            () = sleep_until(deadline), if dials.is_empty() => {
                return Err(MeshError::NotConnected(expected.into_iter().map(|(index, _)| index).collect()));
            }
        }
    }
    let mut mesh = Mesh {
        data: (0..addresses.len()).map(|_| None).collect(),
        control: Vec::new(),
    };
    for ((index, channel), connection) in connections {
        let socket = |source| MeshError::Socket { index, source };
        configure_socket(connection.socket(), peer_timeout).map_err(socket)?;
        match channel {
            Channel::Control => mesh.control.push((index, connection.into_control())),
            Channel::Data => mesh.data[index] = Some(connection.into_data().map_err(socket)?),
        }
    }
    Ok(mesh)
}

async fn dial(
    identity: LocalWorker,
    channel: Channel,
    index: usize,
    address: String,
    deadline: Instant,
) -> Result<PeerConnection, MeshError> {
    let mut resolved: Vec<SocketAddr> = Vec::new();
    let mut resolve_at = Instant::now();
    let mut last: Result<(Verdict, bool), io::Error> = Err(io::ErrorKind::TimedOut.into());
    loop {
        let now = Instant::now();
        if now >= resolve_at {
            let found = timeout(RESOLVE_INTERVAL, tokio::net::lookup_host(&address)).await;
            let found = found.ok().and_then(Result::ok);
            resolved = found.map(Iterator::collect).unwrap_or_default();
            resolve_at = now + RESOLVE_INTERVAL;
        }
        for socket_address in &resolved {
            match connect_and_handshake(&identity, channel, *socket_address, deadline).await {
                Ok(Ok(connection)) => {
                    return Ok(PeerConnection {
                        index,
                        channel,
                        connection,
                    });
                }
                Ok(Err((verdict, attempt))) => last = Ok((verdict, attempt > identity.worker_id.attempt)),
                // An earlier rejection is more informative.
                Err(_) if last.is_ok() => {}
                Err(error) => last = Err(error),
            }
        }
        // These rejections are permanent.
        let is_final = matches!(
            last,
            Ok((Verdict::AttemptMismatch, true) | (Verdict::SecretMismatch, _))
        );
        if is_final || Instant::now() >= deadline {
            return Err(match last {
                Ok((verdict, newer)) => MeshError::Refused {
                    index,
                    address,
                    verdict,
                    newer,
                },
                Err(source) => MeshError::Missing { index, address, source },
            });
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// A failed handshake: the verdict, and the peer's attempt.
type Rejection = (Verdict, u64);

async fn connect_and_handshake(
    identity: &LocalWorker,
    channel: Channel,
    address: SocketAddr,
    deadline: Instant,
) -> io::Result<Result<Connection, Rejection>> {
    let stream = timeout(RESOLVE_INTERVAL, TcpStream::connect(address)).await??;
    let result = timeout_at(deadline, handshake(identity, channel, stream)).await;
    result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn handshake(
    identity: &LocalWorker,
    channel: Channel,
    mut stream: TcpStream,
) -> io::Result<Result<Connection, Rejection>> {
    let hello = Hello {
        worker_id: identity.worker_id.clone(),
        channel,
        is_same_host: is_same_host(&stream),
        nonce: random(),
    };
    let transcript = hello.encode();
    stream.write_all(&transcript).await?;
    let mut response_bytes = [0; RESPONSE_BYTES];
    stream.read_exact(&mut response_bytes).await.map_err(|error| {
        let message = format!("it dropped the handshake, as a worker of another release does: {error}");
        io::Error::new(error.kind(), message)
    })?;
    let response = HelloResponse::decode(&response_bytes).ok_or(io::ErrorKind::InvalidData)?;
    if response.verdict != Verdict::Accepted {
        return Ok(Err((response.verdict, response.attempt)));
    }
    // An attacker could have changed the response, so traffic that leaves this host is always encrypted.
    let encrypted = response.encrypted || !hello.is_same_host;
    let transcript = [&transcript[..], &response_bytes].concat();
    let authenticated = async {
        let mut connection = Connection::establish(stream, encrypted, Side::Client, &identity.key).await?;
        connection.send_proof(Side::Client, &transcript, &identity.key).await?;
        connection
            .verify_proof(Side::Server, &transcript, &identity.key)
            .await?;
        Ok::<_, io::Error>(connection)
    };
    match authenticated.await {
        Ok(connection) => Ok(Ok(connection)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Ok(Err((Verdict::SecretMismatch, response.attempt)))
        }
        Err(error) => Err(error),
    }
}

/// Disables Nagle's algorithm, and sets timeouts that detect a dead host.
fn configure_socket(socket: &TcpStream, peer_timeout: Duration) -> io::Result<()> {
    let keepalive_interval = Duration::from_secs(1);
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, keepalive_interval)?;
    sockopt::set_tcp_keepintvl(socket, keepalive_interval)?;
    sockopt::set_tcp_keepcnt(socket, 2)?;
    crate::platform::set_tcp_user_timeout(socket, u32::try_from(peer_timeout.as_millis()).unwrap_or(u32::MAX))?;
    Ok(())
}

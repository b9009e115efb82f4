//! The connection mesh of an attempt: one data connection for each pair of workers, and a control connection from each
//! to worker 0. The higher index connects to the lower.
//!
//! Workers retry until the deadline, because tasks start at different times. A worker that a newer attempt rejects is
//! fenced, and gives up at once.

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
use super::handshake::{ANSWER_BYTES, Answer, Channel, Hello, Member, Verdict};

const RETRY_EVERY: Duration = Duration::from_millis(2);
/// The interval between host name lookups, and the timeout of a lookup or connect.
const RESOLVE_EVERY: Duration = Duration::from_secs(1);

/// A failure to connect the mesh.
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
    #[error("workers {0:?} have not connected")]
    NotConnected(BTreeSet<usize>),
    #[error("failed to set up the connection to worker {index}")]
    Socket { index: usize, source: io::Error },
}

/// This worker's identity and its attempt's key.
#[derive(Debug, Clone)]
pub(super) struct LocalWorker {
    pub(super) member: Member,
    pub(super) key: SharedKey,
}

/// An authenticated connection to a peer.
#[derive(Debug)]
pub(super) struct PeerConnection {
    pub(super) index: usize,
    pub(super) channel: Channel,
    pub(super) connection: Connection,
}

/// The connections to all peers.
#[derive(Debug)]
pub(super) struct Mesh {
    /// By worker index; `None` for this worker.
    pub(super) data: Vec<Option<DataStream>>,
    /// On worker 0, one for each other worker. Elsewhere, only the one to worker 0.
    pub(super) control: Vec<(usize, Box<dyn Duplex>)>,
}

/// Connects to all workers with lower indices, and waits for those with higher ones. From then on, a peer that
/// acknowledges nothing for `silence` is lost.
pub(super) async fn connect(
    me: &LocalWorker,
    addresses: &[String],
    arrivals: &mut mpsc::UnboundedReceiver<PeerConnection>,
    deadline: Instant,
    silence: Duration,
) -> Result<Mesh, MeshError> {
    let own = me.member.index as usize;
    let mut dials = JoinSet::new();
    for (index, address) in addresses[..own].iter().enumerate() {
        let lines = if index == 0 {
            &[Channel::Data, Channel::Control][..]
        } else {
            &[Channel::Data]
        };
        for &channel in lines {
            dials.spawn(dial(me.clone(), channel, index, address.clone(), deadline));
        }
    }
    let mut expected = BTreeSet::new();
    for index in own + 1..addresses.len() {
        expected.insert((index, Channel::Data));
        if own == 0 {
            expected.insert((index, Channel::Control));
        }
    }
    let mut connections = BTreeMap::new();
    while !(dials.is_empty() && expected.is_empty()) {
        tokio::select! {
            Some(called) = dials.join_next() => {
                let arrival = called.expect("a dial task does not panic")?;
                connections.insert((arrival.index, arrival.channel), arrival.connection);
            }
            Some(arrival) = arrivals.recv() => {
                expected.remove(&(arrival.index, arrival.channel));
                connections.insert((arrival.index, arrival.channel), arrival.connection);
            }
            // Outgoing connections time out first, because their errors are more specific.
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
        prepare(connection.socket(), silence).map_err(socket)?;
        match channel {
            Channel::Control => mesh.control.push((index, connection.into_control())),
            Channel::Data => mesh.data[index] = Some(connection.into_data().map_err(socket)?),
        }
    }
    Ok(mesh)
}

async fn dial(
    me: LocalWorker,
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
            let found = timeout(RESOLVE_EVERY, tokio::net::lookup_host(&address)).await;
            let found = found.ok().and_then(Result::ok);
            resolved = found.map(Iterator::collect).unwrap_or_default();
            resolve_at = now + RESOLVE_EVERY;
        }
        for socket_address in &resolved {
            match greet(&me, channel, *socket_address, deadline).await {
                Ok(Ok(connection)) => {
                    return Ok(PeerConnection {
                        index,
                        channel,
                        connection,
                    });
                }
                Ok(Err((verdict, attempt))) => last = Ok((verdict, attempt > me.member.attempt)),
                // An earlier rejection is more informative.
                Err(_) if last.is_ok() => {}
                Err(error) => last = Err(error),
            }
        }
        // These rejections are permanent.
        let is_final = matches!(last, Ok((Verdict::OtherAttempt, true) | (Verdict::OtherSecret, _)));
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
        sleep(RETRY_EVERY).await;
    }
}

/// A failed handshake: the verdict, and the peer's attempt.
type Refusal = (Verdict, u64);

async fn greet(
    me: &LocalWorker,
    channel: Channel,
    address: SocketAddr,
    deadline: Instant,
) -> io::Result<Result<Connection, Refusal>> {
    let stream = timeout(RESOLVE_EVERY, TcpStream::connect(address)).await??;
    let greeted = timeout_at(deadline, introduce(me, channel, stream)).await;
    greeted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn introduce(
    me: &LocalWorker,
    channel: Channel,
    mut stream: TcpStream,
) -> io::Result<Result<Connection, Refusal>> {
    let hello = Hello {
        member: me.member.clone(),
        channel,
        near: is_same_host(&stream),
        nonce: random(),
    };
    let transcript = hello.encode();
    stream.write_all(&transcript).await?;
    let mut answered = [0; ANSWER_BYTES];
    stream.read_exact(&mut answered).await?;
    let answer = Answer::decode(&answered).ok_or(io::ErrorKind::InvalidData)?;
    if answer.verdict != Verdict::Accepted {
        return Ok(Err((answer.verdict, answer.attempt)));
    }
    // An attacker could have changed the response, so traffic that leaves this host is always encrypted.
    let encrypted = answer.encrypted || !hello.near;
    let transcript = [&transcript[..], &answered].concat();
    let proved = async {
        let mut connection = Connection::begin(stream, encrypted, Side::Connects, &me.key).await?;
        connection.prove(Side::Connects, &transcript, &me.key).await?;
        connection.check(Side::Accepts, &transcript, &me.key).await?;
        Ok::<_, io::Error>(connection)
    };
    match proved.await {
        Ok(connection) => Ok(Ok(connection)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Err((Verdict::OtherSecret, answer.attempt))),
        Err(error) => Err(error),
    }
}

/// Disables Nagle's algorithm, and sets timeouts that detect a dead host.
fn prepare(socket: &TcpStream, silence: Duration) -> io::Result<()> {
    let probe_every = Duration::from_secs(1);
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, probe_every)?;
    sockopt::set_tcp_keepintvl(socket, probe_every)?;
    sockopt::set_tcp_keepcnt(socket, 2)?;
    sockopt::set_tcp_user_timeout(socket, u32::try_from(silence.as_millis()).unwrap_or(u32::MAX))?;
    Ok(())
}

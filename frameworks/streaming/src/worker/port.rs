//! The worker's only port, shared by peer connections and HTTP. The first byte distinguishes them.
//!
//! Pending connections are limited in number and in time.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_identity::random;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::connections::{LocalWorker, PeerConnection};
use super::encryption::{Connection, Side, is_same_host};
use super::handshake::{Answer, Channel, FIRST_BYTE, HEAD_BYTES, Hello, Verdict};
use super::http_api::HttpApi;

const FIRST_BYTE_WITHIN: Duration = Duration::from_secs(5);
const HELLO_WITHIN: Duration = Duration::from_secs(2);
/// The limits on unidentified connections and on HTTP connections.
const PENDING_MAX: usize = 256;
const HTTP_CONNECTIONS_MAX: usize = 64;
const LISTEN_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// Binds the peer address if it is a local IP address, and otherwise the port on all addresses: a host's own name often
/// resolves to loopback, which other hosts cannot reach. Retries while the port is in use.
pub(super) async fn listen(address: &str, deadline: Instant) -> io::Result<TcpListener> {
    loop {
        match bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                sleep(LISTEN_AGAIN_AFTER).await;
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
    me: LocalWorker,
    arrivals: mpsc::UnboundedSender<PeerConnection>,
    arrived: Mutex<BTreeSet<(usize, Channel)>>,
    pages: HttpApi,
    http_permits: Semaphore,
}

impl Acceptor {
    pub(super) fn new(me: LocalWorker, arrivals: mpsc::UnboundedSender<PeerConnection>, pages: HttpApi) -> Acceptor {
        Acceptor {
            me,
            arrivals,
            arrived: Mutex::default(),
            pages,
            http_permits: Semaphore::new(HTTP_CONNECTIONS_MAX),
        }
    }

    /// Serves until the process exits.
    pub(super) async fn serve(self, listener: TcpListener) {
        let acceptor = Arc::new(self);
        let pending = Arc::new(Semaphore::new(PENDING_MAX));
        loop {
            let permit = Arc::clone(&pending).acquire_owned().await;
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // Usually too many open files, so an immediate retry would spin.
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let acceptor = Arc::clone(&acceptor);
            tokio::spawn(async move {
                let mut first = [0];
                let peeked = timeout(FIRST_BYTE_WITHIN, stream.peek(&mut first)).await;
                if !matches!(peeked, Ok(Ok(1))) {
                    return;
                }
                if first[0] == FIRST_BYTE {
                    match timeout(HELLO_WITHIN, acceptor.greet(stream)).await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => tracing::warn!(%error, "closed a connection after an invalid handshake"),
                        Err(_) => tracing::warn!("closed a connection after a handshake timeout"),
                    }
                    return;
                }
                drop(permit);
                if let Ok(_visitor) = acceptor.http_permits.try_acquire() {
                    acceptor.pages.serve(stream).await;
                }
            });
        }
    }

    async fn greet(&self, mut stream: TcpStream) -> io::Result<()> {
        let mut head = [0; HEAD_BYTES];
        stream.read_exact(&mut head).await?;
        let length = Hello::rest_bytes(&head).ok_or(io::ErrorKind::InvalidData)?;
        let mut rest = vec![0; length];
        stream.read_exact(&mut rest).await?;
        let hello = Hello::decode(&rest).ok_or(io::ErrorKind::InvalidData)?;
        let place = (hello.member.index as usize, hello.channel);
        let mut verdict = self.me.member.judge(&hello);
        if verdict == Verdict::Accepted && self.arrived.lock().contains(&place) {
            verdict = Verdict::OtherIndex;
        }
        let answer = Answer {
            verdict,
            attempt: self.me.member.attempt,
            encrypted: !(hello.near && is_same_host(&stream)),
            nonce: random(),
        };
        let answered = answer.encode();
        stream.write_all(&answered).await?;
        if verdict != Verdict::Accepted {
            refused(&hello, verdict);
            return Ok(());
        }
        let (key, said) = (&self.me.key, [&head[..], &rest, &answered].concat());
        let mut connection = match Connection::begin(stream, answer.encrypted, Side::Accepts, key).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                refused(&hello, Verdict::OtherSecret);
                return Ok(());
            }
            begun => begun?,
        };
        match connection.check(Side::Connects, &said, key).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                refused(&hello, Verdict::OtherSecret);
                return connection.refuse().await;
            }
            checked => checked?,
        }
        if !self.arrived.lock().insert(place) {
            return Ok(());
        }
        if let Err(error) = connection.prove(Side::Accepts, &said, key).await {
            // The peer will retry.
            self.arrived.lock().remove(&place);
            return Err(error);
        }
        let (index, channel) = place;
        let _ = self.arrivals.send(PeerConnection {
            index,
            channel,
            connection,
        });
        Ok(())
    }
}

fn refused(hello: &Hello, verdict: Verdict) {
    let member = &hello.member;
    tracing::warn!(job = member.job, attempt = member.attempt, index = member.index, %verdict, "rejected a connection from a worker");
}

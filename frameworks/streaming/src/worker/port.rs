//! The worker's one port: other workers connect to it, and everybody else is answered over HTTP. The first byte tells them apart.
//!
//! What connects is bounded in number, and in the time that it may take to say what it wants.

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

use super::connections::{Arrival, Me};
use super::encryption::{Connection, Side, is_near};
use super::handshake::{Answer, FIRST_BYTE, HEAD_BYTES, Hello, Line, Verdict};
use super::pages::Pages;

const FIRST_BYTE_WITHIN: Duration = Duration::from_secs(5);
const HELLO_WITHIN: Duration = Duration::from_secs(2);
/// How many connections may not have said yet what they want, and how many may be served over HTTP.
const STRANGERS_MAX: usize = 256;
const VISITORS_MAX: usize = 64;
const LISTEN_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// Binds the address that the peers use if it is an address of this host, or else the port on all addresses: a host's own
/// name often stands for a loopback address, where no other host arrives. A port that is still taken may become free.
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
    // Hosts without IPv6 have no such address; where there is, it takes IPv4 connections too.
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(failure) if failure.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    }
}

/// Who opens.
#[derive(Debug)]
pub(super) struct Door {
    me: Me,
    arrivals: mpsc::UnboundedSender<Arrival>,
    arrived: Mutex<BTreeSet<(usize, Line)>>,
    pages: Pages,
    visitors: Semaphore,
}

impl Door {
    /// Lets in workers that may talk to `me`.
    pub(super) fn new(me: Me, arrivals: mpsc::UnboundedSender<Arrival>, pages: Pages) -> Door {
        Door {
            me,
            arrivals,
            arrived: Mutex::default(),
            pages,
            visitors: Semaphore::new(VISITORS_MAX),
        }
    }

    /// Serves for as long as the worker lives.
    pub(super) async fn serve(self, listener: TcpListener) {
        let door = Arc::new(self);
        let strangers = Arc::new(Semaphore::new(STRANGERS_MAX));
        loop {
            let stranger = Arc::clone(&strangers).acquire_owned().await;
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // Most often too many open files: trying again at once would only spin.
                    tracing::warn!(%error, "a connection cannot be accepted");
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let door = Arc::clone(&door);
            tokio::spawn(async move {
                let mut first = [0];
                let peeked = timeout(FIRST_BYTE_WITHIN, stream.peek(&mut first)).await;
                if !matches!(peeked, Ok(Ok(1))) {
                    return;
                }
                if first[0] == FIRST_BYTE {
                    match timeout(HELLO_WITHIN, door.greet(stream)).await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => tracing::warn!(%error, "a connection that is no worker's was closed"),
                        Err(_) => tracing::warn!("a connection that did not say who it is was closed"),
                    }
                    return;
                }
                drop(stranger);
                if let Ok(_visitor) = door.visitors.try_acquire() {
                    door.pages.serve(stream).await;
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
        let place = (hello.member.index as usize, hello.line);
        let mut verdict = self.me.member.judge(&hello);
        if verdict == Verdict::Accepted && self.arrived.lock().contains(&place) {
            verdict = Verdict::OtherIndex;
        }
        let answer = Answer {
            verdict,
            attempt: self.me.member.attempt,
            encrypted: !(hello.near && is_near(&stream)),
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
            // It will come again.
            self.arrived.lock().remove(&place);
            return Err(error);
        }
        let (index, line) = place;
        let _ = self.arrivals.send(Arrival {
            index,
            line,
            connection,
        });
        Ok(())
    }
}

fn refused(hello: &Hello, verdict: Verdict) {
    let member = &hello.member;
    tracing::warn!(job = member.job, attempt = member.attempt, index = member.index, %verdict, "refused a worker");
}

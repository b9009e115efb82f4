//! The UDP and TCP listeners of the DNS server.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr, TcpListener as StdListener, UdpSocket as StdSocket};
use std::sync::Arc;
use std::time::Duration;

use proffer_sdk::program;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::DnsConfig;
use super::message::{Transport, respond};
use super::zone::Zone;
use crate::Error;
use crate::discovery::LatestDirectory;
use crate::platform::UdpEndpoint;
use proffer_sdk::restart_backoff::Jitter;

/// The size limit of a UDP query.
const QUERY_BYTES_MAX: usize = 4_096;

/// The maximum number of concurrent connections. A further one replaces the oldest of the address that has the most,
/// because a query names no team.
const CONNECTIONS_MAX: usize = 256;

/// The idle, read and write timeout of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of attempts to find a port that is free for both UDP and TCP.
const BIND_ATTEMPTS: usize = 32;

/// The delay after a socket error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A running server, which stops when dropped.
#[derive(Debug)]
pub(crate) struct Server {
    address: SocketAddr,
    _shutdown: oneshot::Sender<()>,
}

/// A UDP and a TCP socket on the same port.
type Sockets = (StdSocket, StdListener);

/// The data that queries are answered from.
#[derive(Debug)]
struct Responder {
    zone: Zone,
    latest: watch::Receiver<LatestDirectory>,
}

impl Responder {
    fn respond(&self, query: &[u8], transport: Transport, jitter: &mut Jitter) -> Option<Vec<u8>> {
        let latest = self.latest.borrow().clone();
        let view = latest.as_deref().map(|directory| &directory.named);
        respond(query, transport, &self.zone, view, || jitter.next_u64())
    }
}

impl Server {
    /// Binds the sockets and serves on a new thread.
    pub(crate) fn start(
        config: &DnsConfig,
        role: &str,
        latest: watch::Receiver<LatestDirectory>,
    ) -> Result<Self, Error> {
        let zone = config.zone(role, config.address.ip())?;
        let started = listen(config.address).and_then(|sockets| Self::serve(sockets, zone, latest));
        started.map_err(|source| {
            let address = config.address;
            Error::from(program::Error::Listen { address, source })
        })
    }

    fn serve(sockets: Sockets, zone: Zone, latest: watch::Receiver<LatestDirectory>) -> std::io::Result<Self> {
        let (udp, tcp) = sockets;
        let address = tcp.local_addr()?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (shutdown_tx, shutdown_rx) = oneshot::channel();
        let responder = Arc::new(Responder { zone, latest });
        let serving = async move {
            let udp = UdpEndpoint::new(udp)?;
            let tcp = TcpListener::from_std(tcp)?;
            tokio::select! {
                () = serve_udp(udp, responder.clone()) => {}
                () = accept(tcp, responder) => {}
                _ = shutdown_rx => {}
            }
            std::io::Result::Ok(())
        };
        std::thread::Builder::new().name("dns".to_owned()).spawn(move || {
            if let Err(error) = runtime.block_on(serving) {
                tracing::error!(%error, "dns server failed");
            }
        })?;
        tracing::info!(%address, "dns server is listening");
        Ok(Self {
            address,
            _shutdown: shutdown_tx,
        })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

fn listen(address: SocketAddr) -> std::io::Result<Sockets> {
    let mut attempts = 0;
    loop {
        let tcp = StdListener::bind(address)?;
        match StdSocket::bind(tcp.local_addr()?) {
            Ok(udp) => return Ok((udp, tcp)),
            Err(error) if address.port() != 0 || attempts == BIND_ATTEMPTS => return Err(error),
            Err(_) => attempts += 1,
        }
    }
}

async fn serve_udp(socket: UdpEndpoint, responder: Arc<Responder>) {
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    let mut jitter = new_rng();
    loop {
        let (length, client) = match socket.receive(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "failed to receive a dns query");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        if let Some(response) = responder.respond(&buffer[..length], Transport::Udp, &mut jitter)
            && let Err(error) = socket.reply(&response, client).await
        {
            tracing::debug!(%error, client = %client.address, "failed to send a dns response");
        }
    }
}

async fn accept(listener: TcpListener, responder: Arc<Responder>) {
    let mut connections: BTreeMap<IpAddr, VecDeque<JoinHandle<()>>> = BTreeMap::new();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                connections.retain(|_, open| {
                    open.retain(|connection| !connection.is_finished());
                    !open.is_empty()
                });
                if connections.values().map(VecDeque::len).sum::<usize>() >= CONNECTIONS_MAX
                    && let Some(most) = connections.values_mut().max_by_key(|open| open.len())
                    && let Some(oldest) = most.pop_front()
                {
                    oldest.abort();
                }
                let responder = responder.clone();
                let connection = tokio::spawn(async move {
                    // A disconnected or slow client needs no error report.
                    let _ = serve_connection(stream, &responder).await;
                });
                connections.entry(peer.ip()).or_default().push_back(connection);
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a dns connection");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Serves length-prefixed queries one at a time (RFC 1035, 4.2.2).
async fn serve_connection(mut stream: TcpStream, responder: &Responder) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut jitter = new_rng();
    loop {
        let query = tokio::time::timeout(CONNECTION_TIMEOUT, async {
            let mut query = vec![0; usize::from(stream.read_u16().await?)];
            stream.read_exact(&mut query).await?;
            std::io::Result::Ok(query)
        });
        let query = query.await??;
        let Some(response) = responder.respond(&query, Transport::Tcp, &mut jitter) else {
            return Ok(());
        };
        let mut framed = u16::try_from(response.len()).unwrap_or(u16::MAX).to_be_bytes().to_vec();
        framed.extend(response);
        tokio::time::timeout(CONNECTION_TIMEOUT, stream.write_all(&framed)).await??;
    }
}

fn new_rng() -> Jitter {
    Jitter::new(uuid::Uuid::new_v4().as_u64_pair().0)
}

#[cfg(test)]
mod tests;

//! The UDP and TCP listeners of the DNS server.

use std::net::{SocketAddr, TcpListener as StdListener, UdpSocket as StdSocket};
use std::sync::Arc;
use std::time::Duration;

use proffer_sdk::program;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot, watch};

use super::DnsConfig;
use super::message::{Transport, respond};
use super::udp::UdpEndpoint;
use super::zone::Zone;
use crate::Error;
use crate::discovery::LatestDirectory;
use proffer_sdk::restart_backoff::Jitter;

/// The size limit of a UDP query.
const QUERY_BYTES_MAX: usize = 4_096;

/// The maximum number of concurrent connections. Further ones wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 256;

/// The idle, read and write timeout of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of attempts to find a port that is free for both UDP and TCP.
const PORTS_TRIED: usize = 32;

/// The delay after a socket error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A running server, which stops when dropped.
#[derive(Debug)]
pub(crate) struct Server {
    address: SocketAddr,
    _ends_when_dropped: oneshot::Sender<()>,
}

/// A UDP and a TCP socket on the same port.
type Sockets = (StdSocket, StdListener);

/// The data that queries are answered from.
#[derive(Debug)]
struct Source {
    zone: Zone,
    known: watch::Receiver<LatestDirectory>,
}

impl Source {
    fn respond(&self, query: &[u8], transport: Transport, jitter: &mut Jitter) -> Option<Vec<u8>> {
        let known = self.known.borrow().clone();
        let view = known.as_deref().map(|directory| &directory.ready);
        respond(query, transport, &self.zone, view, || jitter.next_u64())
    }
}

impl Server {
    /// Binds the sockets and serves on a new thread.
    pub(crate) fn start(
        config: &DnsConfig,
        role: &str,
        known: watch::Receiver<LatestDirectory>,
    ) -> Result<Self, Error> {
        let zone = config.zone(role, config.address.ip())?;
        let started = listen(config.address).and_then(|sockets| Self::serve(sockets, zone, known));
        started.map_err(|source| {
            let address = config.address;
            Error::from(program::Error::Listen { address, source })
        })
    }

    fn serve(sockets: Sockets, zone: Zone, known: watch::Receiver<LatestDirectory>) -> std::io::Result<Self> {
        let (datagrams, connections) = sockets;
        let address = connections.local_addr()?;
        datagrams.set_nonblocking(true)?;
        connections.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (end, ended) = oneshot::channel();
        let source = Arc::new(Source { zone, known });
        let serving = async move {
            let datagrams = UdpEndpoint::new(datagrams)?;
            let connections = TcpListener::from_std(connections)?;
            tokio::select! {
                () = answer_datagrams(datagrams, source.clone()) => {}
                () = accept(connections, source) => {}
                _ = ended => {}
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
            _ends_when_dropped: end,
        })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

fn listen(address: SocketAddr) -> std::io::Result<Sockets> {
    let mut tried = 0;
    loop {
        let connections = StdListener::bind(address)?;
        match StdSocket::bind(connections.local_addr()?) {
            Ok(datagrams) => return Ok((datagrams, connections)),
            Err(error) if address.port() != 0 || tried == PORTS_TRIED => return Err(error),
            Err(_) => tried += 1,
        }
    }
}

async fn answer_datagrams(socket: UdpEndpoint, source: Arc<Source>) {
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    let mut jitter = new_rng();
    loop {
        let (length, asker) = match socket.receive(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "failed to receive a dns query");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        if let Some(response) = source.respond(&buffer[..length], Transport::Udp, &mut jitter)
            && let Err(error) = socket.answer(&response, asker).await
        {
            tracing::debug!(%error, asker = %asker.address, "failed to send a dns response");
        }
    }
}

async fn accept(listener: TcpListener, source: Arc<Source>) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = room.clone().acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let source = source.clone();
                tokio::spawn(async move {
                    // A disconnected or slow client needs no error report.
                    let _ = answer_connection(stream, &source).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a dns connection");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Serves length-prefixed queries one at a time (RFC 1035, 4.2.2).
async fn answer_connection(mut stream: TcpStream, source: &Source) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut jitter = new_rng();
    loop {
        let query = tokio::time::timeout(CONNECTION_TIMEOUT, async {
            let mut query = vec![0; usize::from(stream.read_u16().await?)];
            stream.read_exact(&mut query).await?;
            std::io::Result::Ok(query)
        });
        let query = query.await??;
        let Some(response) = source.respond(&query, Transport::Tcp, &mut jitter) else {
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

//! The agent's listener, which serves TLS and plaintext on one port and tells them apart by the first byte.
//!
//! Handshakes run concurrently, so a peer that sends nothing does not block other peers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::serve::Listener;
use proffer_http::first_byte;
use proffer_http::pending_connections::PendingConnections;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::auth::access::Access;

/// The timeout for the first byte and the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of connections that have completed their handshake and may wait for the HTTP server to accept them.
const READY_MAX: usize = 64;

/// A listener that yields connections after their handshake.
#[derive(Debug)]
pub(crate) struct DualListener {
    address: SocketAddr,
    ready: mpsc::Receiver<(Connection, SocketAddr)>,
}

/// A plaintext or a TLS connection.
pub(crate) type Connection = Either<TcpStream, Box<TlsStream<TcpStream>>>;

impl DualListener {
    /// Accepts connections in the background until the returned listener is dropped. TLS is served once the agent has a
    /// certificate.
    pub(crate) fn open(listener: TcpListener, access: Access) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (sender, ready) = mpsc::channel(READY_MAX);
        tokio::spawn(accept(listener, access, sender));
        Ok(DualListener { address, ready })
    }
}

async fn accept(mut listener: TcpListener, access: Access, sender: mpsc::Sender<(Connection, SocketAddr)>) {
    let pending_connections = PendingConnections::default();
    loop {
        let (stream, address) = tokio::select! {
            accepted = Listener::accept(&mut listener) => accepted,
            () = sender.closed() => return,
        };
        let (access, sender, mut slot) = (access.clone(), sender.clone(), pending_connections.enter(address.ip()));
        tokio::spawn(async move {
            let opened = tokio::select! {
                opened = tokio::time::timeout(HANDSHAKE_TIMEOUT, open(stream, &access)) => opened,
                () = slot.lost() => return,
            };
            drop(slot);
            match opened {
                // If the server has stopped, the send fails and the connection is closed.
                Ok(Ok(connection)) => drop(sender.send((connection, address)).await),
                Ok(Err(error)) => tracing::debug!(%error, %address, "a connection broke before the first request"),
                Err(_) => tracing::debug!(%address, "closed a connection that sent nothing"),
            }
        });
    }
}

async fn open(stream: TcpStream, access: &Access) -> io::Result<Connection> {
    // Nagle's algorithm and delayed ACKs together would delay small responses by 40 ms.
    stream.set_nodelay(true)?;
    match access.tls() {
        Some(settings) if first_byte::is_tls(&stream).await? => {
            let stream = TlsAcceptor::from(settings).accept(stream).await?;
            Ok(Either::Right(Box::new(stream)))
        }
        // If the agent has no certificate yet, a TLS client also takes this path and gets an HTTP error.
        _ => Ok(Either::Left(stream)),
    }
}

impl Listener for DualListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        match self.ready.recv().await {
            Some(ready) => ready,
            // The runtime is shutting down.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

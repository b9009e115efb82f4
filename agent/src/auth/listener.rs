//! The agent's port: TLS and what is not encrypted, on one. The first byte tells which it is.
//!
//! Handshakes take place beside each other, so that nobody waits for a peer that says nothing.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::serve::Listener;
use proffer_http::first_byte;
use proffer_http::pending_connections::PendingConnections;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::auth::access::Access;

/// A peer that has not said its first byte, or has not finished the handshake of TLS, by then is disconnected.
const SPEAKS_WITHIN: Duration = Duration::from_secs(5);
/// Connections that are ready, and wait for the server.
const READY_MAX: usize = 64;

/// Connections of the port that are ready for requests.
#[derive(Debug)]
pub(crate) struct Port {
    address: SocketAddr,
    ready: mpsc::Receiver<(Connection, SocketAddr)>,
}

/// A connection of the port.
#[derive(Debug)]
pub(crate) enum Connection {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

impl Port {
    /// Serves TLS as soon as the agent has a certificate. It ends with what this returns.
    ///
    /// # Errors
    /// The address listened on cannot be learnt.
    pub(crate) fn open(listener: TcpListener, access: Access) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (served, ready) = mpsc::channel(READY_MAX);
        tokio::spawn(accept(listener, access, served));
        Ok(Port { address, ready })
    }
}

async fn accept(mut listener: TcpListener, access: Access, served: mpsc::Sender<(Connection, SocketAddr)>) {
    let pending_connections = PendingConnections::default();
    loop {
        let (stream, address) = tokio::select! {
            accepted = Listener::accept(&mut listener) => accepted,
            () = served.closed() => return,
        };
        let (access, served, mut place) = (access.clone(), served.clone(), pending_connections.enter(address.ip()));
        tokio::spawn(async move {
            let opened = tokio::select! {
                opened = tokio::time::timeout(SPEAKS_WITHIN, open(stream, &access)) => opened,
                () = place.lost() => return,
            };
            drop(place);
            match opened {
                // Where nobody serves any more, the connection ends.
                Ok(Ok(connection)) => drop(served.send((connection, address)).await),
                Ok(Err(error)) => tracing::debug!(%error, %address, "a connection broke before the first request"),
                Err(_) => tracing::debug!(%address, "a connection that says nothing is closed"),
            }
        });
    }
}

async fn open(stream: TcpStream, access: &Access) -> io::Result<Connection> {
    // Nagle's algorithm and delayed acknowledgements together cost small answers 40 ms.
    stream.set_nodelay(true)?;
    match access.tls() {
        Some(settings) if first_byte::is_tls(&stream).await? => {
            let stream = TlsAcceptor::from(settings).accept(stream).await?;
            Ok(Connection::Encrypted(Box::new(stream)))
        }
        // Whoever speaks TLS where there is none is told so by an error of HTTP.
        _ => Ok(Connection::Plain(stream)),
    }
}

impl Listener for Port {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        match self.ready.recv().await {
            Some(ready) => ready,
            // The runtime ends.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl Connection {
    /// Whether others on the way can read what is said.
    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self, Connection::Encrypted(_))
    }

    /// The agent's end of it.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Connection::Plain(stream) => stream.local_addr(),
            Connection::Encrypted(stream) => stream.get_ref().0.local_addr(),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Connection::Encrypted(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Connection::Encrypted(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_write_vectored(context, pieces),
            Connection::Encrypted(stream) => Pin::new(stream).poll_write_vectored(context, pieces),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Connection::Plain(stream) => stream.is_write_vectored(),
            Connection::Encrypted(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_flush(context),
            Connection::Encrypted(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Connection::Encrypted(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

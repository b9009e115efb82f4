//! The accept loop for an axum router on any kind of listener. Connections are boxed, so that the HTTP server code is
//! compiled once, and not for each listener type.

use std::any::Any;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::serve::Listener;
use http::Extensions;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

use crate::pending_connections::PendingConnections;
use crate::tls::{Encrypted, ServerTls};
use crate::{BoxFuture, Duplex, connection, first_byte};

/// The size of the first read. It takes a whole `ClientHello`, so that refusing one does not reset the connection.
const FIRST_READ_BYTES: usize = 4096;
/// The timeout for the first byte and the TLS handshake. It equals the timeout for a request's head.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Adds the peer's identity to the extensions of a request.
type Identify = Box<dyn Fn(&mut Extensions) + Send + Sync>;

/// Serves until the returned Tokio task is aborted; requests in flight may then finish. `caller` identifies the peer of
/// each connection, and handlers receive its result as [`ConnectInfo`]. Connections have the timeouts of
/// [`connection`].
pub fn serve<L, C>(mut listener: L, router: Router, caller: fn(&L::Io, L::Addr) -> C) -> JoinHandle<()>
where
    L: Listener,
    C: Clone + Send + Sync + 'static,
{
    let server = Server::new(router);
    tokio::spawn(async move {
        // Dropped when this Tokio task is aborted, which shuts down the connections.
        let running = watch::Sender::new(());
        loop {
            let (stream, address) = listener.accept().await;
            let ip = (&address as &dyn Any).downcast_ref().map(SocketAddr::ip);
            let caller = ConnectInfo(caller(&stream, address));
            let identify = move |extensions: &mut Extensions| drop(extensions.insert(caller.clone()));
            // All peers of a Unix socket count as one address.
            let ip = ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            tokio::spawn(server.serve(Box::new(stream), ip, Box::new(identify), running.subscribe()));
        }
    })
}

/// Like [`serve`], for a port with both TLS and plaintext. Handlers receive the peer's address as [`ConnectInfo`], and
/// [`Encrypted`] if it uses TLS.
///
/// Beyond `connections_max`, the oldest connection of the address with the most is closed.
pub fn serve_with_tls(
    mut listener: impl Listener<Addr = SocketAddr>,
    router: Router,
    tls: ServerTls,
    connections_max: usize,
) -> JoinHandle<()> {
    let (server, connections) = (Server::new(router), PendingConnections::with_limit(connections_max));
    tokio::spawn(async move {
        // Dropped when this Tokio task is aborted, which shuts down the connections.
        let running = watch::Sender::new(());
        loop {
            let (stream, address) = listener.accept().await;
            let mut slot = connections.enter(address.ip());
            let serving = server.serve_either(Box::new(stream), address, tls.clone(), running.subscribe());
            tokio::spawn(async move {
                tokio::select! {
                    () = serving => {}
                    () = slot.lost() => {}
                }
            });
            // Lets an evicted connection release its file descriptor.
            tokio::task::yield_now().await;
        }
    })
}

/// Performs the TLS handshake if the peer begins one. Returns the stream, and true if it is encrypted.
async fn open(stream: Box<dyn Duplex>, tls: &ServerTls) -> io::Result<(Box<dyn Duplex>, bool)> {
    let mut stream = BufReader::with_capacity(FIRST_READ_BYTES, stream);
    let is_tls = stream.fill_buf().await?.first() == Some(&first_byte::HANDSHAKE);
    if is_tls && let Some(settings) = tls.get().await {
        let stream = TlsAcceptor::from(settings).accept(stream).await?;
        return Ok((Box::new(stream), true));
    }
    // Without a certificate, a TLS client gets an HTTP error.
    Ok((Box::new(stream), false))
}

#[derive(Clone)]
struct Server {
    router: Router,
    pending_connections: PendingConnections,
}

impl Server {
    fn new(router: Router) -> Self {
        Self {
            // Builds the routes once instead of for each request.
            router: router.with_state(()),
            pending_connections: PendingConnections::default(),
        }
    }

    fn serve_either(
        &self,
        stream: Box<dyn Duplex>,
        address: SocketAddr,
        tls: ServerTls,
        mut running: watch::Receiver<()>,
    ) -> BoxFuture<'static, ()> {
        let server = self.clone();
        Box::pin(async move {
            let opened = tokio::select! {
                opened = tokio::time::timeout(OPEN_TIMEOUT, open(stream, &tls)) => opened,
                _ = running.changed() => return,
            };
            let Ok(Ok((stream, is_encrypted))) = opened else { return };
            let identify = move |extensions: &mut Extensions| {
                extensions.insert(ConnectInfo(address));
                if is_encrypted {
                    extensions.insert(Encrypted);
                }
            };
            server.serve(stream, address.ip(), Box::new(identify), running).await;
        })
    }

    /// Serves a connection until it ends. It shuts down when the sender of `running` is dropped.
    fn serve(
        &self,
        stream: Box<dyn Duplex>,
        ip: IpAddr,
        identify: Identify,
        mut running: watch::Receiver<()>,
    ) -> BoxFuture<'static, ()> {
        let (router, slot) = (self.router.clone(), self.pending_connections.enter(ip));
        let handler = move |mut request: Request| {
            identify(request.extensions_mut());
            let response = router.clone().oneshot(request);
            async move {
                let Ok(response) = response.await;
                response
            }
        };
        Box::pin(async move {
            let mut builder = Builder::new(TokioExecutor::new());
            // Allows WebSockets over HTTP/2, which the routers of third-party frameworks may use.
            builder.http2().enable_connect_protocol();
            let stop = async move {
                let _ = running.changed().await;
            };
            // Connection errors are left to the peer to report.
            let _ = connection::serve(&builder, stream, slot, handler, stop).await;
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::Extension;
    use proffer_identity::SharedKey;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::client::{ClientError, Request};
    use crate::tls::Connector;

    async fn start(tls: &ServerTls, connections_max: usize) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let handler = async |encrypted: Option<Extension<Encrypted>>| encrypted.is_some().to_string();
        serve_with_tls(listener, Router::new().fallback(handler), tls.clone(), connections_max);
        address
    }

    #[tokio::test]
    async fn one_port_serves_plaintext_and_the_current_certificate() {
        let tls = ServerTls::default();
        let address = start(&tls, 8).await;
        let get = |key: Option<&SharedKey>| {
            Request::get(&address, "/")
                .over(key.map(Connector::with_shared_key))
                .send()
        };
        let (old, new) = (SharedKey::of(b"old"), SharedKey::of(b"new"));
        assert_eq!(get(None).await.unwrap().text(), "false");
        tls.set(None);
        assert!(matches!(get(Some(&old)).await, Err(ClientError::NoTls)));
        tls.set(Some(old.server()));
        assert_eq!(get(Some(&old)).await.unwrap().text(), "true");
        tls.set(Some(new.server()));
        assert!(matches!(get(Some(&old)).await, Err(ClientError::Insecure(_))));
        assert_eq!(get(Some(&new)).await.unwrap().text(), "true");
    }

    #[tokio::test]
    async fn a_full_port_closes_the_oldest_connection_for_a_new_one() {
        let address = start(&ServerTls::default(), 2).await;
        let mut oldest = TcpStream::connect(&address).await.unwrap();
        let _second = TcpStream::connect(&address).await.unwrap();
        assert!(Request::get(&address, "/").send().await.unwrap().status.is_success());
        let closed = tokio::time::timeout(OPEN_TIMEOUT / 2, oldest.read_u8()).await;
        assert!(closed.unwrap().is_err());
    }
}

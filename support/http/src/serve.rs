//! The accept loop for an axum router on any kind of listener. Connections are boxed, so that the HTTP server code is
//! compiled once, and not for each listener type.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::serve::Listener;
use http::Extensions;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto::Builder;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tower::ServiceExt as _;

use crate::pending_connections::PendingConnections;
use crate::{Duplex, connection};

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
        loop {
            let (stream, address) = listener.accept().await;
            let ip = (&address as &dyn Any).downcast_ref().map(SocketAddr::ip);
            let caller = ConnectInfo(caller(&stream, address));
            let identify = move |extensions: &mut Extensions| drop(extensions.insert(caller.clone()));
            // All peers of a Unix socket count as one address.
            let ip = ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            server.spawn(Box::new(stream), ip, Box::new(identify));
        }
    })
}

struct Server {
    router: Router,
    pending_connections: PendingConnections,
    /// Dropping this sender tells all connections to shut down.
    running: watch::Sender<()>,
}

impl Server {
    fn new(router: Router) -> Self {
        Self {
            // Builds the routes once instead of for each request.
            router: router.with_state(()),
            pending_connections: PendingConnections::default(),
            running: watch::Sender::new(()),
        }
    }

    fn spawn(&self, stream: Box<dyn Duplex>, ip: IpAddr, identify: Identify) {
        let (router, slot, mut running) = (
            self.router.clone(),
            self.pending_connections.enter(ip),
            self.running.subscribe(),
        );
        let handler = move |mut request: Request| {
            identify(request.extensions_mut());
            let response = router.clone().oneshot(request);
            async move {
                let Ok(response) = response.await;
                response
            }
        };
        tokio::spawn(async move {
            let mut builder = Builder::new(TokioExecutor::new());
            // Allows WebSockets over HTTP/2, which the routers of third-party frameworks may use.
            builder.http2().enable_connect_protocol();
            let stop = async move {
                let _ = running.changed().await;
            };
            // Connection errors are left to the peer to report.
            let _ = connection::serve(&builder, stream, slot, handler, stop).await;
        });
    }
}

//! The listener: accepts connections, and serves HTTP/1.1 and HTTP/2 with or without TLS. It rejects cross-site
//! requests.

use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt as _;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use proffer_http::first_byte;
use proffer_http::guard::{self, Hosts};
use proffer_http::pending_connections::{PendingConnections, PendingSlot};
use proffer_identity::Machine;
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::server::TlsStream;
use tower::Service as _;

use super::caller_activity::{CallerMark, ObservedStream};
use super::client_certificate::Peer;
use super::error_responses;
use super::http::ConnectionCloser;
use super::revocation::LatestToken;
use super::tls::{self, Certificates};
use super::write_coalescing::CoalescingStream;

/// The interval and the timeout of HTTP/2 keep-alive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// The timeout for a client's first byte and its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const STREAMS_PER_CONNECTION_MAX: u32 = 4096;
/// The TCP user timeout: how long sent data may remain unacknowledged or unread.
const TCP_USER_TIMEOUT_MS: u32 = 60_000;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration of the listener.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// The current router, which is looked up for each request.
    pub routers: watch::Receiver<Router>,
    /// The names under which browsers may reach this server.
    pub hosts: Hosts,
    /// The TLS configuration. TLS is unavailable while it is `None`.
    pub certificates: Certificates,
    /// True while this master is the leader. The TLS handshake checks it if a client asks to connect only to the
    /// leader.
    pub is_leader: watch::Receiver<bool>,
}

impl ListenerConfig {
    /// Creates a configuration without TLS.
    pub fn plain(routers: watch::Receiver<Router>, hosts: Hosts) -> Self {
        let (_, certificates) = watch::channel(None);
        Self {
            routers,
            hosts,
            certificates,
            is_leader: watch::channel(false).1,
        }
    }
}

/// Serves until `stopped` is set, then gives connections a short time to finish.
pub async fn serve(listener: TcpListener, config: ListenerConfig, mut stopped: watch::Receiver<bool>) {
    let pending_connections = PendingConnections::default();
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = signalled(&mut stopped) => break,
            // Reap finished connections.
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, address)) => {
                // A listener on `[::]` reports IPv4 clients as `::ffff:a.b.c.d`.
                let address = SocketAddr::new(address.ip().to_canonical(), address.port());
                connections.spawn(connection(
                    stream,
                    address,
                    config.clone(),
                    pending_connections.clone(),
                    stopped.clone(),
                ));
            }
            Err(error) => {
                // Usually the open file limit, so an immediate retry would spin.
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    drop(listener);
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, all_ended).await.is_err() {
        tracing::info!("closing connections that did not finish in time");
    }
}

async fn signalled(stopped: &mut watch::Receiver<bool>) {
    // A dropped sender also means stop.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

/// Runs a handler. A panic fails only this request, not others on the connection.
async fn respond(mut router: Router, request: Request) -> Response {
    let grpc = guard::is_grpc(request.headers());
    let path = request.uri().path().to_owned();
    // Catching the panic is safe, because the cluster's state belongs to the thread of the master's event loop, not to
    // handlers.
    match AssertUnwindSafe(async { router.call(request).await })
        .catch_unwind()
        .await
    {
        Ok(Ok(response)) => response,
        Ok(Err(never)) => match never {},
        Err(_) => {
            tracing::error!(path, "request handler panicked; please report the panic message above");
            error_responses::internal_error(grpc)
        }
    }
}

async fn connection(
    stream: TcpStream,
    address: SocketAddr,
    config: ListenerConfig,
    pending_connections: PendingConnections,
    mut stopped: watch::Receiver<bool>,
) {
    let timeout_set = set_tcp_user_timeout(&stream, TCP_USER_TIMEOUT_MS).map_err(io::Error::from);
    if let Err(error) = timeout_set.and_then(|()| stream.set_nodelay(true)) {
        tracing::debug!(%error, %address, "failed to set socket options");
        return;
    }
    let mut slot = pending_connections.enter(address.ip());
    let opened = tokio::select! {
        // Boxed, so that the handshake's memory is freed afterwards.
        opened = tokio::time::timeout(HANDSHAKE_TIMEOUT, Box::pin(open(stream, &config))) => opened,
        () = slot.lost() => return,
        () = signalled(&mut stopped) => return,
    };
    let peer = |is_encrypted, machine| Peer {
        address,
        is_encrypted,
        machine,
    };
    match opened {
        Ok(Ok(AcceptedConnection::Plain(stream))) => {
            Box::pin(serve_http(stream, slot, peer(false, None), config, stopped)).await
        }
        Ok(Ok(AcceptedConnection::Encrypted(stream, machine))) => {
            Box::pin(serve_http(stream, slot, peer(true, machine), config, stopped)).await
        }
        Ok(Err(error)) => tracing::debug!(%error, %address, "connection failed before the first request"),
        Err(_) => tracing::debug!(%address, "closing a connection that sent no request before the handshake timeout"),
    }
}

/// A connection that is ready for requests.
enum AcceptedConnection {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>, Option<Machine>),
}

async fn open(stream: TcpStream, config: &ListenerConfig) -> io::Result<AcceptedConnection> {
    let is_tls = first_byte::is_tls(&stream).await?;
    let server = config.certificates.borrow().clone();
    match server {
        Some(server) if is_tls => {
            let (stream, machine) = tls::accept(stream, &server, &config.is_leader).await?;
            Ok(AcceptedConnection::Encrypted(Box::new(stream), machine))
        }
        // A TLS client gets an HTTP error if this master has no certificate.
        _ => Ok(AcceptedConnection::Plain(stream)),
    }
}

async fn serve_http<S>(
    stream: S,
    slot: PendingSlot,
    peer: Peer,
    config: ListenerConfig,
    mut stopped: watch::Receiver<bool>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let address = peer.address;
    let ListenerConfig { routers, hosts, .. } = config;
    let closer = ConnectionCloser::default();
    let handler_closer = closer.clone();
    let mark = CallerMark::default();
    let stream = ObservedStream {
        stream,
        mark: mark.clone(),
    };
    let latest_token = LatestToken::default();
    let handler = move |mut request: Request| {
        request.extensions_mut().insert(latest_token.clone());
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(handler_closer.clone());
        request.extensions_mut().insert(mark.clone());
        let rejection = guard::check(&request, &hosts).err();
        let router = routers.borrow().clone();
        async move {
            match rejection {
                Some(refusal) => error_responses::rejected(&refusal),
                None => respond(router, request).await,
            }
        }
    };
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .writev(true)
        // Some Mesos clients match header names case-sensitively.
        .title_case_headers(true)
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX);
    let stop = signalled(&mut stopped);
    let result = tokio::select! {
        result = proffer_http::connection::serve(&builder, CoalescingStream::new(stream), slot, handler, stop) => result,
        () = closer.close_requested() => {
            tracing::debug!(%address, "closing a connection whose client is not reading");
            return;
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, %address, "client connection failed");
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Sends an HTTP/1.1 request and returns the response.
    async fn ask(stream: &mut TcpStream, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nhost: here\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"}") {
            assert_ne!(
                stream.read_buf(&mut answer).await.unwrap(),
                0,
                "the connection is closed"
            );
        }
        String::from_utf8(answer).unwrap()
    }

    async fn panics() -> Response {
        panic!("as the test wants")
    }

    #[tokio::test]
    async fn a_handler_that_panics_costs_its_own_call() {
        let router = Router::new()
            .route("/panics", get(panics))
            .route("/works", get(|| async { "{}" }));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = watch::channel(false);
        let (_routers, current) = watch::channel(router);
        let config = ListenerConfig::plain(current, Hosts::default());
        let serving = tokio::spawn(serve(listener, config, stopped));
        let mut stream = TcpStream::connect(address).await.unwrap();
        let broken = ask(&mut stream, "/panics").await;
        assert!(broken.starts_with("HTTP/1.1 500 "), "{broken}");
        let works = ask(&mut stream, "/works").await;
        assert!(works.starts_with("HTTP/1.1 200 "), "{works}");
        drop(stream);
        stop.send_replace(true);
        serving.await.unwrap();
    }
}

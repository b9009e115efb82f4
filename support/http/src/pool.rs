//! An HTTP/1.1 client with a connection pool, for servers outside the cluster such as image registries and webhooks.
//!
//! hyper-util provides the pool and Happy Eyeballs (RFC 8305). This module adds proxies, TLS, timeouts, and errors that tell
//! the caller whether to retry.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::uri::Scheme;
use http::{Extensions, Request, Response, StatusCode, Uri, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proffer_errors::with_causes;
use proffer_identity::trust;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower::{Service, ServiceExt as _};

use crate::proxy::{Proxies, Proxy};
use crate::{BoxFuture, Duplex};

/// The timeout of each step of connecting: DNS, TCP, the proxy tunnel, and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay before the other address family is tried in parallel (RFC 8305).
const FALLBACK_DELAY: Duration = Duration::from_millis(250);

/// A failed request.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RequestError {
    /// A retry may succeed.
    #[error("{0}")]
    Transient(String),
    /// A retry will fail again.
    #[error("{0}")]
    Permanent(String),
    /// The server does not speak TLS.
    #[error("{0}")]
    NotTls(String),
}

/// The scheme, host and port of a URL (RFC 6454). Credentials belong to one origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    is_https: bool,
    /// In lower case, and without the brackets of an IPv6 address.
    host: String,
    port: u16,
}

impl Origin {
    /// Returns the origin of a URL.
    pub fn of(url: &Uri) -> Self {
        let is_https = url.scheme() == Some(&Scheme::HTTPS);
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        Origin {
            is_https,
            host: host.to_ascii_lowercase(),
            port: url.port_u16().unwrap_or(if is_https { 443 } else { 80 }),
        }
    }
}

/// `host:port`
impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(formatter, "[{}]:{}", self.host, self.port),
            false => write!(formatter, "{}:{}", self.host, self.port),
        }
    }
}

/// The TLS settings of a [`Client`], loaded when it first connects to an https URL.
pub struct LazyTls {
    load: Box<dyn Fn() -> Result<ClientConfig, String> + Send + Sync>,
    loaded: OnceLock<Arc<ClientConfig>>,
    ca_setting: &'static str,
}

impl LazyTls {
    /// `ca_setting` names the option with which users add a CA. It appears in errors about untrusted certificates.
    pub fn new(
        ca_setting: &'static str,
        load: impl Fn() -> Result<ClientConfig, String> + Send + Sync + 'static,
    ) -> Self {
        LazyTls {
            load: Box::new(load),
            loaded: OnceLock::new(),
            ca_setting,
        }
    }

    async fn handshake(&self, origin: &Origin, stream: TcpStream) -> Result<Box<dyn Duplex>, RequestError> {
        let name = ServerName::try_from(origin.host.clone());
        let name = name.map_err(|error| RequestError::Permanent(error.to_string()))?;
        let config = match self.loaded.get() {
            Some(config) => config,
            None => {
                let config = (self.load)().map_err(RequestError::Permanent)?;
                self.loaded.get_or_init(|| Arc::new(config))
            }
        };
        let stream = connect_step(TlsConnector::from(Arc::clone(config)).connect(name, stream)).await;
        let stream = stream.map_err(|error| {
            if let Some(reason) = trust::refusal(&error, &origin.to_string(), self.ca_setting) {
                return RequestError::Permanent(reason);
            }
            let text = format!("TLS handshake failed: {error}");
            match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
                Some(rustls::Error::InvalidMessage(_)) => RequestError::NotTls(text),
                Some(_) => RequestError::Permanent(text),
                None => RequestError::Transient(text),
            }
        })?;
        Ok(Box::new(stream))
    }
}

impl fmt::Debug for LazyTls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("LazyTls").finish_non_exhaustive()
    }
}

/// A check of the address that a connection has reached. The default accepts all.
#[derive(Clone, Default)]
pub struct PeerFilter(Option<Arc<PeerCheck>>);

type PeerCheck = dyn Fn(SocketAddr) -> Result<(), String> + Send + Sync;

impl PeerFilter {
    /// Creates a filter whose `check` returns the reason for a rejection.
    pub fn new(check: impl Fn(SocketAddr) -> Result<(), String> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(check)))
    }
}

impl fmt::Debug for PeerFilter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PeerFilter")
    }
}

/// A pooling HTTP client. A connection returns to the pool when the response body has been read to its end.
#[derive(Debug)]
pub struct Client {
    pool: legacy::Client<Dialer, Full<Bytes>>,
    dialer: Dialer,
}

impl Client {
    /// Creates a client with an empty pool. Without `tls`, requests to https URLs fail.
    pub fn new(proxies: Proxies, tls: Option<LazyTls>) -> Self {
        Self::with_filter(proxies, tls, PeerFilter::default())
    }

    /// Like [`Self::new`], for a client that sends nothing to a server that `filter` rejects.
    pub fn with_filter(proxies: Proxies, tls: Option<LazyTls>, filter: PeerFilter) -> Self {
        let dialer = Dialer {
            filter,
            proxies: Arc::new(proxies),
            tls: tls.map(Arc::new),
        };
        let pool = legacy::Client::builder(TokioExecutor::new()).build(dialer.clone());
        Client { pool, dialer }
    }

    /// Sends a request with an absolute URL, and waits for the response headers. The timeout starts once there is a connection.
    ///
    /// An idempotent request is resent if a reused connection closes before the response, because the server may have closed it
    /// while it was idle. A POST that was sent is never resent, and neither is a request that timed out.
    ///
    /// # Errors
    /// The connection fails, or the timeout expires.
    // Boxed, so that it is compiled here and not in each crate that awaits it.
    pub fn send(
        &self,
        mut request: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Response<Incoming>, RequestError>> {
        Box::pin(async move {
            let origin = Origin::of(request.uri());
            // The proxy reads a plain request. An https request goes through a tunnel, and must not carry the proxy's login.
            let proxy = self.dialer.proxy(&origin).filter(|_| !origin.is_https);
            if let Some(login) = proxy.and_then(|proxy| proxy.authorization.as_ref()?.parse().ok()) {
                request.headers_mut().insert(header::PROXY_AUTHORIZATION, login);
            }
            // Each failure removes a connection from the pool, so the loop ends.
            loop {
                let mut attempt = request.clone();
                let mut connection = capture_connection(&mut attempt);
                let expiry = async {
                    drop(connection.wait_for_connection_metadata().await);
                    tokio::time::sleep(timeout).await;
                };
                let result = tokio::select! {
                    result = self.pool.request(attempt) => result,
                    () = expiry => {
                        return Err(RequestError::Transient(format!("no response within {} s", timeout.as_secs_f64())));
                    }
                };
                let was_reused = connection
                    .connection_metadata()
                    .as_ref()
                    .is_some_and(UsedMarker::test_and_set);
                match result {
                    Ok(response) => {
                        proxy.map_or(Ok(()), |proxy| check_login(proxy, response.status()))?;
                        return Ok(response);
                    }
                    Err(error) if was_reused && request.method().is_idempotent() && !is_bad_response(&error) => {}
                    Err(error) => return Err(request_error(&error)),
                }
            }
        })
    }
}

/// Fails if the status means that the proxy requires or rejects a login.
fn check_login(proxy: &Proxy, status: StatusCode) -> Result<(), RequestError> {
    let problem = match (status, &proxy.authorization) {
        (StatusCode::PROXY_AUTHENTICATION_REQUIRED, Some(_)) => "rejected the login",
        (StatusCode::PROXY_AUTHENTICATION_REQUIRED, None) => "needs a login",
        _ => return Ok(()),
    };
    Err(RequestError::Permanent(format!("the proxy {proxy} {problem} (407)")))
}

fn is_bad_response(error: &legacy::Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<hyper::Error>());
    cause.is_some_and(hyper::Error::is_parse)
}

fn request_error(error: &legacy::Error) -> RequestError {
    let cause = std::error::Error::source(error).unwrap_or(error);
    let dial_error = cause.downcast_ref::<RequestError>().cloned();
    dial_error.unwrap_or_else(|| RequestError::Transient(format!("request failed: {}", with_causes(cause))))
}

/// Opens the connections of the pool.
#[derive(Debug, Clone)]
struct Dialer {
    filter: PeerFilter,
    proxies: Arc<Proxies>,
    tls: Option<Arc<LazyTls>>,
}

impl Dialer {
    fn proxy(&self, origin: &Origin) -> Option<&Proxy> {
        self.proxies.select(&origin.host, origin.port, origin.is_https)
    }

    async fn connect(self, url: Uri) -> Result<PooledConnection, RequestError> {
        let origin = Origin::of(&url);
        let proxy = self.proxy(&origin);
        let failed = |error: io::Error| {
            let through = proxy.map_or_else(String::new, |proxy| format!(" through the proxy {proxy}"));
            RequestError::Transient(format!("failed to connect{through}: {error}"))
        };
        let first_hop = proxy.map_or(url, |proxy| proxy.url.clone());
        let mut stream = connect_tcp(first_hop).await.map_err(failed)?;
        if let Some(check) = &self.filter.0 {
            check(stream.peer_addr().map_err(failed)?).map_err(RequestError::Permanent)?;
        }
        if !origin.is_https {
            return Ok(PooledConnection::new(Box::new(stream), proxy.is_some()));
        }
        if let Some(proxy) = proxy {
            let status = connect_step(proxy.open_tunnel(&mut stream, &origin.to_string())).await;
            let status = status.map_err(failed)?;
            check_login(proxy, status)?;
            if !status.is_success() {
                return Err(RequestError::Transient(format!("the proxy {proxy} returned {status}")));
            }
        }
        let tls = self.tls.as_ref();
        let tls = tls.ok_or_else(|| RequestError::Permanent("this client does not support https URLs".into()))?;
        Ok(PooledConnection::new(tls.handshake(&origin, stream).await?, false))
    }
}

impl Service<Uri> for Dialer {
    type Response = PooledConnection;
    type Error = RequestError;
    type Future = BoxFuture<'static, Result<PooledConnection, RequestError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), RequestError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}

async fn connect_tcp(url: Uri) -> io::Result<TcpStream> {
    let resolver = tower::service_fn(|name: Name| connect_step(GaiResolver::new().call(name)));
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_happy_eyeballs_timeout(Some(FALLBACK_DELAY));
    // The timeout is divided among the addresses of a family, so a dead address leaves time for the others.
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let stream = connector.oneshot(url).await.map(TokioIo::into_inner);
    stream.map_err(|error| {
        let cause = std::error::Error::source(&error).unwrap_or(&error);
        match cause.downcast_ref::<io::Error>().map(io::Error::kind) {
            Some(io::ErrorKind::TimedOut) => connect_timed_out(),
            _ => io::Error::other(cause.to_string()),
        }
    })
}

async fn connect_step<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(CONNECT_TIMEOUT, step)
        .await
        .map_err(|_| connect_timed_out())?
}

fn connect_timed_out() -> io::Error {
    io::Error::other(format!("timed out after {} s", CONNECT_TIMEOUT.as_secs()))
}

/// Marks a connection that has carried a request.
#[derive(Clone, Default)]
struct UsedMarker(Arc<AtomicBool>);

impl UsedMarker {
    /// Sets the mark, and returns its previous value.
    fn test_and_set(connection: &Connected) -> bool {
        let mut extras = Extensions::new();
        connection.get_extras(&mut extras);
        extras
            .get()
            .is_some_and(|UsedMarker(used)| used.swap(true, Ordering::Relaxed))
    }
}

struct PooledConnection {
    stream: TokioIo<Box<dyn Duplex>>,
    /// The peer is a proxy, which needs absolute URLs.
    is_proxied: bool,
}

impl PooledConnection {
    fn new(stream: Box<dyn Duplex>, is_proxied: bool) -> Self {
        let stream = TokioIo::new(stream);
        PooledConnection { stream, is_proxied }
    }
}

impl Connection for PooledConnection {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied).extra(UsedMarker::default())
    }
}

impl Read for PooledConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl Write for PooledConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn read_request(stream: &mut TcpStream) {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
    }

    #[tokio::test]
    async fn a_request_is_retried_on_a_reused_connection_but_not_on_a_new_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        // Each of two connections serves one request, and closes after reading the next. A third one serves none.
        let server = tokio::spawn(async move {
            for responses in [1, 1, 0] {
                let (mut stream, _) = listener.accept().await.unwrap();
                for _ in 0..responses {
                    read_request(&mut stream).await;
                    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                }
                read_request(&mut stream).await;
            }
        });
        let client = Client::new(Proxies::default(), None);
        let get = || {
            client.send(
                Request::get(&url).body(Full::default()).unwrap(),
                Duration::from_secs(30),
            )
        };
        assert_eq!(get().await.unwrap().status(), 204);
        assert_eq!(get().await.unwrap().status(), 204);
        let error = get().await.unwrap_err().to_string();
        assert!(error.starts_with("request failed: "), "{error}");
        server.await.unwrap();
        let error = get().await.unwrap_err().to_string();
        assert!(error.starts_with("failed to connect: Connection refused"), "{error}");
    }

    /// Returns the error of the second request on a connection. The server reads that request, and then closes or stalls.
    ///
    /// The server accepts no other connection, so a resent request would fail with "failed to connect".
    async fn error_on_reused_connection(method: http::Method, stalls: bool) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            drop(listener);
            read_request(&mut stream).await;
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            read_request(&mut stream).await;
            if stalls {
                std::future::pending::<()>().await;
            }
        });
        let client = Client::new(Proxies::default(), None);
        let send = |timeout| {
            let request = Request::builder().method(method.clone()).uri(&url);
            client.send(request.body(Full::default()).unwrap(), timeout)
        };
        assert_eq!(send(Duration::from_secs(30)).await.unwrap().status(), 204);
        // The connection returns to the pool in a background task.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let timeout = Duration::from_millis(if stalls { 100 } else { 30_000 });
        let error = send(timeout).await.unwrap_err().to_string();
        server.abort();
        error
    }

    #[tokio::test]
    async fn a_request_that_timed_out_is_not_resent() {
        for method in [http::Method::GET, http::Method::POST] {
            assert_eq!(
                error_on_reused_connection(method, true).await,
                "no response within 0.1 s"
            );
        }
    }

    #[tokio::test]
    async fn a_post_is_not_resent_when_its_connection_closes() {
        let error = error_on_reused_connection(http::Method::POST, false).await;
        assert!(error.starts_with("request failed: "), "{error}");
    }
}

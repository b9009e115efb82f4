//! Accepts connections and serves HTTP/1.1 and HTTP/2 on each, over TLS or not, until told to stop. Requests that a foreign web page makes
//! a browser send go no further.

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
use proffer_http::newcomers::{Newcomers, Place};
use proffer_identity::Machine;
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::server::TlsStream;
use tower::Service as _;

use super::client_certificate::Caller;
use super::http::ConnectionCloser;
use super::pages;
use super::tls::{self, Certificates};
use super::write_coalescing::CoalescingStream;

/// A peer that does not answer a ping of HTTP/2 for so long is disconnected; pings are as far apart.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// A peer that has not said its first byte, or has not finished the handshake of TLS, by then is disconnected.
const SPEAKS_WITHIN: Duration = Duration::from_secs(5);
const STREAMS_PER_CONNECTION_MAX: u32 = 4096;
/// A peer that does not acknowledge or take what was sent for so long is disconnected, in milliseconds.
const TAKES_WITHIN_MS: u32 = 60_000;
const STOP_WITHIN: Duration = Duration::from_secs(2);

/// What a port answers with.
#[derive(Debug, Clone)]
pub struct Port {
    /// Each request is for the router that there is when it comes.
    pub routers: watch::Receiver<Router>,
    /// The names under which browsers may reach this server.
    pub hosts: Hosts,
    /// While there are none, nobody is understood who speaks TLS.
    pub certificates: Certificates,
    /// For clients that want only the leader.
    pub leads: watch::Receiver<bool>,
}

impl Port {
    /// A port where nobody speaks TLS.
    pub fn plain(routers: watch::Receiver<Router>, hosts: Hosts) -> Self {
        let (_, certificates) = watch::channel(None);
        Self {
            routers,
            hosts,
            certificates,
            leads: watch::channel(false).1,
        }
    }
}

/// Serves until `stopped` says so; then connections may finish what they are at, but not for long.
pub async fn serve(listener: TcpListener, port: Port, mut stopped: watch::Receiver<bool>) {
    let newcomers = Newcomers::default();
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = told(&mut stopped) => break,
            // Keeps the set from growing with connections that have ended.
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, address)) => {
                connections.spawn(connection(
                    stream,
                    address,
                    port.clone(),
                    newcomers.clone(),
                    stopped.clone(),
                ));
            }
            Err(error) => {
                // Most often too many open files: trying again at once would only spin.
                tracing::warn!(%error, "a connection cannot be accepted");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    drop(listener);
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(STOP_WITHIN, all_ended).await.is_err() {
        tracing::info!("connections that did not end in time are cut");
    }
}

async fn told(stopped: &mut watch::Receiver<bool>) {
    // Where nobody can tell any more, it is time to stop too.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

/// A handler that panics costs its own call, not the others of its connection.
async fn respond(mut router: Router, request: Request) -> Response {
    let grpc = guard::is_grpc(request.headers());
    let path = request.uri().path().to_owned();
    // What a handler shares with others is the driver's, which is not here: a panic leaves nothing half done.
    match AssertUnwindSafe(async { router.call(request).await })
        .catch_unwind()
        .await
    {
        Ok(Ok(response)) => response,
        Ok(Err(never)) => match never {},
        Err(_) => {
            tracing::error!(
                path,
                "a call's handler panicked: please report the panic's message above"
            );
            pages::broken(grpc)
        }
    }
}

async fn connection(
    stream: TcpStream,
    address: SocketAddr,
    port: Port,
    newcomers: Newcomers,
    mut stopped: watch::Receiver<bool>,
) {
    let timeout_set = set_tcp_user_timeout(&stream, TAKES_WITHIN_MS).map_err(io::Error::from);
    if let Err(error) = timeout_set.and_then(|()| stream.set_nodelay(true)) {
        tracing::debug!(%error, %address, "a connection broke at once");
        return;
    }
    let mut place = newcomers.enter(address.ip());
    let opened = tokio::select! {
        // Apart, so that a connection keeps no memory for what is over.
        opened = tokio::time::timeout(SPEAKS_WITHIN, Box::pin(open(stream, &port))) => opened,
        () = place.lost() => return,
        () = told(&mut stopped) => return,
    };
    let caller = |is_encrypted, machine| Caller {
        address,
        is_encrypted,
        machine,
    };
    match opened {
        Ok(Ok(Opened::Plain(stream))) => Box::pin(talk(stream, place, caller(false, None), port, stopped)).await,
        Ok(Ok(Opened::Encrypted(stream, machine))) => {
            Box::pin(talk(stream, place, caller(true, machine), port, stopped)).await
        }
        Ok(Err(error)) => tracing::debug!(%error, %address, "a connection broke before the first request"),
        Err(_) => tracing::debug!(%address, "a connection that says nothing is closed"),
    }
}

/// A connection on which requests can come.
enum Opened {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>, Option<Machine>),
}

async fn open(stream: TcpStream, port: &Port) -> io::Result<Opened> {
    let is_tls = first_byte::is_tls(&stream).await?;
    let server = port.certificates.borrow().clone();
    match server {
        Some(server) if is_tls => {
            let (stream, machine) = tls::accept(stream, &server, &port.leads).await?;
            Ok(Opened::Encrypted(Box::new(stream), machine))
        }
        // Whoever speaks TLS where there is none is told so by an error of HTTP.
        _ => Ok(Opened::Plain(stream)),
    }
}

async fn talk<S>(stream: S, place: Place, caller: Caller, port: Port, mut stopped: watch::Receiver<bool>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let address = caller.address;
    let Port { routers, hosts, .. } = port;
    let cut = ConnectionCloser::default();
    let cut_by_handler = cut.clone();
    let handler = move |mut request: Request| {
        request.extensions_mut().insert(caller.clone());
        request.extensions_mut().insert(cut_by_handler.clone());
        let refused = guard::check(&request, &hosts).err();
        let router = routers.borrow().clone();
        async move {
            match refused {
                Some(refusal) => pages::refused(&refusal),
                None => respond(router, request).await,
            }
        }
    };
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .writev(true)
        // As Mesos writes them: some of its clients look for these very letters.
        .title_case_headers(true)
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX);
    let stop = told(&mut stopped);
    let result = tokio::select! {
        result = proffer_http::connection::serve(&builder, CoalescingStream::new(stream), place, handler, stop) => result,
        () = cut.asked() => {
            tracing::debug!(%address, "a connection whose peer does not read is closed");
            return;
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, %address, "a connection broke");
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// One request of HTTP/1.1, and the head of its answer.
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
        let port = Port::plain(current, Hosts::default());
        let serving = tokio::spawn(serve(listener, port, stopped));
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

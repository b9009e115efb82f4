//! The HTTP server for a scheduler's API (its *control port*). The active scheduler serves requests, and a standby
//! redirects them to the active scheduler. During an election, requests wait.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::serve::Listener;
use parking_lot::Mutex;
use proffer_http::local_host::{is_local, resolves_locally};
use proffer_http::tls::{Encrypted, ServerTls};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tower::ServiceExt as _;

use crate::http_api::error_response;
use crate::platform::open_files_max;

/// How long a request waits for an election result.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// Prometheus and compatible collectors send this header with each scrape.
const SCRAPE_HEADER: &str = "x-prometheus-scrape-timeout-seconds";

/// The most connections, unless the limit on open files is lower.
const CONNECTIONS_MAX: usize = 8192;

/// The minimum interval between warnings about tokens in plaintext.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

const TLS_REQUIRED: &str = "this port requires TLS for a token from another host: send the request through the masters, \
    use https:// with the CA certificate that \"proffer access ca\" prints and the server name \
    scheduler.proffer.internal, or start the scheduler with --allow-plaintext all";

/// Returns true if a token from another host must arrive over TLS.
type RequiresTls = Arc<dyn Fn() -> bool + Send + Sync>;

#[derive(Clone)]
struct Dispatcher {
    backend: watch::Receiver<Backend>,
    requires_tls: RequiresTls,
    warned_at: Arc<Mutex<Option<Instant>>>,
}

/// The server on a scheduler's control port. Dropping it stops the server.
#[derive(Debug)]
pub struct ControlListener {
    backend: watch::Sender<Backend>,
    server: JoinHandle<()>,
}

#[derive(Clone, Debug)]
enum Backend {
    /// The active scheduler is unknown, so requests wait.
    Unknown,
    /// Another scheduler is active at this address.
    Redirect(String),
    /// This scheduler is active.
    Local(Router),
}

impl ControlListener {
    /// Starts the server, without TLS. Requests wait until the active scheduler is known.
    pub fn start(listener: impl Listener<Addr = SocketAddr>) -> Self {
        let tls = ServerTls::default();
        tls.set(None);
        Self::with_tls(listener, tls, Arc::new(|| false))
    }

    pub(crate) fn with_tls(
        listener: impl Listener<Addr = SocketAddr>,
        tls: ServerTls,
        requires_tls: RequiresTls,
    ) -> Self {
        let backend = watch::Sender::new(Backend::Unknown);
        let router = Router::new().fallback(dispatch).with_state(Dispatcher {
            backend: backend.subscribe(),
            requires_tls,
            warned_at: Arc::default(),
        });
        // The scheduler needs file descriptors of its own, for its connections to the masters.
        let connections_max = open_files_max().map_or(CONNECTIONS_MAX, |files| CONNECTIONS_MAX.min(files - files / 8));
        let server = proffer_http::serve_with_tls(listener, router, tls, connections_max);
        Self { backend, server }
    }

    /// Serves requests with `router`. Call it when this scheduler becomes active.
    pub fn activate(&self, router: Router) {
        self.backend.send_replace(Backend::Local(router));
    }

    /// Redirects requests to the active scheduler's address. With `None`, requests wait until the address is known.
    pub fn stand_by(&self, active: Option<&str>) {
        self.backend.send_if_modified(|backend| {
            let current = match backend {
                Backend::Redirect(current) => Some(current.as_str()),
                Backend::Unknown | Backend::Local(_) => None,
            };
            if current == active && !matches!(backend, Backend::Local(_)) {
                return false;
            }
            tracing::info!(active, "standing by");
            *backend = active.map_or(Backend::Unknown, |active| Backend::Redirect(active.to_owned()));
            true
        });
    }

    /// Makes requests wait until the active scheduler is known again.
    pub fn pause(&self) {
        self.backend.send_replace(Backend::Unknown);
    }

    /// Stops the server immediately.
    pub fn abort(&self) {
        self.server.abort();
    }
}

impl Drop for ControlListener {
    fn drop(&mut self) {
        self.abort();
    }
}

impl Dispatcher {
    /// Returns true if a request must be refused for its credential in plaintext. Warns if that is still allowed.
    fn refuses_plaintext(&self, peer: SocketAddr) -> bool {
        if is_local(peer.ip()) {
            return false;
        }
        if (self.requires_tls)() {
            return true;
        }
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(client = %peer.ip(), "a credential reached the control port from another host without TLS");
        }
        false
    }
}

async fn dispatch(
    State(dispatcher): State<Dispatcher>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
) -> Response {
    let mut backend = dispatcher.backend.clone();
    let resolved = tokio::time::timeout(
        ELECTION_TIMEOUT,
        backend.wait_for(|backend| !matches!(backend, Backend::Unknown)),
    );
    let resolved = resolved.await.ok().and_then(|resolved| Some(resolved.ok()?.clone()));
    let is_encrypted = request.extensions().get::<Encrypted>().is_some();
    let has_plaintext_credential = !is_encrypted && request.headers().contains_key(header::AUTHORIZATION);
    if has_plaintext_credential && dispatcher.refuses_plaintext(peer) {
        return error_response(StatusCode::FORBIDDEN, TLS_REQUIRED);
    }
    let active = match resolved {
        Some(Backend::Local(router)) => return router.oneshot(request).await.into_response(),
        Some(Backend::Redirect(active)) => active,
        Some(Backend::Unknown) | None => {
            let message = "the active scheduler is not known yet; retry later";
            return error_response(StatusCode::SERVICE_UNAVAILABLE, message);
        }
    };
    // A metrics collector also scrapes the active scheduler directly. If it followed a redirect from a standby, it
    // would store each time series twice.
    if request.uri().path() == "/metrics" && request.headers().contains_key(SCRAPE_HEADER) {
        let page = "# This scheduler is on standby. The active one has the metrics.\n";
        return ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], page).into_response();
    }
    let body =
        json!({ "error": format!("this scheduler is on standby; the active one is at {active}"), "active": active });
    if request.uri().path() == "/health" {
        return (StatusCode::SERVICE_UNAVAILABLE, axum::Json(body)).into_response();
    }
    let (head, _) = request.into_parts();
    // A client that follows the redirect may repeat its token.
    let needs_tls = has_plaintext_credential && (dispatcher.requires_tls)() && !resolves_locally(&active).await;
    let scheme = if is_encrypted || needs_tls { "https" } else { "http" };
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let location = format!("{scheme}://{active}{path}");
    (
        StatusCode::TEMPORARY_REDIRECT,
        [(header::LOCATION, location)],
        axum::Json(body),
    )
        .into_response()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[tokio::test]
    async fn a_standby_neither_accepts_nor_redirects_a_token_between_hosts_in_plaintext() {
        let (local, remote) = ("127.0.0.1:1", "192.0.2.1:1");
        for (requires_tls, peer, has_token, active, expected) in [
            (true, remote, true, local, None),
            (true, remote, false, remote, Some("http://192.0.2.1:1/a")),
            (true, local, true, remote, Some("https://192.0.2.1:1/a")),
            (true, local, true, local, Some("http://127.0.0.1:1/a")),
            (false, remote, true, remote, Some("http://192.0.2.1:1/a")),
        ] {
            let dispatcher = Dispatcher {
                backend: watch::channel(Backend::Redirect(active.to_owned())).1,
                requires_tls: Arc::new(move || requires_tls),
                warned_at: Arc::default(),
            };
            let mut request = Request::get("/a");
            if has_token {
                request = request.header(header::AUTHORIZATION, "Bearer pfr_x");
            }
            let request = request.body(Body::empty()).unwrap();
            let response = dispatch(State(dispatcher), ConnectInfo(peer.parse().unwrap()), request).await;
            let location = response.headers().get(header::LOCATION);
            assert_eq!(location.map(|location| location.to_str().unwrap()), expected);
            assert_eq!(response.status() == StatusCode::FORBIDDEN, expected.is_none());
        }
    }
}

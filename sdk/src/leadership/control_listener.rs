//! The HTTP server for a scheduler's API (its *control port*). The active scheduler serves requests, and a standby
//! redirects them to the active scheduler. During an election, requests wait.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::serve::Listener;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tower::ServiceExt as _;

/// How long a request waits for an election result.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// Prometheus and compatible collectors send this header with each scrape.
const SCRAPE_HEADER: &str = "x-prometheus-scrape-timeout-seconds";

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
    /// Starts the server. Requests wait until the active scheduler is known.
    pub fn start(listener: impl Listener<Addr = SocketAddr>) -> Self {
        let (backend, backend_updates) = watch::channel(Backend::Unknown);
        let router = Router::new().fallback(dispatch).with_state(backend_updates);
        let server = proffer_http::serve(listener, router, |_, address| address);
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

async fn dispatch(State(mut backend): State<watch::Receiver<Backend>>, request: Request) -> Response {
    let resolved = tokio::time::timeout(
        ELECTION_TIMEOUT,
        backend.wait_for(|backend| !matches!(backend, Backend::Unknown)),
    );
    let resolved = resolved.await.ok().and_then(|resolved| Some(resolved.ok()?.clone()));
    let active = match resolved {
        Some(Backend::Local(router)) => return router.oneshot(request).await.into_response(),
        Some(Backend::Redirect(active)) => active,
        Some(Backend::Unknown) | None => {
            let message = "the active scheduler is not known yet; retry later";
            return crate::http_api::error_response(StatusCode::SERVICE_UNAVAILABLE, message);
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
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let location = format!("http://{active}{path}");
    (
        StatusCode::TEMPORARY_REDIRECT,
        [(header::LOCATION, location)],
        axum::Json(body),
    )
        .into_response()
}

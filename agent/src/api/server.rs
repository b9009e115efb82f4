//! The agent's port: gRPC `AgentOperator`, the same calls over HTTP at `/api/v1`, the API of executors, and the pages that tools read.
//!
//! Each page is also found where agents of Mesos have it: see `mesos_paths`. What everybody may ask for: `/health` and its like, and, of a
//! container's processes, the calls of executors. For all else see `permit`. Requests that a foreign web page makes a browser send go no
//! further.

mod calls;
mod containers;
mod files;
mod health;
mod metrics;
mod nested_containers;
mod permit;
mod prometheus;
mod state;
mod streams;
mod usage;
mod watched;

use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use proffer_http::Refusal;
use proffer_http::guard::{self, Hosts, is_grpc};
use proffer_proto::api::agent_operator_server::AgentOperatorServer;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use permit::Permit;

use crate::api::executor_api;
use crate::api::sessions::secret::Secret;
use crate::api::sessions::{Sessions, TaskInputs};
use crate::auth::access::Access;
use crate::auth::caller::Caller;
use crate::core::Core;
use crate::event::Event;
use crate::launch::launcher::Launcher;
use crate::monitor::usage::Meter;

/// Answers the operator's calls.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) launcher: Arc<Launcher>,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) inputs: Arc<TaskInputs>,
    /// When the agent was started, in seconds since 1970.
    pub(crate) started: f64,
    /// The names under which browsers may reach this port.
    pub(crate) hosts: Hosts,
    /// What callers need for what goes on inside containers, if they have no pass.
    pub(crate) secret: Secret,
    /// Who may call.
    pub(crate) access: Access,
    /// What measures the containers.
    pub(crate) meter: Meter,
}

/// The routes of the port.
pub(crate) fn router(api: Api, executor_api: axum::Router) -> axum::Router {
    let grpc = tonic::service::Routes::new(AgentOperatorServer::new(api.clone()));
    let pages = axum::Router::new()
        .route("/api/v1", post(calls::over_http))
        .route("/api/v1/", post(calls::over_http))
        .route("/api/v1/operator", post(calls::over_http))
        .route("/health", get(health::health))
        .route("/livez", get(health::live))
        .route("/readyz", get(health::ready))
        .route("/version", get(health::version))
        .route("/state", get(state::page))
        .route("/flags", get(state::flags_page))
        .route("/containers", get(containers::page))
        .route("/monitor/statistics", get(containers::statistics_page))
        .route("/monitor/usage", get(usage::page))
        .route("/metrics", get(prometheus::page))
        .route("/metrics/snapshot", get(metrics::snapshot))
        .route("/files/browse", get(files::browse))
        .route("/files/read", get(files::read))
        .route("/files/download", get(files::download))
        .route("/files/follow", get(files::follow))
        .route("/files/acknowledge", post(files::acknowledge))
        .route("/files/debug", get(files::debug))
        .with_state(api.clone());
    grpc.into_axum_router()
        .reset_fallback()
        .merge(executor_api)
        .merge(pages)
        .fallback(unknown)
        .layer(axum::middleware::from_fn_with_state(api, guard))
}

/// Keeps foreign web pages out, and finds out what the caller may do.
async fn guard(
    State(api): State<Api>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Err(refusal) = guard::check(&request, &api.hosts) {
        return refused(refusal);
    }
    let path = request.uri().path();
    // Load balancers and systemd have no credential. Containers have no business with the other two.
    let is_open = path == "/health"
        || matches!(path, "/livez" | "/readyz")
            && !caller.is_contained(api.launcher.containerizer.tree(), &api.launcher.networks);
    if is_open || executor_api::is_own(path) {
        return next.run(request).await;
    }
    let permit = Permit::find(&api, &caller, request.headers());
    let permit = permit.and_then(|permit| permit.check_page(&request).map(|()| permit));
    match permit {
        Ok(permit) => {
            let removal = permit.caller().map(|caller| api.access.removal(caller));
            request.extensions_mut().insert(permit);
            match removal {
                Some(removal) => watched::run(next.run(request), removal).await,
                None => next.run(request).await,
            }
        }
        Err(status) if is_grpc(request.headers()) => status.into_http(),
        Err(status) => refusal(&status),
    }
}

/// Without it gRPC's own answer would be given for every path, with status 200.
async fn unknown(uri: Uri, headers: HeaderMap) -> Response {
    let path = uri.path();
    if is_grpc(&headers) {
        return Status::unimplemented(format!("there is no method {path}")).into_http();
    }
    let text = format!(
        "there is nothing at {path}; accepted: /api/v1, /health, /livez, /readyz, /version, /state, /flags, /containers, \
         /monitor/statistics, /monitor/usage, /metrics, /metrics/snapshot, /files/browse, /files/read, /files/download, /files/follow, \
         /files/acknowledge, /files/debug"
    );
    (StatusCode::NOT_FOUND, text).into_response()
}

fn refused(refusal: Refusal) -> Response {
    (refusal.status, refusal.text).into_response()
}

fn refusal(status: &Status) -> Response {
    (http_status(status.code()), status.message().to_owned()).into_response()
}

fn http_status(code: tonic::Code) -> StatusCode {
    match code {
        tonic::Code::InvalidArgument => StatusCode::BAD_REQUEST,
        tonic::Code::NotFound => StatusCode::NOT_FOUND,
        tonic::Code::PermissionDenied => StatusCode::FORBIDDEN,
        tonic::Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        tonic::Code::AlreadyExists | tonic::Code::Aborted | tonic::Code::FailedPrecondition => StatusCode::CONFLICT,
        tonic::Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        tonic::Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        tonic::Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl Api {
    /// Looks at the core between two steps.
    async fn inspect<T: Send + 'static>(&self, look: impl FnOnce(&Core) -> T + Send + 'static) -> Result<T, Status> {
        let (answer, answered) = oneshot::channel();
        let event = Event::Inspect(Box::new(move |core| drop(answer.send(look(core)))));
        let stopping = || Status::unavailable("the agent is stopping");
        self.events.send(event).await.map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|_| Status::internal("the call failed"))
}

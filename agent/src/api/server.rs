//! The agent's HTTP server: the gRPC service `AgentOperator`, the same calls at `/api/v1`, the executor API, and the
//! JSON endpoints.
//!
//! Each endpoint also has Mesos-compatible aliases (see `mesos_paths`). Health probes and executor calls skip operator
//! authorization; the module `authorization` checks all other requests. Cross-site requests from browsers are rejected.

mod authorization;
mod calls;
mod containers;
mod files;
mod health;
mod metrics;
mod nested_containers;
mod prometheus;
mod results;
mod revocation;
mod state;
mod streams;
mod usage;
mod volumes;

use std::sync::Arc;

use axum::extract::{ConnectInfo, DefaultBodyLimit, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use proffer_http::HttpError;
use proffer_http::guard::{self, Hosts, is_grpc};
use proffer_proto::api::agent_operator_server::AgentOperatorServer;
use proffer_proto::internal::shares::Tenant;
use tokio::sync::mpsc;
use tonic::Status;

use authorization::CallerPermissions;

use crate::api::executor_api;
use crate::api::sessions::agent_token::AgentToken;
use crate::api::sessions::{Sessions, TaskInputs};
use crate::auth::access::Access;
use crate::auth::basic;
use crate::auth::caller::Caller;
use crate::auth::exchange::Exchange;
use crate::core::Core;
use crate::event::Event;
use crate::launch::launcher::Launcher;
use crate::monitor::usage::UsageSampler;
use crate::shares::{Permit, SharedLimit};

/// The result of a handler. `Err` holds an error response, so that handlers can use `?`.
type Reply = Result<Response, Response>;

/// The state shared by the operator API's handlers.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) launcher: Arc<Launcher>,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) inputs: Arc<TaskInputs>,
    /// The agent's start time, in seconds since the Unix epoch.
    pub(crate) start_time: f64,
    pub(crate) hosts: Hosts,
    /// The secret from `--token-file`. It authorizes exec and attach for callers that have no token from the masters.
    pub(crate) agent_token: AgentToken,
    /// Set with `--exchange-credentials`.
    pub(crate) exchange: Option<Exchange>,
    pub(crate) access: Access,
    pub(crate) usage_sampler: UsageSampler,
}

pub(crate) fn router(api: Api, executor_api: axum::Router) -> axum::Router {
    let grpc = tonic::service::Routes::new(AgentOperatorServer::new(api.clone()));
    let pages = axum::Router::new()
        .route("/api/v1", post(calls::handle_http))
        .route("/api/v1/", post(calls::handle_http))
        .route("/api/v1/operator", post(calls::handle_http))
        .route("/health", get(health::health))
        .route("/livez", get(health::live))
        .route("/readyz", get(health::ready))
        .route("/version", get(health::version))
        .route("/state", get(state::get_state))
        .route("/flags", get(state::get_flags))
        .route("/containers", get(containers::get_containers))
        .route("/monitor/statistics", get(containers::get_statistics))
        .route("/monitor/usage", get(usage::get_usage))
        .route("/metrics", get(prometheus::get_metrics))
        .route("/metrics/snapshot", get(metrics::snapshot))
        .route("/files/browse", get(files::browse))
        .route("/files/read", get(files::read))
        .route("/files/download", get(files::download))
        .route("/files/follow", get(files::follow))
        .route("/files/acknowledge", post(files::acknowledge))
        .route(
            "/files/upload",
            put(files::upload).layer(DefaultBodyLimit::max(files::UPLOAD_CHUNK_BYTES_MAX)),
        )
        .route("/files/outputs", get(results::outputs))
        .route("/files/inputs", put(results::inputs))
        .route("/files/results", post(results::results))
        .route("/files/command", get(files::command))
        .route("/files/debug", get(files::debug))
        .route("/volumes/export", get(volumes::export))
        .route("/volumes/import", put(volumes::import))
        .route("/volumes/digest", get(volumes::digest))
        .with_state(api.clone());
    grpc.into_axum_router()
        .reset_fallback()
        .merge(executor_api)
        .merge(pages)
        .fallback(not_found)
        .layer(axum::middleware::from_fn_with_state(api, guard))
}

/// Middleware that rejects cross-site requests and authenticates the caller.
async fn guard(
    State(api): State<Api>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Err(rejection) = guard::check(&request, &api.hosts) {
        return rejection_response(rejection);
    }
    let path = request.uri().path();
    // Load balancers and systemd have no credential, so the probes are public. Callers in containers may use only
    // `/health`.
    let is_public = path == "/health"
        || matches!(path, "/livez" | "/readyz")
            && !caller.may_be_in_container(api.launcher.containerizer.hierarchy(), &api.launcher.networks);
    if is_public || executor_api::serves_path(path) {
        return next.run(request).await;
    }
    let (uri, authorization) = (request.uri().clone(), basic::authorization_as_bearer(request.headers()));
    let permissions = match CallerPermissions::authenticate(&api, &caller, authorization).await {
        Ok(permissions) => api.authorize_path(permissions, &uri).await,
        Err(status) => Err(status),
    };
    let is_grpc = is_grpc(request.headers());
    let response = match permissions {
        Ok(permissions) => {
            let revoked = revocation::revoked(api.access.clone(), permissions.clone());
            request.extensions_mut().insert(permissions);
            proffer_http::revocation::run(next.run(request), revoked).await
        }
        Err(status) => Err(status),
    };
    match response {
        Ok(response) => response,
        Err(status) if is_grpc => status.into_http(),
        Err(status) => error_response(status),
    }
}

/// Responds with 404 to unknown paths, which gRPC's default fallback would answer with 200.
async fn not_found(uri: Uri, headers: HeaderMap) -> Response {
    let path = uri.path();
    if is_grpc(&headers) {
        return Status::unimplemented(format!("there is no method {path}")).into_http();
    }
    let text = format!(
        "there is nothing at {path}; accepted: /api/v1, /health, /livez, /readyz, /version, /state, /flags, /containers, \
         /monitor/statistics, /monitor/usage, /metrics, /metrics/snapshot, /files/browse, /files/read, /files/download, /files/follow, \
         /files/acknowledge, /files/upload, /files/outputs, /files/inputs, /files/results, \
         /files/command, /files/debug, /volumes/export, /volumes/import, \
         /volumes/digest"
    );
    (StatusCode::NOT_FOUND, text).into_response()
}

/// Returns the error for a required field that is not set.
fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field}: must be set"))
}

fn rejection_response(rejection: HttpError) -> Response {
    (rejection.status, rejection.text).into_response()
}

fn error_response(status: Status) -> Response {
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

/// Takes a permit from the share of a request's tenant. `owner` is the team of the object, if that is known.
fn acquire(limit: &Arc<SharedLimit>, permissions: &CallerPermissions, owner: Option<Tenant>) -> Result<Permit, Status> {
    limit
        .try_acquire(permissions.tenant(owner))
        .map_err(Status::resource_exhausted)
}

impl Api {
    /// Runs a read-only query on the core (the agent's state machine), between two of its inputs.
    async fn inspect<T: Send + 'static>(&self, query: impl FnOnce(&Core) -> T + Send + 'static) -> Result<T, Status> {
        let (event, response) = Event::inspect(query);
        let stopping = || Status::unavailable("the agent is stopping");
        self.events.send(event).await.map_err(|_| stopping())?;
        response.await.map_err(|_| stopping())
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|_| Status::internal("internal error: the call's worker thread panicked or was cancelled"))
}

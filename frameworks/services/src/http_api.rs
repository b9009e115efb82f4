//! The HTTP API of the services scheduler, served on the control port.
//!
//! ```text
//! GET    /v1/services                  all services with their instances
//! GET    /v1/services/{id}             one of them, with the reasons why instances are not ready
//! PUT    /v1/services/{id}             a specification, JSON or YAML; creates or updates the service
//! DELETE /v1/services/{id}             removes the service
//! GET    /v1/services/{id}/versions    the version history
//! GET    /v1/services/{id}/spec        the specification; ?version=N for an earlier one
//! GET    /v1/services/{id}/diff        the differences between two versions; ?from=A&to=B
//! GET    /v1/services/{id}/generated   the service's generated random values; needs the permission `run`
//! POST   /v1/services/{id}/plan        a dry run of a specification
//! POST   /v1/services/{id}/scale       {"instances": 3}
//! POST   /v1/services/{id}/restart     restarts all instances
//! POST   /v1/services/{id}/rollback    {"version": 2}, or no body for the previous version
//! POST   /v1/services/{id}/replace     replaces all instances at once; with ?destroy_volumes=true
//! POST   /v1/services/{id}/instances/{index}/restart
//! POST   /v1/services/{id}/instances/{index}/replace    with ?destroy_volumes=true; DELETE cancels
//! POST   /v1/services/{id}/instances/{index}/move       with ?to=AGENT_ID; DELETE cancels
//! POST   /v1/services/{id}/instances/{index}/move/commit    with ?id=MOVE_ID, after the copy
//! PUT    /v1/services/{id}/links/{target}    lets it resolve the address of a service of another role
//! PUT    /v1/services/{id}/locks/{holder}    with ?action=NAME&exclusive=BOOL; GET only checks, DELETE releases
//! POST   /v1/services/{id}/state       {"primary": 1}, or another change of the live state
//! GET    /v1/claims                    the grants, and the claims that services use or roles keep
//! DELETE /v1/claims/{kind}/{value}     releases a kept claim
//! PUT    /v1/grants/{kind}/{value}     with ?role=ROLE, and &force=true to displace routes; DELETE revokes
//! GET    /v1/discovery                 ready instances and a change index; supports long polling
//! GET    /v1/discovery/prometheus      running instances as scrape targets for Prometheus
//! GET    /v1/endpoints                 the ports of ready instances; ?service=<id> for one service
//! GET    /v1/catalogue                 a snapshot of all services and their instances
//! GET    /metrics                      all services, for Prometheus
//! GET    /health                       whether the scheduler is subscribed
//! ```
//!
//! A change with `?version=N` applies only if the service has that version; otherwise the response is 409. `?by=NAME`
//! names the author for the version history if the caller has no credential. Every route is authorized by the service's
//! role, and a service that the caller may not list appears not to exist. An invalid request gets 400 with `{"error":
//! ..., "field": ...}`. A change that is repeated with its `?request_id=ID` gets the first response.

use std::convert::Infallible;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Path, Query};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put as put_route};
use axum::{Json, Router};
use proffer_http::metrics::CONTENT_TYPE;
use proffer_proto::Rejection;
use proffer_sdk::Caller;
use proffer_sdk::http_api::{field_error_response, health_response, reject_cross_site, rejected};
use proffer_sdk::internal::RequestId;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::catalogue::Catalogue;
use crate::discovery;
use crate::metrics;
use crate::plan::InstanceId;
use crate::scheduler::Request;
use crate::spec::ServiceSpec;
use crate::versions::Change;
use crate::{InstanceChange, Remote, RequestError};

mod action_locks;
mod claims;
mod history;

/// The size limit of a specification.
const BODY_BYTES_MAX: usize = 1024 * 1024;

/// Longer author names are truncated.
const AUTHOR_LENGTH_MAX: usize = 200;

/// Oversized bodies are still read up to this size, so that the rejection can state their size.
const READ_BYTES_MAX: usize = 16 * BODY_BYTES_MAX;

/// The size limit of a body such as `{"instances": 3}`.
const NUMBER_BYTES_MAX: usize = 4096;

/// A scheduler handle limited to the caller's permissions. Handlers have no other access to the scheduler.
struct Authorized(Remote);

impl FromRequestParts<Remote> for Authorized {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, remote: &Remote) -> Result<Self, Infallible> {
        let caller = Caller::from_request_parts(parts, remote).await?;
        Ok(Self(remote.on_behalf_of(caller)))
    }
}

/// The routes of the active scheduler.
pub(crate) fn router(remote: Remote) -> Router {
    Router::new()
        .route("/v1/services", get(services))
        .route("/v1/services/{id}", get(service).put(put).delete(remove))
        .route("/v1/services/{id}/versions", get(history::versions))
        .route("/v1/services/{id}/spec", get(history::spec))
        .route("/v1/services/{id}/diff", get(history::diff))
        .route("/v1/services/{id}/generated", get(generated))
        .route("/v1/services/{id}/plan", post(plan))
        .route("/v1/services/{id}/scale", post(scale))
        .route("/v1/services/{id}/restart", post(restart))
        .route("/v1/services/{id}/rollback", post(rollback))
        .route("/v1/services/{id}/instances/{index}/restart", post(restart_instance))
        .route(
            "/v1/services/{id}/instances/{index}/replace",
            post(replace_instance).delete(cancel_replacement),
        )
        .route("/v1/services/{id}/replace", post(replace_all))
        .route(
            "/v1/services/{id}/instances/{index}/move",
            post(begin_move).delete(cancel_move),
        )
        .route("/v1/services/{id}/instances/{index}/move/commit", post(commit_move))
        .route("/v1/services/{id}/links/{target}", put_route(claims::link))
        .route(
            "/v1/services/{id}/locks/{holder}",
            put_route(action_locks::take)
                .get(action_locks::check)
                .delete(action_locks::release),
        )
        .route("/v1/services/{id}/state", post(change_state))
        .route("/v1/claims", get(claims::list))
        .route("/v1/claims/{kind}/{value}", delete(claims::release))
        .route(
            "/v1/grants/{kind}/{value}",
            put_route(claims::grant).delete(claims::revoke),
        )
        .route("/v1/endpoints", get(endpoints))
        .route(
            "/v1/catalogue",
            get(async |Authorized(remote): Authorized| Json(remote.catalogue()).into_response()),
        )
        .route("/metrics", get(show_metrics))
        .route("/health", get(health))
        .layer(DefaultBodyLimit::max(READ_BYTES_MAX))
        .with_state(remote.clone())
        .merge(discovery::http::router(remote.directory(), remote.publisher.clone()))
        .layer(from_fn(reject_cross_site))
}

async fn services(Authorized(remote): Authorized) -> Response {
    Json(remote.catalogue().services).into_response()
}

async fn service(Authorized(remote): Authorized, Path(id): Path<String>) -> Response {
    match remote.status_with_reasons(&id).await {
        Some(service) => Json(service).into_response(),
        None => not_found(&id, &remote.catalogue()),
    }
}

/// The query parameters of a change.
#[derive(Deserialize)]
struct ChangeParams {
    /// The version that the service is expected to have.
    version: Option<u64>,
    /// The author of the change.
    by: Option<String>,
    /// The ids of the services that are changed together with this one, separated by commas.
    #[serde(default)]
    with: String,
    #[serde(skip)]
    request_id: Option<RequestId>,
}

impl ChangeParams {
    fn into_request(self, remote: &Remote, id: &str, change: Change, body: &[u8]) -> Request {
        Request {
            expected: self.version,
            author: self.by.map(|by| by.chars().take(AUTHOR_LENGTH_MAX).collect()),
            request_id: self.request_id.map(|request_id| request_id.with_body(body)),
            companions: self.with.split_terminator(',').map(str::to_owned).collect(),
            ..remote.request(id, change)
        }
    }
}

/// An authenticated caller is always the author.
impl<S: Send + Sync> FromRequestParts<S> for ChangeParams {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Response> {
        let Query(mut params) = Query::<Self>::try_from_uri(&parts.uri).map_err(IntoResponse::into_response)?;
        let request_id = RequestId::from_request_parts(parts, state).await;
        params.request_id = Some(request_id.map_err(IntoResponse::into_response)?);
        let caller = parts.extensions.get::<Caller>().and_then(Caller::name);
        params.by = caller.map(str::to_owned).or(params.by);
        Ok(params)
    }
}

async fn put(Authorized(remote): Authorized, Path(id): Path<String>, params: ChangeParams, body: Bytes) -> Response {
    match parse_spec(&id, &body) {
        Ok(spec) => {
            change(
                &remote,
                params.into_request(&remote, &id, Change::Spec(Box::new(spec)), &body),
            )
            .await
        }
        Err(rejection) => rejected(&rejection),
    }
}

async fn plan(Authorized(remote): Authorized, Path(id): Path<String>, params: ChangeParams, body: Bytes) -> Response {
    let spec = match parse_spec(&id, &body) {
        Ok(spec) => spec,
        Err(rejection) => return rejected(&rejection),
    };
    let request = params.into_request(&remote, &id, Change::Spec(Box::new(spec)), &body);
    match remote
        .dry_run(Request {
            expected: None,
            ..request
        })
        .await
    {
        Ok(preview) => Json(preview).into_response(),
        Err(error) => error.into_response(),
    }
}

async fn scale(Authorized(remote): Authorized, Path(id): Path<String>, params: ChangeParams, body: Bytes) -> Response {
    let accepted = "{\"instances\": N} with N from 0 to 100000";
    match parse_number(&body, "instances", accepted) {
        Ok(Some(instances)) => {
            let instances = u32::try_from(instances).unwrap_or(u32::MAX);
            change(
                &remote,
                params.into_request(&remote, &id, Change::Scale(instances), &body),
            )
            .await
        }
        Ok(None) => rejected(&Rejection::new("instances", "is missing", accepted)),
        Err(rejection) => rejected(&rejection),
    }
}

async fn restart(Authorized(remote): Authorized, Path(id): Path<String>, params: ChangeParams) -> Response {
    change(&remote, params.into_request(&remote, &id, Change::Restart, &[])).await
}

async fn rollback(
    Authorized(remote): Authorized,
    Path(id): Path<String>,
    params: ChangeParams,
    body: Bytes,
) -> Response {
    match parse_number(
        &body,
        "version",
        "{\"version\": N}, or an empty body for the previous version",
    ) {
        Ok(version) => {
            change(
                &remote,
                params.into_request(&remote, &id, Change::Rollback(version), &body),
            )
            .await
        }
        Err(rejection) => rejected(&rejection),
    }
}

async fn change_state(Authorized(remote): Authorized, Path(id): Path<String>, body: Bytes) -> Response {
    let Ok(change) = serde_json::from_slice(&body) else {
        let accepted = "a JSON object with one of `primary`, `detached`, `backed_up` and `restored`";
        return rejected(&Rejection::new("", "is not a change of the live state", accepted));
    };
    match remote.change_live_state(id.clone(), change).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => failure_response(&remote, &id, error),
    }
}

async fn generated(Authorized(remote): Authorized, Path(id): Path<String>) -> Response {
    match remote.generated(&id).await {
        Ok(Some(values)) => ([(header::CACHE_CONTROL, "no-store")], Json(values)).into_response(),
        Ok(None) => not_found(&id, &remote.catalogue()),
        Err(error) => error.into_response(),
    }
}

async fn change(remote: &Remote, request: Request) -> Response {
    let id = &request.id.clone();
    match remote.submit(request).await {
        Ok(mut accepted) => {
            let status = if accepted.created {
                StatusCode::CREATED
            } else {
                StatusCode::OK
            };
            accepted.ignored_labels = remote.watch().borrow().claims.index.notes(id).to_vec();
            (status, Json(accepted)).into_response()
        }
        Err(error) => failure_response(remote, id, error),
    }
}

/// The id of a service and the index of an instance.
type InstancePath = Path<(String, u32)>;

#[derive(Deserialize)]
struct ReplaceParams {
    #[serde(default)]
    destroy_volumes: bool,
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize)]
struct MoveParams {
    /// The id of the target agent.
    #[serde(default)]
    to: String,
    /// The id of the move.
    #[serde(default)]
    id: String,
}

async fn restart_instance(Authorized(remote): Authorized, path: InstancePath, params: ChangeParams) -> Response {
    change_instance(&remote, path, InstanceChange::Restart, params).await
}

async fn replace_instance(
    Authorized(remote): Authorized,
    path: InstancePath,
    params: ChangeParams,
    Query(ReplaceParams { destroy_volumes, force }): Query<ReplaceParams>,
) -> Response {
    change_instance(
        &remote,
        path,
        InstanceChange::Replace { destroy_volumes, force },
        params,
    )
    .await
}

async fn replace_all(
    Authorized(remote): Authorized,
    Path(id): Path<String>,
    params: ChangeParams,
    Query(ReplaceParams { destroy_volumes, .. }): Query<ReplaceParams>,
) -> Response {
    change_instance(
        &remote,
        Path((id, 0)),
        InstanceChange::Reset { destroy_volumes },
        params,
    )
    .await
}

async fn begin_move(
    Authorized(remote): Authorized,
    Path((id, index)): InstancePath,
    params: Query<MoveParams>,
) -> Response {
    let result = remote.begin_move(&InstanceId::new(&id, index), &params.to).await;
    instance_response(&remote, &id, result.map(|()| json!({})))
}

async fn commit_move(
    Authorized(remote): Authorized,
    Path((id, index)): InstancePath,
    Query(params): Query<MoveParams>,
) -> Response {
    let result = remote.commit_move(&InstanceId::new(&id, index), params.id).await;
    instance_response(&remote, &id, result.map(|()| json!({})))
}

async fn cancel_move(
    Authorized(remote): Authorized,
    Path((id, index)): InstancePath,
    Query(ReplaceParams { destroy_volumes, .. }): Query<ReplaceParams>,
) -> Response {
    let result = remote.cancel_move(&InstanceId::new(&id, index), destroy_volumes).await;
    instance_response(&remote, &id, result.map(|()| json!({})))
}

async fn cancel_replacement(Authorized(remote): Authorized, path: InstancePath, params: ChangeParams) -> Response {
    change_instance(&remote, path, InstanceChange::CancelReplace, params).await
}

async fn change_instance(
    remote: &Remote,
    Path((id, index)): InstancePath,
    change: InstanceChange,
    params: ChangeParams,
) -> Response {
    let request = params.into_request(remote, &id, Change::Restart, &[]);
    instance_response(remote, &id, remote.submit_for_instance(request, index, change).await)
}

fn instance_response(remote: &Remote, id: &str, result: Result<impl serde::Serialize, RequestError>) -> Response {
    match result {
        Ok(accepted) => (StatusCode::ACCEPTED, Json(accepted)).into_response(),
        Err(error) => failure_response(remote, id, error),
    }
}

/// Parses a JSON object with a single number. Returns `None` for an empty body.
fn parse_number(body: &[u8], name: &'static str, accepted: &str) -> Result<Option<u64>, Rejection> {
    if body.is_empty() {
        return Ok(None);
    }
    if body.len() > NUMBER_BYTES_MAX {
        return Err(Rejection::new("", format!("has {} bytes", body.len()), accepted));
    }
    let value: Value =
        serde_json::from_slice(body).map_err(|error| Rejection::new("", format!("is not JSON ({error})"), accepted))?;
    let fields = value.as_object();
    let fields = fields.ok_or_else(|| Rejection::new("", "is not a JSON object", accepted))?;
    if let Some(other) = fields.keys().find(|key| key.as_str() != name) {
        return Err(Rejection::new(other, "is an unknown field", accepted));
    }
    let number = fields.get(name).map(|value| {
        let problem = || Rejection::new(name, format!("is {value}"), accepted);
        value.as_u64().ok_or_else(problem)
    });
    number.transpose()
}

async fn remove(Authorized(remote): Authorized, Path(id): Path<String>) -> Response {
    match remote.remove(&id).await {
        Ok(true) => StatusCode::ACCEPTED.into_response(),
        Ok(false) => not_found(&id, &remote.catalogue()),
        Err(error) => error.into_response(),
    }
}

async fn show_metrics(Authorized(remote): Authorized) -> Response {
    let page = metrics::page(&remote.catalogue());
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], page.as_str().to_owned()).into_response()
}

#[derive(Deserialize)]
struct EndpointsQuery {
    service: Option<String>,
}

async fn endpoints(Authorized(remote): Authorized, Query(query): Query<EndpointsQuery>) -> Response {
    let mut endpoints = remote.catalogue().endpoints();
    if let Some(service) = query.service {
        endpoints.retain(|endpoint| endpoint.service == service);
    }
    Json(endpoints).into_response()
}

async fn health(Authorized(remote): Authorized) -> Response {
    let connected = remote.is_connected();
    let body = json!({ "connected": connected, "request_ids": true });
    (health_response(connected).status(), Json(body)).into_response()
}

fn parse_spec(id: &str, body: &[u8]) -> Result<ServiceSpec, Rejection> {
    if body.len() > BODY_BYTES_MAX {
        let problem = format!("has {} bytes", body.len());
        return Err(Rejection::new("", problem, format!("up to {BODY_BYTES_MAX}")));
    }
    let text =
        std::str::from_utf8(body).map_err(|_| Rejection::new("", "is not UTF-8", "one service in YAML or JSON"))?;
    let spec = ServiceSpec::from_yaml(text)?;
    if spec.id != id {
        return Err(Rejection::new(
            "id",
            format!("is {:?}", spec.id),
            format!("the id in the path, {id:?}"),
        ));
    }
    Ok(spec)
}

fn not_found(id: &str, catalogue: &Catalogue) -> Response {
    with_existing_services(format!("no service `{id}`"), catalogue)
}

fn with_existing_services(mut error: String, catalogue: &Catalogue) -> Response {
    let existing: Vec<_> = catalogue.services.keys().take(20).map(String::as_str).collect();
    if !existing.is_empty() {
        error.push_str(&format!("; existing services: {}", existing.join(", ")));
    }
    field_error_response(StatusCode::NOT_FOUND, &error, "id")
}

/// Adds the existing services, or the current version of the service `id`, to an error that concerns them.
fn failure_response(remote: &Remote, id: &str, error: RequestError) -> Response {
    match error {
        RequestError::NotFound { message, .. } => with_existing_services(message, &remote.catalogue()),
        RequestError::Conflict {
            message,
            field: Some("version"),
        } => {
            let catalogue = remote.catalogue();
            let service = catalogue.services.get(id).filter(|service| !service.removed);
            let version = service.map_or(0, |service| service.version);
            let body = json!({ "error": message, "field": "version", "version": version });
            (StatusCode::CONFLICT, Json(body)).into_response()
        }
        error => error.into_response(),
    }
}

#[cfg(test)]
mod openapi;
#[cfg(test)]
mod tests;

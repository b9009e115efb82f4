//! The control port: specifications and the catalogue over HTTP, as JSON.
//!
//! ```text
//! GET    /v1/services                  all services with their instances
//! GET    /v1/services/{id}             one of them, with what its instances wait for
//! PUT    /v1/services/{id}             a specification, JSON or YAML; makes or changes the service
//! DELETE /v1/services/{id}             ends it
//! GET    /v1/services/{id}/versions    what was wanted when
//! POST   /v1/services/{id}/plan        a specification: what it would do, and where instances would go
//! POST   /v1/services/{id}/scale       {"instances": 3}
//! POST   /v1/services/{id}/restart     all instances anew
//! POST   /v1/services/{id}/rollback    {"version": 2}, or nothing for the one before
//! GET    /v1/discovery                 ready instances with a number, which grows with every change; may wait for a change
//! GET    /v1/endpoints                 the ports of ready instances; ?service=<id> for one service
//! GET    /v1/catalogue                 all of this at once
//! GET    /metrics                      all services, for Prometheus
//! GET    /health                       whether the scheduler is subscribed
//! ```
//!
//! A change with `?version=N` is made only where that is the service's version, and answered by 409 where it is not. `?by=NAME` says who
//! wants it, where the caller has no credential: the versions of a service have that.
//! Every route is authorized by the role of the service, and a service that the caller may not list does not exist for it.
//! A rejection is a status 400 with `{"error": ..., "field": ...}`.

use std::convert::Infallible;

use axum::body::Bytes;
use axum::extract::rejection::QueryRejection;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use proffer_errors::with_causes;
use proffer_http::guard::{Hosts, check_page};
use proffer_http::metrics::CONTENT_TYPE;
use proffer_proto::Rejection;
use proffer_sdk::Asker;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::catalogue::Catalogue;
use crate::discovery;
use crate::metrics;
use crate::refusal::rejected;
use crate::spec::ServiceSpec;
use crate::versions::Change;
use crate::{ChangeError, Remote, RequestError};

/// The longest specification that is accepted, in bytes.
const BODY_BYTES_MAX: usize = 1024 * 1024;

/// So much is kept of the name of whoever changes something.
const AUTHOR_LENGTH_MAX: usize = 200;

/// The longest that is read to be told how long it is.
const READ_BYTES_MAX: usize = 16 * BODY_BYTES_MAX;

/// The longest body that holds one number.
const NUMBER_BYTES_MAX: usize = 4096;

/// The scheduler as the caller may see and change it. Handlers reach it in no other way.
struct Authorized(Remote);

impl FromRequestParts<Remote> for Authorized {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, remote: &Remote) -> Result<Self, Infallible> {
        let asker = Asker::from_request_parts(parts, remote).await?;
        Ok(Self(remote.on_behalf_of(asker)))
    }
}

/// What answers at the control port of an active scheduler.
pub(crate) fn router(remote: Remote) -> Router {
    Router::new()
        .route("/v1/services", get(services))
        .route("/v1/services/{id}", get(service).put(put).delete(remove))
        .route("/v1/services/{id}/versions", get(versions))
        .route("/v1/services/{id}/plan", post(plan))
        .route("/v1/services/{id}/scale", post(scale))
        .route("/v1/services/{id}/restart", post(restart))
        .route("/v1/services/{id}/rollback", post(rollback))
        .route("/v1/endpoints", get(endpoints))
        .route(
            "/v1/catalogue",
            get(async |Authorized(remote): Authorized| Json(remote.catalogue()).into_response()),
        )
        .route("/metrics", get(show_metrics))
        .route("/health", get(health))
        .layer(DefaultBodyLimit::max(READ_BYTES_MAX))
        .with_state(remote.clone())
        .merge(discovery::http::router(remote.directory()))
        .layer(from_fn(refuse_foreign_pages))
}

/// Keeps pages of other sites from changing services with the browser of somebody who may.
async fn refuse_foreign_pages(request: Request, next: Next) -> Response {
    match check_page(&request, &Hosts::default()) {
        Ok(()) => next.run(request).await,
        Err(refusal) => (refusal.status, Json(json!({ "error": refusal.text }))).into_response(),
    }
}

async fn services(Authorized(remote): Authorized) -> Response {
    Json(remote.catalogue().services).into_response()
}

async fn service(Authorized(remote): Authorized, Path(id): Path<String>) -> Response {
    match remote.explained(&id).await {
        Some(service) => Json(service).into_response(),
        None => unknown(&id, &remote.catalogue()),
    }
}

/// What is said beside a change.
#[derive(Deserialize)]
struct Terms {
    /// The version that the service is expected to have.
    version: Option<u64>,
    /// Who wants the change.
    by: Option<String>,
}

/// Whoever shows a credential is the author of what he changes.
impl<S: Send + Sync> FromRequestParts<S> for Terms {
    type Rejection = QueryRejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, QueryRejection> {
        let Query(mut terms) = Query::<Self>::from_request_parts(parts, state).await?;
        let asker = parts.extensions.get::<Asker>().and_then(Asker::name);
        terms.by = asker.map(str::to_owned).or(terms.by);
        Ok(terms)
    }
}

async fn put(Authorized(remote): Authorized, Path(id): Path<String>, terms: Terms, body: Bytes) -> Response {
    match read(&id, &body) {
        Ok(spec) => change(&remote, &id, Change::Spec(Box::new(spec)), terms).await,
        Err(rejection) => rejected(&rejection),
    }
}

async fn plan(Authorized(remote): Authorized, Path(id): Path<String>, body: Bytes) -> Response {
    let spec = match read(&id, &body) {
        Ok(spec) => spec,
        Err(rejection) => return rejected(&rejection),
    };
    match remote.preview(&spec).await {
        Ok(preview) => Json(preview).into_response(),
        Err(error) => failed(error),
    }
}

async fn scale(Authorized(remote): Authorized, Path(id): Path<String>, terms: Terms, body: Bytes) -> Response {
    let accepted = "{\"instances\": N} with N from 0 to 100000";
    match number(&body, "instances", accepted) {
        Ok(Some(instances)) => {
            let instances = u32::try_from(instances).unwrap_or(u32::MAX);
            change(&remote, &id, Change::Scale(instances), terms).await
        }
        Ok(None) => rejected(&Rejection::new("instances", "is missing", accepted)),
        Err(rejection) => rejected(&rejection),
    }
}

async fn restart(Authorized(remote): Authorized, Path(id): Path<String>, terms: Terms) -> Response {
    change(&remote, &id, Change::Restart, terms).await
}

async fn rollback(Authorized(remote): Authorized, Path(id): Path<String>, terms: Terms, body: Bytes) -> Response {
    match number(&body, "version", "{\"version\": N}, or nothing for the one before") {
        Ok(version) => change(&remote, &id, Change::Rollback(version), terms).await,
        Err(rejection) => rejected(&rejection),
    }
}

async fn versions(Authorized(remote): Authorized, Path(id): Path<String>) -> Response {
    match remote.versions(&id).await {
        Ok(Some(versions)) => Json(versions).into_response(),
        Ok(None) => unknown(&id, &remote.catalogue()),
        Err(error) => failed(error),
    }
}

async fn change(remote: &Remote, id: &str, change: Change, terms: Terms) -> Response {
    let author = terms.by.map(|by| by.chars().take(AUTHOR_LENGTH_MAX).collect());
    match remote.change_by(author, id, change, terms.version).await {
        Ok(accepted) if accepted.created => (StatusCode::CREATED, Json(accepted)).into_response(),
        Ok(accepted) => Json(accepted).into_response(),
        Err(RequestError::Change(ChangeError::Unknown(id))) => unknown(&id, &remote.catalogue()),
        Err(error) => failed(error),
    }
}

/// The one number that a small body may hold; nothing where the body is empty.
fn number(body: &[u8], name: &'static str, accepted: &str) -> Result<Option<u64>, Rejection> {
    if body.is_empty() {
        return Ok(None);
    }
    if body.len() > NUMBER_BYTES_MAX {
        return Err(Rejection::new("", format!("has {} bytes", body.len()), accepted));
    }
    let value: Value =
        serde_json::from_slice(body).map_err(|error| Rejection::new("", format!("is not JSON ({error})"), accepted))?;
    let fields = value.as_object();
    let fields = fields.ok_or_else(|| Rejection::new("", "is no map of fields", accepted))?;
    if let Some(other) = fields.keys().find(|known| known.as_str() != name) {
        return Err(Rejection::new(other, "is not a field", accepted));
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
        Ok(false) => unknown(&id, &remote.catalogue()),
        Err(error) => failed(error),
    }
}

async fn show_metrics(Authorized(remote): Authorized) -> Response {
    let page = metrics::page(&remote.catalogue());
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], page.as_str().to_owned()).into_response()
}

/// Which endpoints are wanted.
#[derive(Deserialize)]
struct Wanted {
    service: Option<String>,
}

async fn endpoints(Authorized(remote): Authorized, Query(wanted): Query<Wanted>) -> Response {
    let mut endpoints = remote.catalogue().endpoints();
    if let Some(service) = wanted.service {
        endpoints.retain(|endpoint| endpoint.service == service);
    }
    Json(endpoints).into_response()
}

async fn health(Authorized(remote): Authorized) -> Response {
    let connected = remote.is_connected();
    let status = if connected {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, Json(json!({ "connected": connected }))).into_response()
}

fn read(id: &str, body: &[u8]) -> Result<ServiceSpec, Rejection> {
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

fn unknown(id: &str, catalogue: &Catalogue) -> Response {
    let known: Vec<_> = catalogue.services.keys().take(20).map(String::as_str).collect();
    let error = format!("no service `{id}`; there are: {}", known.join(", "));
    (StatusCode::NOT_FOUND, Json(json!({ "error": error, "field": "id" }))).into_response()
}

fn failed(error: RequestError) -> Response {
    match error {
        RequestError::Rejected(rejection) => rejected(&rejection),
        RequestError::Change(ChangeError::Conflict { found, .. }) => {
            let body = json!({ "error": error.to_string(), "field": "version", "version": found });
            (StatusCode::CONFLICT, Json(body)).into_response()
        }
        RequestError::Change(ChangeError::Taken(_)) => {
            let body = json!({ "error": error.to_string(), "field": "id" });
            (StatusCode::CONFLICT, Json(body)).into_response()
        }
        RequestError::Change(ChangeError::Forbidden(reason)) => {
            (StatusCode::FORBIDDEN, Json(json!({ "error": reason }))).into_response()
        }
        error => {
            let body = json!({ "error": with_causes(&error) });
            (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
        }
    }
}

#[cfg(test)]
mod tests;

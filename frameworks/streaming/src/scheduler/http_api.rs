//! The HTTP API of the streaming scheduler, served on the control port.
//!
//! ```text
//! GET    /v1/jobs                      all jobs
//! GET    /v1/jobs/{name}               one of them
//! PUT    /v1/jobs/{name}               a specification, JSON or YAML: creates or updates the job; ?new=true starts it without state
//! DELETE /v1/jobs/{name}               cancels and removes it
//! POST   /v1/jobs/{name}/update        the same as PUT, but unknown to schedulers that do not review changes
//! POST   /v1/jobs/{name}/plan          a specification: checks the update, and changes nothing; ?create=true accepts an unknown job
//! POST   /v1/jobs/{name}/reload        {"tables": ["orders"]}
//! POST   /v1/jobs/{name}/reset         {"source": "clicks", "to": "latest"}
//! POST   /v1/jobs/{name}/rescale       {"workers": 3}
//! POST   /v1/jobs/{name}/restart       restarts it; {"savepoint": EPOCH} selects a savepoint
//! POST   /v1/jobs/{name}/savepoint     takes a savepoint, and returns it once committed
//! POST   /v1/jobs/{name}/drain         reads the input to its current end, then finishes
//! POST   /v1/jobs/{name}/stop          takes a savepoint and stops
//! POST   /v1/jobs/{name}/cancel        stops immediately
//! GET    /metrics                      all jobs, for Prometheus
//! GET    /health                       whether the scheduler is subscribed
//! ```
//!
//! An invalid request gets 400 with `{"error": ..., "field": ...}`. A request that the job's state does not allow gets
//! 409. So does one that would lose state, unless it has `allow_state_loss`: in the query with a specification, and
//! otherwise in the body.
//!
//! A change with the parameter `request_id` is safe to repeat. The job's `changes` has its verdict.
//!
//! Each request is authorized by the role of its job. A job that the caller may not list appears not to exist.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Path, Query, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use proffer_sdk::Caller;
use proffer_sdk::http_api::reject_cross_site;
use proffer_sdk::internal::{RequestError, RequestId};
use proffer_sdk::proto::Rejection;
use proffer_sdk::proto::access::Right;
use proffer_sdk::proto::permissions::ALL;
use proffer_stream_engine::update::SourceReset;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::assignment::Savepoint;
use crate::scheduler::catalogue::{JobDetails, PublishedJob};
use crate::scheduler::request::{Action, Request, Reviewed};
use crate::scheduler::{JobDefinition, JobResponse, JobStatus, Remote, metrics, redact};

/// The size limit of a specification.
const BODY_BYTES_MAX: usize = 1024 * 1024;
/// The size limit of a reset, which is stored, and passed in the workers' environment.
const RESET_BYTES_MAX: usize = 4_096;

/// How long a change waits for the scheduler to subscribe to a master.
const SUBSCRIPTION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct Api {
    remote: Remote,
    /// The role of stored jobs whose specification has no role.
    default_role: Arc<str>,
}

/// The jobs as the caller of one request sees them.
struct Jobs {
    api: Api,
    caller: Caller,
    request_id: RequestId,
}

type Reply = Result<Json<Reviewed>, RequestError>;

impl FromRequestParts<Api> for Jobs {
    type Rejection = RequestError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, RequestError> {
        let Ok(caller) = Caller::from_request_parts(parts, &()).await;
        let request_id = RequestId::from_request_parts(parts, &()).await?;
        Ok(Self {
            api: api.clone(),
            caller,
            request_id,
        })
    }
}

impl Jobs {
    fn role<'a>(&'a self, job: &'a JobStatus) -> &'a str {
        job.versions.spec.role_or(&self.api.default_role)
    }

    /// The jobs that the caller may list.
    fn visible(&self) -> Vec<PublishedJob> {
        let published = self.api.remote.catalogue.borrow();
        let listed = published
            .jobs
            .values()
            .filter(|job| self.caller.lists_in(self.role(&job.status)));
        listed.cloned().collect()
    }

    fn find(&self, name: &str) -> Option<PublishedJob> {
        let job = self.api.remote.catalogue.borrow().jobs.get(name).cloned();
        job.filter(|job| self.caller.lists_in(self.role(&job.status)))
    }

    /// Returns a job as JSON, redacted unless the caller has the `read` permission.
    fn to_json(&self, job: &PublishedJob) -> serde_json::Value {
        let mut details = JobDetails::clone(&job.details);
        if self.caller.reads_in(self.role(&job.status)) {
            return json!(JobResponse::new(JobStatus::clone(&job.status), details));
        }
        redact::details(job.status.name(), &mut details);
        json!(JobResponse::new(redact::job(&job.status), details))
    }

    fn request(&self, name: &str, action: Action, body: &[u8]) -> Request {
        Request {
            caller: self.caller.clone(),
            id: self.request_id.clone().with_body(body),
            ..Request::new(name, action)
        }
    }

    async fn submit(&self, request: Request) -> Reply {
        if self.caller.name().is_some() {
            // Wait until the scheduler has subscribed. Authorizing the job's Unix user requires the framework's user
            // from the masters, and a scheduler that has just started has not registered its framework yet.
            let subscribed = self.api.remote.wait_for(|catalogue| catalogue.connected);
            let _ = tokio::time::timeout(SUBSCRIPTION_TIMEOUT, subscribed).await;
        }
        let name = request.name.clone();
        match self.api.remote.submit(request).await {
            Err(RequestError::NotFound { .. }) => Err(self.not_found(&name)),
            result => result.map(Json),
        }
    }

    fn not_found(&self, name: &str) -> RequestError {
        let listed = self.visible();
        let names: Vec<&str> = listed.iter().take(20).map(|job| job.status.name()).collect();
        let message = match names.is_empty() {
            true => format!("no job `{name}`; there are no jobs"),
            false => format!("no job `{name}`; existing jobs: {}", names.join(", ")),
        };
        RequestError::NotFound {
            message,
            field: Some("name"),
        }
    }
}

/// The routes of the active scheduler.
pub(crate) fn router(remote: Remote, default_role: String) -> Router {
    let default_role = default_role.into();
    let apply = |action: Action| {
        move |jobs: Jobs, Path(name): Path<String>| async move { jobs.submit(jobs.request(&name, action, b"")).await }
    };
    Router::new()
        .route("/v1/jobs", get(list))
        .route("/v1/jobs/{name}", get(job).put(put).delete(apply(Action::Remove)))
        .route("/v1/jobs/{name}/update", post(put))
        .route("/v1/jobs/{name}/plan", post(plan))
        .route("/v1/jobs/{name}/reload", post(reload))
        .route("/v1/jobs/{name}/reset", post(reset))
        .route("/v1/jobs/{name}/rescale", post(rescale))
        .route("/v1/jobs/{name}/restart", post(restart))
        .route("/v1/jobs/{name}/savepoint", post(savepoint))
        .route("/v1/jobs/{name}/drain", post(apply(Action::Drain)))
        .route("/v1/jobs/{name}/stop", post(apply(Action::Stop)))
        .route("/v1/jobs/{name}/cancel", post(apply(Action::Cancel)))
        .route("/metrics", get(show_metrics))
        .route("/health", get(health))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn(reject_cross_site))
        .with_state(Api { remote, default_role })
}

async fn list(jobs: Jobs) -> Response {
    let listed = jobs.visible();
    let entries = listed
        .iter()
        .map(|job| (job.status.name().to_owned(), jobs.to_json(job)));
    Json(entries.collect::<serde_json::Map<_, _>>()).into_response()
}

async fn job(jobs: Jobs, Path(name): Path<String>) -> Result<Json<serde_json::Value>, RequestError> {
    let job = jobs.find(&name).ok_or_else(|| jobs.not_found(&name))?;
    Ok(Json(jobs.to_json(&job)))
}

/// The query parameters of a request whose body is a specification.
#[derive(Default, Deserialize)]
#[serde(default)]
struct SpecParams {
    /// Start without state.
    new: bool,
    /// Plan a job that does not exist, too.
    create: bool,
    allow_state_loss: bool,
    no_probe: bool,
}

async fn put(jobs: Jobs, Path(name): Path<String>, Query(params): Query<SpecParams>, body: Bytes) -> Reply {
    let action = if params.new { Action::Run } else { Action::Update };
    let mut request = jobs.request(&name, action(parse_definition(&name, &body)?), &body);
    request.allow_state_loss = params.allow_state_loss;
    request.skips_probes = params.no_probe;
    jobs.submit(request).await
}

async fn plan(jobs: Jobs, Path(name): Path<String>, Query(params): Query<SpecParams>, body: Bytes) -> Reply {
    let mut request = jobs.request(&name, Action::Update(parse_definition(&name, &body)?), &body);
    request.is_dry_run = true;
    request.skips_probes = params.no_probe;
    let planned = jobs.submit(request).await?;
    if planned.created && !params.create {
        return Err(jobs.not_found(&name));
    }
    Ok(planned)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct ReloadBody {
    tables: Vec<String>,
    #[serde(default)]
    allow_state_loss: bool,
}

async fn reload(jobs: Jobs, Path(name): Path<String>, body: Bytes) -> Reply {
    let ReloadBody {
        tables,
        allow_state_loss,
    } = parse_body(&body, "{\"tables\": [NAME]}")?;
    if tables.is_empty() {
        return Err(Rejection::new("tables", "is empty", "one or more names").into());
    }
    let mut request = jobs.request(&name, Action::Reload(tables), &body);
    request.allow_state_loss = allow_state_loss;
    jobs.submit(request).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct ResetBody {
    source: String,
    to: Option<String>,
    partition: Option<String>,
    #[serde(default)]
    watermark: bool,
    #[serde(default)]
    allow_state_loss: bool,
}

async fn reset(jobs: Jobs, Path(name): Path<String>, body: Bytes) -> Reply {
    let parsed: ResetBody = parse_body(&body, "{\"source\": NAME, \"to\": POSITION}")?;
    if body.len() > RESET_BYTES_MAX {
        return Err(Rejection::new("", "is too long", format!("at most {RESET_BYTES_MAX} bytes")).into());
    }
    let mut reset = SourceReset::default();
    reset.source = parsed.source;
    reset.to = parsed.to;
    reset.partition = parsed.partition;
    reset.watermark = parsed.watermark;
    let mut request = jobs.request(&name, Action::Reset(reset), &body);
    request.allow_state_loss = parsed.allow_state_loss;
    jobs.submit(request).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct RescaleBody {
    workers: usize,
}

async fn rescale(jobs: Jobs, Path(name): Path<String>, body: Bytes) -> Reply {
    let RescaleBody { workers } = parse_body(&body, "{\"workers\": N}")?;
    jobs.submit(jobs.request(&name, Action::Rescale(workers), &body)).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct RestartBody {
    savepoint: Option<u64>,
    #[serde(default)]
    allow_state_loss: bool,
}

async fn restart(jobs: Jobs, Path(name): Path<String>, body: Bytes) -> Reply {
    let body: &[u8] = if body.is_empty() { b"{}" } else { &body };
    let RestartBody {
        savepoint,
        allow_state_loss,
    } = parse_body(body, "an empty body, or {\"savepoint\": EPOCH}")?;
    let mut request = jobs.request(&name, Action::Restart(savepoint), body);
    request.allow_state_loss = allow_state_loss;
    jobs.submit(request).await
}

async fn savepoint(jobs: Jobs, Path(name): Path<String>) -> Result<Json<Savepoint>, RequestError> {
    // The contact comes first, so that it cannot belong to a job that took the name after the check.
    let contact = jobs.api.remote.contact(&name).await;
    let job = jobs.find(&name).ok_or_else(|| jobs.not_found(&name))?.status;
    jobs.caller.record_change(&name, jobs.role(&job));
    jobs.caller.require(Right::Run, jobs.role(&job))?;

    let not_running =
        || RequestError::conflict(format!("cannot take a savepoint of `{name}` because it is not running"));
    let contact = contact.map_err(RequestError::unavailable)?.ok_or_else(not_running)?;
    contact.savepoint().await.map(Json).map_err(RequestError::unavailable)
}

async fn show_metrics(jobs: Jobs) -> Response {
    if let Err(forbidden) = jobs.caller.require(Right::List, ALL) {
        return forbidden.into_response();
    }
    let text = metrics::render_jobs(&jobs.visible());
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}

async fn health(State(api): State<Api>) -> Response {
    let connected = api.remote.catalogue.borrow().connected;
    let status = if connected {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, Json(json!({ "connected": connected, "request_ids": true }))).into_response()
}

fn parse_definition(name: &str, body: &[u8]) -> Result<Box<JobDefinition>, Rejection> {
    let text = std::str::from_utf8(body).map_err(|_| Rejection::new("", "is not UTF-8", "one job in YAML or JSON"))?;
    let definition = JobDefinition::from_yaml(text)?;
    match definition.spec.name == name {
        true => Ok(Box::new(definition)),
        false => {
            let accepted = format!("the name in the path, {name:?}");
            Err(Rejection::new(
                "name",
                format!("is {:?}", definition.spec.name),
                accepted,
            ))
        }
    }
}

fn parse_body<T: DeserializeOwned>(body: &[u8], accepted: &str) -> Result<T, Rejection> {
    serde_json::from_slice(body).map_err(|error| Rejection::new("", format!("is not valid ({error})"), accepted))
}

#[cfg(test)]
mod openapi;

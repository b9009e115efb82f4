//! The HTTP API. `docs/jobs.md` lists its routes. Handlers only decode, and pass the request to the scheduler.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::{StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use proffer_http::metrics::CONTENT_TYPE;
use proffer_sdk::http_api::{error_response, reject_cross_site, rejected};
use proffer_sdk::{Caller, Masters, Sender};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::outputs::{Sandbox, TaskOutputs};
use crate::request::{Action, Request, RequestError};
use crate::spec::{BYTES_MAX, JobSpec, file};
use crate::uploads::{self, Uploads};

type Scheduler = State<Sender<Request>>;
type Reply = Result<Json<Value>, RequestError>;

#[derive(serde::Deserialize)]
struct FilePart {
    path: String,
    #[serde(default)]
    offset: u64,
}

pub(crate) fn router(scheduler: Sender<Request>, uploads: Arc<Uploads>, masters: Masters) -> Router {
    let by_id = |action: fn(String) -> Action| {
        move |scheduler: Scheduler, caller: Caller, Path(id): Path<String>| send(scheduler, caller, action(id))
    };
    Router::new()
        .route("/v1/jobs", get(list).post(submit))
        .route("/v1/jobs/{id}", get(by_id(Action::Show)))
        .route("/v1/jobs/{id}/runs", get(by_id(Action::Runs)))
        .route("/v1/jobs/{id}/cancel", post(by_id(Action::Cancel)))
        .route("/v1/jobs/{id}/retry", post(by_id(Action::Retry)))
        .route("/v1/jobs/{id}/outputs", get(by_id(Action::ListOutputs)))
        .route("/v1/jobs/{id}/outputs/{step}/{index}", get(list_task_outputs))
        .route("/v1/jobs/{id}/outputs/{step}/{index}/file", get(read_output))
        .route("/v1/plan", post(plan))
        .route("/metrics", get(metrics))
        .route("/health", get(async || Json(json!({ "active": true }))))
        .with_state(scheduler)
        .merge(uploads::http_api::router(uploads))
        .layer(Extension(masters))
        // Higher than `BYTES_MAX`, so that most oversized jobs reach the parser, whose rejection names the real limit.
        .layer(DefaultBodyLimit::max(4 * BYTES_MAX))
        .layer(from_fn(reject_cross_site))
}

async fn list(scheduler: Scheduler, caller: Caller) -> Reply {
    send(scheduler, caller, Action::List).await
}

async fn submit(scheduler: Scheduler, caller: Caller, body: Bytes) -> Reply {
    send(scheduler, caller, Action::Submit(parse(&body)?)).await
}

async fn plan(scheduler: Scheduler, caller: Caller, body: Bytes) -> Reply {
    send(scheduler, caller, Action::Plan(parse(&body)?)).await
}

async fn metrics(scheduler: Scheduler, caller: Caller) -> Result<Response, RequestError> {
    let Json(page) = send(scheduler, caller, Action::Metrics).await?;
    let page = page.as_str().unwrap_or_default().to_owned();
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], page).into_response())
}

async fn list_task_outputs(
    scheduler: Scheduler,
    Extension(masters): Extension<Masters>,
    caller: Caller,
    Path(task): Path<(String, String, u32)>,
) -> Result<Json<TaskOutputs>, RequestError> {
    locate(scheduler, caller, task).await?.list(&masters).await.map(Json)
}

async fn read_output(
    scheduler: Scheduler,
    Extension(masters): Extension<Masters>,
    caller: Caller,
    Path(task): Path<(String, String, u32)>,
    Query(FilePart { path, offset }): Query<FilePart>,
) -> Result<Vec<u8>, RequestError> {
    locate(scheduler, caller, task)
        .await?
        .read(&masters, &path, offset)
        .await
}

/// Only this lookup runs in the scheduler's event loop, so a slow agent does not block it.
async fn locate(scheduler: Scheduler, caller: Caller, task: (String, String, u32)) -> Result<Sandbox, RequestError> {
    let Json(sandbox) = send(scheduler, caller, Action::LocateOutputs(task)).await?;
    Ok(serde_json::from_value(sandbox).expect("the scheduler responds with a sandbox"))
}

fn parse(body: &[u8]) -> Result<Box<JobSpec>, RequestError> {
    Ok(Box::new(JobSpec::from_value(file::parse(body.to_vec())?.into())?))
}

async fn send(State(scheduler): Scheduler, caller: Caller, action: Action) -> Reply {
    let (reply, response) = oneshot::channel();
    // If the scheduler has stopped, this drops `reply`.
    let _ = scheduler.send_bounded(Request { caller, action, reply }).await;
    let stopped = |_| RequestError::Unavailable("the scheduler stopped before it responded".to_owned());
    response.await.map_err(stopped)?.map(Json)
}

impl IntoResponse for RequestError {
    fn into_response(self) -> Response {
        let status = match &self {
            Self::Rejected(rejection) => return rejected(rejection),
            Self::Forbidden(_) => StatusCode::FORBIDDEN,
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::Conflict(_) => StatusCode::CONFLICT,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        error_response(status, &self.to_string())
    }
}

//! The HTTP API. `proto/control/openapi/jobs.json` describes its routes. Handlers decode, wait for masters and agents,
//! and call the event loop.

#[cfg(test)]
mod openapi;
mod session;

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{self, DefaultBodyLimit, Path, Query};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use axum::{Json, Router};
use futures_util::FutureExt as _;
use proffer_http::metrics::CONTENT_TYPE;
use proffer_proto::Rejection;
use proffer_sdk::http_api::reject_cross_site;
use proffer_sdk::internal::{RequestError, RequestId, call};
use proffer_sdk::{Caller, Context};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::oneshot;

use crate::outputs::{self, Cleaned, KeptResults, Removal, Sandbox, StepOutputs, TaskOutputs};
use crate::scheduler::{Change, Jobs, Repeatable, Request, Retry};
use crate::spec::{BYTES_MAX, JobSpec, file};
use crate::status::{Accepted, CancelledTasks, JobStatus, Removed};
use crate::uploads::{self, Uploads};
pub(crate) use session::Api;
use session::{Pending, Session, Transfer};

/// The wait for the search of outputs on agents with new ids.
const SEARCH_POLLS: u32 = 20;
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

type Reply<T> = Result<Json<T>, RequestError>;
type Changed<T> = Reply<Accepted<T>>;

/// The id of a run, the name of a step, and an index.
type TaskPath = Path<(String, String, u32)>;

#[derive(serde::Deserialize)]
struct FilePart {
    path: String,
    #[serde(default)]
    offset: u64,
}

#[derive(serde::Deserialize)]
struct OutputFilter {
    #[serde(default)]
    superseded: bool,
}

#[derive(serde::Deserialize)]
struct AgentFilter {
    agent: Option<String>,
}

pub(crate) fn router(api: Arc<Api>, uploads: Arc<Uploads>, is_connected: Arc<AtomicBool>) -> Router {
    let cancel = action(|jobs, context, change, id| jobs.cancel(context, change, id).boxed());
    let start = action(|jobs, context, change, id| jobs.start(context, change, id).boxed());
    let pause = action(|jobs, context, change, id| jobs.pause(context, change, id).boxed());
    let resume = action(|jobs, context, change, id| jobs.resume(context, change, id).boxed());
    let take_over = action(|jobs, context, change, id| jobs.take_over(context, change, id).boxed());
    let health = async move || health(is_connected.load(Ordering::Relaxed));
    Router::new()
        .route("/v1/jobs", get(list).post(submit))
        .route("/v1/jobs/{id}", get(show).delete(remove))
        .route("/v1/jobs/{id}/runs", query(Jobs::runs))
        .route("/v1/jobs/{id}/cancel", cancel)
        .route("/v1/jobs/{id}/retry", post(retry))
        .route("/v1/jobs/{id}/spec", query(Jobs::spec))
        .route("/v1/jobs/{id}/start", start)
        .route("/v1/jobs/{id}/pause", pause)
        .route("/v1/jobs/{id}/resume", resume)
        .route("/v1/jobs/{id}/take-over", take_over)
        .route("/v1/jobs/{id}/tasks", query(Jobs::tasks))
        // These have routes of their own, because an older scheduler would ignore a body and act on the whole run.
        .route("/v1/jobs/{id}/tasks/cancel", post(cancel_tasks))
        .route("/v1/jobs/{id}/tasks/retry", post(retry_tasks))
        .route("/v1/jobs/{id}/clean", post(clean))
        .route("/v1/jobs/{id}/outputs", get(list_outputs))
        .route("/v1/jobs/{id}/outputs/{step}/{index}", get(list_task_outputs))
        .route("/v1/jobs/{id}/outputs/{step}/{index}/file", get(read_output))
        .route("/v1/plan", post(plan))
        .route("/v1/results", get(kept_results))
        .route("/metrics", get(metrics))
        .route("/health", get(health))
        .with_state(api.clone())
        .merge(uploads::http_api::router(uploads).route_layer(from_fn_with_state(api, as_transfer)))
        // Higher than `BYTES_MAX`, so that most oversized jobs reach the parser, whose rejection names the real limit.
        .layer(DefaultBodyLimit::max(4 * BYTES_MAX))
        .layer(from_fn(reject_cross_site))
}

/// A route that reads one job.
fn query<T: Serialize + Send + 'static>(
    function: fn(&Jobs, &Caller, &str) -> Result<T, RequestError>,
) -> MethodRouter<Arc<Api>> {
    get(move |session: Session, Path(id): Path<String>| async move {
        let result = session.read(move |jobs, caller| function(jobs, caller, &id));
        result.await.map(Json)
    })
}

type ChangeById<T> = for<'a> fn(&'a mut Jobs, &'a mut Context<Request>, Change, String) -> Pending<'a, Accepted<T>>;

/// A route that changes one job, and has no body.
fn action<T: Repeatable>(function: ChangeById<T>) -> MethodRouter<Arc<Api>> {
    post(
        move |session: Session, request: RequestId, Path(id): Path<String>| async move {
            session
                .change(request, move |jobs, context, change| {
                    function(jobs, context, change, id)
                })
                .await
        },
    )
}

async fn as_transfer(_permit: Transfer, request: extract::Request, next: Next) -> Response {
    next.run(request).await
}

async fn list(session: Session) -> Reply<Vec<JobStatus>> {
    session.read(Jobs::list).await.map(Json)
}

async fn show(session: Session, Path(id): Path<String>) -> Reply<JobStatus> {
    let caller = session.caller.clone();
    let status = call(&session.api.scheduler, |jobs: &mut Jobs, context| {
        jobs.show(context, caller, id).boxed()
    });
    status.await.map(Json)
}

/// Parses and checks a job for a plan or a submission. Returns it with its warnings.
async fn check_job(session: &Session, body: &[u8]) -> Result<(JobSpec, Vec<String>), RequestError> {
    let mut spec = JobSpec::from_value(file::parse(body.to_vec())?.into())?;
    let resolved = session.read(move |jobs, caller| Ok((jobs.resolve_role(caller, &mut spec)?, spec)));
    let (replaced, spec) = resolved.await?;
    let preflight = &session.api.preflight;
    let warnings = preflight.check(&session.caller, &spec, replaced.as_deref()).await?;
    Ok((spec, warnings))
}

async fn plan(session: Session, body: Bytes) -> Changed<JobStatus> {
    let (spec, warnings) = check_job(&session, &body).await?;
    let status = session.call(|jobs, context, caller| jobs.plan(context, caller, spec).boxed());
    Ok(Json(Accepted {
        result: status.await?,
        change: None,
        warnings,
    }))
}

async fn submit(session: Session, request: RequestId, body: Bytes) -> Changed<JobStatus> {
    // A refusal counts only if the request is no repetition.
    let checked = check_job(&session, &body).await;
    let accepted = session.change(request.with_body(&body), |jobs, context, change| match checked {
        Ok((spec, warnings)) => jobs.submit(context, Change { warnings, ..change }, spec).boxed(),
        Err(refusal) => ready(Err(refusal)).boxed(),
    });
    accepted.await
}

async fn cancel_tasks(
    session: Session,
    request: RequestId,
    Path(id): Path<String>,
    body: Bytes,
) -> Changed<CancelledTasks> {
    let selection = decode(&body, "the fields step and indices")?;
    let accepted = session.change(request.with_body(&body), |jobs, context, change| {
        jobs.cancel_tasks(context, change, id, selection).boxed()
    });
    accepted.await
}

async fn retry(transfer: Transfer, request: RequestId, id: Path<String>) -> Changed<JobStatus> {
    retry_tasks(transfer, request, id, Bytes::from_static(b"{}")).await
}

async fn retry_tasks(
    Transfer(session): Transfer,
    request: RequestId,
    Path(id): Path<String>,
    body: Bytes,
) -> Changed<JobStatus> {
    let checked = check_retry(&session, id, &body).await;
    let accepted = session.change(request.with_body(&body), |jobs, context, change| match checked {
        Ok((retry, warnings)) => jobs.retry(context, Change { warnings, ..change }, retry).boxed(),
        Err(refusal) => ready(Err(refusal)).boxed(),
    });
    accepted.await
}

/// Asks the agents for lost outputs, and checks the job as the retry changes it.
async fn check_retry(session: &Session, id: String, body: &[u8]) -> Result<(Retry, Vec<String>), RequestError> {
    let options = decode(body, "the fields tasks, force, job, upload and fields")?;
    search_outputs(session, &id).await?;
    let stored = session.call(move |jobs, context, caller| ready(jobs.stored_outputs(context, &caller, &id)).boxed());
    let stored = stored.await?;
    let retry = Retry {
        lost: outputs::lost(&session.api.masters, &stored.framework_id, stored.tasks).await?,
        run_id: stored.run_id,
        options,
    };

    let retried = session.read(|jobs, caller| Ok((jobs.retried_spec(caller, &retry)?, retry)));
    let (spec, retry) = retried.await?;
    Ok((retry, session.api.preflight.check(&session.caller, &spec, None).await?))
}

fn health(is_connected: bool) -> Response {
    let status = if is_connected {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let body = json!({ "active": true, "connected": is_connected, "request_ids": true });
    (status, Json(body)).into_response()
}

async fn metrics(session: Session) -> Result<Response, RequestError> {
    let page = session.read(Jobs::metrics).await?;
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], page).into_response())
}

async fn clean(Transfer(session): Transfer, request: RequestId, Path(id): Path<String>) -> Changed<Cleaned> {
    // A repetition must not delete the results of a later run.
    let repeated = request.clone();
    let earlier =
        session.call(|jobs, context, caller| async move { jobs.repeat(context, &caller, &repeated).await }.boxed());
    if let Some(earlier) = earlier.await? {
        return Ok(Json(earlier));
    }

    let job = id.clone();
    let removal = session.call(move |jobs, context, caller| ready(jobs.begin_cleaning(context, &caller, &job)).boxed());
    let cleaned = remove_results(&session, removal.await?).await?;
    let accepted = session.change(request, |jobs, context, change| {
        jobs.finish_cleaning(context, change, id, cleaned).boxed()
    });
    accepted.await
}

async fn remove(Transfer(session): Transfer, request: RequestId, Path(id): Path<String>) -> Changed<Removed> {
    let (sender, removal) = oneshot::channel();
    let accepted = session.change(request, |jobs, context, change| {
        jobs.remove(context, change, id, sender).boxed()
    });
    let mut accepted = accepted.await?;

    // The job is removed even if this fails. The leases of its remaining results are then ended.
    if let Ok(removal) = removal.await {
        accepted.result.problems = match remove_results(&session, removal).await {
            Ok(cleaned) => cleaned.problems,
            Err(error) => vec![error.to_string()],
        };
    }
    Ok(accepted)
}

async fn remove_results(session: &Session, removal: Removal) -> Result<Cleaned, RequestError> {
    let holders = removal.holders.clone();
    let cleaned = removal.run(&session.api.masters).await;
    let refreshed = session.call(move |jobs, _, _| {
        jobs.refresh_results(&holders);
        ready(Ok(())).boxed()
    });
    // A scheduler that misses this learns of the removal from the agents.
    let _ = refreshed.await;
    cleaned
}

async fn kept_results(session: Session, Query(AgentFilter { agent }): Query<AgentFilter>) -> Reply<KeptResults> {
    let kept = session.read(move |jobs, caller| Ok(jobs.kept_results(caller, agent.as_deref())));
    kept.await.map(Json)
}

/// Waits until the agents with new ids have reported which outputs of a run they have.
async fn search_outputs(session: &Session, id: &str) -> Result<(), RequestError> {
    for _ in 0..SEARCH_POLLS {
        let id = id.to_owned();
        let is_searching =
            session.call(|jobs, _, caller| async move { Ok(jobs.search_outputs(&caller, &id).await) }.boxed());
        if !is_searching.await? {
            break;
        }
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }
    Ok(())
}

async fn list_outputs(
    Transfer(session): Transfer,
    Path(id): Path<String>,
    Query(OutputFilter { superseded }): Query<OutputFilter>,
) -> Reply<Vec<StepOutputs>> {
    // The list itself needs no master.
    let _ = search_outputs(&session, &id).await;
    session
        .read(move |jobs, caller| jobs.list_outputs(caller, &id, superseded))
        .await
        .map(Json)
}

async fn list_task_outputs(Transfer(session): Transfer, task: TaskPath) -> Reply<TaskOutputs> {
    locate(&session, task).await?.list(&session.api.masters).await.map(Json)
}

async fn read_output(
    Transfer(session): Transfer,
    task: TaskPath,
    Query(FilePart { path, offset }): Query<FilePart>,
) -> Result<Vec<u8>, RequestError> {
    let sandbox = locate(&session, task).await?;
    sandbox.read(&session.api.masters, &path, offset).await
}

async fn locate(session: &Session, Path(task): TaskPath) -> Result<Sandbox, RequestError> {
    session
        .call(|jobs, context, caller| async move { jobs.locate_outputs(context, &caller, task).await }.boxed())
        .await
}

fn decode<T: DeserializeOwned>(body: &[u8], accepted: &str) -> Result<T, Rejection> {
    proffer_proto::expansion::check_json(body)?;
    serde_json::from_slice(body).map_err(|error| Rejection::new("", format!("is not valid ({error})"), accepted))
}

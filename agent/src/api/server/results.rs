//! The endpoints for the results of tasks: `/files/outputs`, `/files/inputs` and `/files/results`. `docs/reference/tasks/sandbox.md`
//! describes them.

use std::io::{self, Read as _};
use std::sync::Arc;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use proffer_http::tls::Connector;
use proffer_proto::internal::results::{InputRequest, OutputFile, ResultsRequest, ResultsResponse};
use serde::de::DeserializeOwned;
use tonic::Status;

use super::{Api, Reply, blocking, error_response};
use crate::launch::launcher::Launcher;
use crate::storage::results::Outputs;
use crate::storage::results::outputs::{Reader, Sandbox};
use crate::storage::sandbox::files;

const CHUNK_BYTES: u64 = 256 << 10;

#[derive(Debug, serde::Deserialize)]
pub(super) struct QueryParameters {
    path: String,
    /// True if the contents of the files follow the manifest.
    #[serde(default)]
    contents: bool,
}

/// Serves the manifest of a task's outputs, and optionally their contents.
pub(super) async fn outputs(
    State(api): State<Api>,
    Query(QueryParameters { path, contents }): Query<QueryParameters>,
) -> Reply {
    let launcher = Arc::clone(&api.launcher);
    let found = blocking(move || {
        let outputs = launcher.results.outputs(&launcher.disk, &path)?;
        if contents {
            launcher.results.verify(&launcher.disk, &outputs)?;
        }
        Ok::<_, String>(outputs)
    });
    let found = found.await.map_err(error_response)?;
    let Outputs {
        sandbox,
        manifest,
        json,
    } = found.map_err(|reason| (StatusCode::GONE, reason).into_response())?;
    if !contents {
        return Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response());
    }
    let contents = Contents {
        launcher: api.launcher,
        sandbox,
        head: (json + "\n").into_bytes(),
        files: manifest.files.into_iter(),
        current: None,
    };
    let chunks = futures_util::stream::try_unfold(contents, |mut contents| async {
        let read = blocking(move || Ok::<_, io::Error>(contents.next_chunk()?.map(|chunk| (chunk, contents))));
        read.await.map_err(io::Error::other)?
    });
    Ok((
        [(header::CONTENT_TYPE, "application/octet-stream")],
        Body::from_stream(chunks),
    )
        .into_response())
}

/// The line of a manifest, and then its files.
struct Contents {
    launcher: Arc<Launcher>,
    sandbox: Sandbox,
    head: Vec<u8>,
    files: std::vec::IntoIter<OutputFile>,
    current: Option<io::Take<Reader>>,
}

impl Contents {
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let mut chunk = std::mem::take(&mut self.head);
        while (chunk.len() as u64) < CHUNK_BYTES {
            match self.current.as_mut().filter(|file| file.limit() > 0) {
                Some(file) => {
                    if file.take(CHUNK_BYTES).read_to_end(&mut chunk)? == 0 {
                        return Err(io::Error::other("an output was truncated while it was being sent"));
                    }
                }
                None => {
                    let Some(file) = self.files.next() else { break };
                    self.current = Some(
                        self.sandbox
                            .read(&self.launcher.disk, &file.path)
                            .map_err(io::Error::other)?
                            .take(file.bytes),
                    );
                }
            }
        }
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}

/// Passes the next input to a task that waits for its inputs, and responds when it is fetched.
pub(super) async fn inputs(State(api): State<Api>, Query(parameters): Query<QueryParameters>, body: Bytes) -> Reply {
    let request: InputRequest = parse(&body).map_err(error_response)?;
    let sandbox = api.with_sandbox(parameters.path, files::sandbox).await;
    let sandbox = sandbox.map_err(error_response)?;
    let certificate = request
        .input
        .as_ref()
        .and_then(|(_, input)| input.certificate.as_deref());
    let connector = match (certificate, api.access.pin()) {
        (Some(certificate), Some(pin)) => Some(Connector::to_agent(pin, certificate)),
        (Some(_), None) => return Err(error_response(Status::unavailable("the agent has no certificate yet"))),
        (None, _) => None,
    };
    match api.launcher.fetcher.inputs.put(&sandbox, (request, connector)).await {
        Some(response) => Ok(Json(response).into_response()),
        None => Err((StatusCode::CONFLICT, "the task is not waiting for inputs").into_response()),
    }
}

/// Changes and lists the results of a framework. The path names no executor, so only a token for the whole framework
/// covers it.
pub(super) async fn results(State(api): State<Api>, Query(parameters): Query<QueryParameters>, body: Bytes) -> Reply {
    let Some((framework, "")) = files::owner_of(&parameters.path) else {
        let text = "path must be /frameworks/<framework>/executors//runs/latest";
        return Err((StatusCode::BAD_REQUEST, text).into_response());
    };
    let (framework, request) = (framework.to_owned(), parse(&body).map_err(error_response)?);
    let response = blocking(move || apply(&api.launcher, &framework, request)).await;
    match response.map_err(error_response)? {
        Ok(response) => Ok(Json(response).into_response()),
        Err(error) => Err(error_response(Status::internal(format!(
            "failed to change the results: {error}"
        )))),
    }
}

fn apply(launcher: &Launcher, framework: &str, mut request: ResultsRequest) -> io::Result<ResultsResponse> {
    let (results, disk) = (&launcher.results, &launcher.disk);
    let removed_bytes = results.remove(disk, framework, &request.remove, &request.discard)?;
    results.set_leases(framework, &request.leases)?;
    request
        .check
        .retain(|task, manifest| !results.is_intact(disk, framework, task, manifest.as_deref()));
    request.roles.retain(|role| results.admit(role).is_err());
    Ok(ResultsResponse {
        groups: results.groups(framework),
        removed_bytes,
        tasks: results.tasks(framework, &request.list),
        lost: request.check.into_keys().collect(),
        full_roles: request.roles,
    })
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| Status::invalid_argument(format!("the body is invalid: {error}")))
}

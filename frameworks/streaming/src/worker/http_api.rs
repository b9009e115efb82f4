//! The HTTP API of a worker, as described in [`crate::report`].
//!
//! Handlers only forward requests to the event loop. Requests have small size and time limits.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use proffer_http::HttpError;
use serde::Serialize;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::encryption::Duplex;
use super::event_loop::Input;
use super::probing;
use crate::assignment::Savepoint;
use crate::probes::ProbeResponse;
use crate::report::{Stop, StopRequest};
use crate::worker_summary::DetailedStatus;
use crate::{metrics, redact};

const HEADERS_TIMEOUT: Duration = Duration::from_secs(15);
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 4_096;
/// The request for a probe has a whole script.
const PROBE_BYTES_MAX: usize = 1 << 20;
const BUFFER_BYTES_MAX: usize = 16_384;

const TLS_REQUIRED: &str = "this port requires TLS for a token from another host: use `proffer stream` and a scheduler \
    of this version, or start the scheduler with --allow-plaintext all and restart the job";

/// A request to the event loop.
#[derive(Debug)]
pub(super) enum ControlRequest {
    Status(oneshot::Sender<DetailedStatus>),
    /// The reply comes after the savepoint is committed.
    Savepoint(oneshot::Sender<Result<Savepoint, HttpError>>),
    Stop(Stop, oneshot::Sender<Result<(), HttpError>>),
}

/// The request is valid, but the job's state does not allow it.
pub(super) fn conflict(message: impl Into<String>) -> HttpError {
    HttpError::new(StatusCode::CONFLICT, message)
}

#[derive(Debug, Clone)]
pub(super) struct HttpApi {
    pub(super) token: String,
    /// True if a token from another host must arrive over TLS. Schedulers of older releases have none.
    pub(super) requires_tls: bool,
    /// The channel to the worker's event loop.
    pub(super) input_tx: mpsc::UnboundedSender<Input>,
}

type HttpResponse = Response<Full<Bytes>>;

impl HttpApi {
    /// Serves a connection until it is closed. `is_exposed` is true for plaintext from another host.
    pub(super) async fn serve(&self, stream: Box<dyn Duplex>, is_exposed: bool) {
        let service = service_fn(|request: Request<Incoming>| async move {
            let answer = match is_exposed && self.requires_tls && request.headers().contains_key(AUTHORIZATION) {
                true => Err(HttpError::new(StatusCode::FORBIDDEN, TLS_REQUIRED)),
                false => self.handle(request).await,
            };
            Ok::<_, Infallible>(answer.unwrap_or_else(|error| {
                let mut response = json_response(error.status, &json!({ "error": error.text }));
                if error.status == StatusCode::METHOD_NOT_ALLOWED {
                    response
                        .headers_mut()
                        .insert(ALLOW, HeaderValue::from_static("GET, POST"));
                }
                response
            }))
        });
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADERS_TIMEOUT)
            .max_buf_size(BUFFER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
            .await;
        if let Err(error) = served {
            tracing::debug!(%error, "http connection failed");
        }
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<HttpResponse, HttpError> {
        let path = request.uri().path().to_owned();
        match (request.method(), &*path) {
            (&Method::GET, "/v1/status") => {
                let mut status = self.call(ControlRequest::Status).await?;
                if self.authenticate(&request).is_err() {
                    redact::report(&mut status.status);
                    status.diagnostics.redact();
                }
                Ok(json_response(StatusCode::OK, &status))
            }
            (&Method::GET, "/metrics") => {
                let text = metrics::render_reports(&[&self.call(ControlRequest::Status).await?.status]);
                Ok(page(StatusCode::OK, "text/plain; version=0.0.4", text.into()))
            }
            (&Method::POST, "/v1/savepoint") => {
                self.authenticate(&request)?;
                let savepoint = self.call(ControlRequest::Savepoint).await??;
                Ok(json_response(StatusCode::OK, &savepoint))
            }
            (&Method::POST, "/v1/stop") => {
                self.authenticate(&request)?;
                let mode = stop_mode(request).await?;
                self.call(|answer| ControlRequest::Stop(mode, answer)).await??;
                Ok(json_response(StatusCode::ACCEPTED, &json!({})))
            }
            (&Method::POST, "/v1/probe") => {
                self.authenticate(&request)?;
                let invalid = |text: String| HttpError::new(StatusCode::BAD_REQUEST, text);
                let body = timeout(
                    BODY_TIMEOUT,
                    Limited::new(request.into_body(), PROBE_BYTES_MAX).collect(),
                )
                .await;
                let body = body.ok().and_then(Result::ok).unwrap_or_default().to_bytes();
                let request = serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
                let problem = probing::first_problem(request).await.map_err(invalid)?;
                Ok(json_response(StatusCode::OK, &ProbeResponse { problem }))
            }
            (_, "/v1/status" | "/metrics" | "/v1/savepoint" | "/v1/stop") => Err(HttpError::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "expected GET of /v1/status or /metrics, POST of /v1/savepoint or /v1/stop",
            )),
            _ => Err(HttpError::new(
                StatusCode::NOT_FOUND,
                "expected /v1/status, /metrics, /v1/savepoint or /v1/stop",
            )),
        }
    }

    async fn call<T>(&self, make_request: impl FnOnce(oneshot::Sender<T>) -> ControlRequest) -> Result<T, HttpError> {
        let (answer, response) = oneshot::channel();
        let _ = self.input_tx.send(Input::HttpRequest(make_request(answer)));
        let exiting = |_| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "the worker is exiting");
        response.await.map_err(exiting)
    }

    fn authenticate(&self, request: &Request<Incoming>) -> Result<(), HttpError> {
        let presented = request
            .headers()
            .get(AUTHORIZATION)
            .map_or(&b""[..], HeaderValue::as_bytes);
        let presented = presented.strip_prefix(b"Bearer ").unwrap_or_default();
        let token = self.token.as_bytes();
        // A constant-time comparison.
        let differing = token.iter().zip(presented).fold(0, |all, (a, b)| all | (a ^ b));
        if presented.len() == token.len() && differing == 0 {
            return Ok(());
        }
        let message = "expected `Authorization: Bearer` and the token of the attempt";
        Err(HttpError::new(StatusCode::UNAUTHORIZED, message))
    }
}

async fn stop_mode(request: Request<Incoming>) -> Result<Stop, HttpError> {
    let bad_request = |message: String| {
        let accepted = r#"expected {"mode": "savepoint"}, {"mode": "drain"} or {"mode": "now"}"#;
        HttpError::new(StatusCode::BAD_REQUEST, format!("{accepted}: {message}"))
    };
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
    let body = timeout(BODY_TIMEOUT, body)
        .await
        .map_err(|_| bad_request("timed out reading the body".into()))?;
    let body = body.map_err(|error| bad_request(error.to_string()))?.to_bytes();
    let request: StopRequest = serde_json::from_slice(&body).map_err(|error| bad_request(error.to_string()))?;
    Ok(request.mode)
}

fn json_response(status: StatusCode, body: &impl Serialize) -> HttpResponse {
    let bytes = serde_json::to_vec(body).expect("a response is serializable");
    page(status, "application/json", bytes.into())
}

fn page(status: StatusCode, content_type: &'static str, body: Bytes) -> HttpResponse {
    let mut page = Response::new(Full::new(body));
    *page.status_mut() = status;
    page.headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    page
}

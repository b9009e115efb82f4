//! Whether the agent works and is of use, and which version it is.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::Api;
use crate::core::Core;

/// How long the loop may take to answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// For whoever starts the agent.
pub(super) async fn health() -> &'static str {
    "OK"
}

/// Whether the process works: restart it if not.
pub(super) async fn live(State(api): State<Api>) -> Response {
    match tokio::time::timeout(ANSWERS_WITHIN, api.inspect(|_| ())).await {
        Ok(Ok(())) => Json(json!({ "live": true })).into_response(),
        _ => no("live", "the agent's loop does not answer"),
    }
}

/// Whether tasks can be launched here.
pub(super) async fn ready(State(api): State<Api>) -> Response {
    match tokio::time::timeout(ANSWERS_WITHIN, api.inspect(Core::is_registered)).await {
        Ok(Ok(true)) => Json(json!({ "ready": true })).into_response(),
        Ok(Ok(false)) => no("ready", "no master has this agent registered"),
        _ => no("ready", "the agent's loop does not answer"),
    }
}

fn no(what: &str, reason: &str) -> Response {
    let body = json!({ what: false, "reason": reason });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

pub(super) async fn version() -> Response {
    Json(json!({ "version": plain_version() })).into_response()
}

/// The version in whole numbers between dots: clients of Mesos compare it so.
pub(super) fn plain_version() -> &'static str {
    let version = env!("CARGO_PKG_VERSION");
    version.split(['-', '+']).next().unwrap_or(version)
}

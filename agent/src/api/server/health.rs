//! The health, liveness, readiness and version endpoints.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::Api;
use crate::core::Core;

/// How long the agent's event loop may take to respond to a probe.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports that the server is up.
pub(super) async fn health() -> &'static str {
    "OK"
}

/// The liveness probe: restart the agent if it fails.
pub(super) async fn live(State(api): State<Api>) -> Response {
    match tokio::time::timeout(RESPONSE_TIMEOUT, api.inspect(|_| ())).await {
        Ok(Ok(())) => Json(json!({ "live": true })).into_response(),
        _ => probe_failure("live", "the agent's event loop is not responding"),
    }
}

/// The readiness probe: succeeds if the agent is registered with a master, and so can receive tasks.
pub(super) async fn ready(State(api): State<Api>) -> Response {
    match tokio::time::timeout(RESPONSE_TIMEOUT, api.inspect(Core::is_registered)).await {
        Ok(Ok(true)) => Json(json!({ "ready": true })).into_response(),
        Ok(Ok(false)) => probe_failure("ready", "the agent is not registered with a master"),
        _ => probe_failure("ready", "the agent's event loop is not responding"),
    }
}

fn probe_failure(probe: &str, reason: &str) -> Response {
    let body = json!({ probe: false, "reason": reason });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

pub(super) async fn version() -> Response {
    Json(json!({ "version": proffer_settings::version::NUMBER })).into_response()
}

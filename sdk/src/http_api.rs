//! Responses and middleware for a scheduler's HTTP API. An error has the body `{"error": ...}`, with a `field` if one
//! field of the request caused it.

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use proffer_http::guard::{Hosts, check_page};
use proffer_proto::Rejection;
use serde_json::json;

/// Responds with an error message.
pub fn error_response(status: StatusCode, message: &str) -> Response {
    (status, Json(json!({ "error": message }))).into_response()
}

/// Responds with an error message and the field that caused it.
pub fn field_error_response(status: StatusCode, message: &str, field: &str) -> Response {
    (status, Json(json!({ "error": message, "field": field }))).into_response()
}

/// Responds to an invalid request with 400.
pub fn rejected(rejection: &Rejection) -> Response {
    field_error_response(StatusCode::BAD_REQUEST, &rejection.to_string(), &rejection.field)
}

/// Responds to a health check: 200 if the scheduler is subscribed, and 503 otherwise.
pub fn health_response(connected: bool) -> Response {
    let status = match connected {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, Json(json!({ "connected": connected }))).into_response()
}

/// Rejects cross-site requests from browsers (CSRF protection). Add it with [`axum::middleware::from_fn`].
pub async fn reject_cross_site(request: Request, next: Next) -> Response {
    match check_page(&request, &Hosts::default()) {
        Ok(()) => next.run(request).await,
        Err(rejection) => error_response(rejection.status, &rejection.text),
    }
}

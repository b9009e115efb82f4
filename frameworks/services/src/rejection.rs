//! How the control port refuses what cannot be done.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use proffer_proto::Rejection;
use serde_json::json;

/// The answer to a request that asks for something invalid.
pub(crate) fn rejected(rejection: &Rejection) -> Response {
    let body = json!({ "error": rejection.to_string(), "field": rejection.field });
    (StatusCode::BAD_REQUEST, Json(body)).into_response()
}

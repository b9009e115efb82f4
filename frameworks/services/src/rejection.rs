//! The HTTP response to an invalid request.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use proffer_proto::Rejection;
use serde_json::json;

/// Responds with 400, the error and the offending field.
pub(crate) fn rejected(rejection: &Rejection) -> Response {
    let body = json!({ "error": rejection.to_string(), "field": rejection.field });
    (StatusCode::BAD_REQUEST, Json(body)).into_response()
}

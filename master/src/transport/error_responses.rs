//! The error responses that all routes share, as JSON or gRPC statuses.

use axum::Extension;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Json, Response};
use proffer_http::Refusal;
use proffer_http::guard::is_grpc;
use serde_json::json;
use tonic::Status;

use crate::access::audit::RejectionReason;

/// Returns 405. The `Allow` header lists the supported methods.
pub(super) async fn wrong_method(method: Method, uri: Uri) -> Response {
    let text = format!("{} does not support {method}", uri.path());
    refused(&Refusal::new(StatusCode::METHOD_NOT_ALLOWED, text))
}

/// Returns 404. tonic's own fallback would send a gRPC error with status 200 for every unknown path.
pub(super) async fn unknown(uri: Uri, headers: HeaderMap) -> Response {
    if is_grpc(&headers) {
        return Status::unimplemented(format!("unknown method {}", uri.path())).into_http();
    }
    let body =
        json!({ "error": format!("unknown path {}", uri.path()), "paths": ["/openapi.json", "/api/v1", "/health"] });
    (StatusCode::NOT_FOUND, Json(body)).into_response()
}

/// Returns the response for a rejected request.
pub(super) fn refused(refusal: &Refusal) -> Response {
    let body = Json(json!({ "error": refusal.text }));
    (refusal.status, Extension(RejectionReason(refusal.text.clone())), body).into_response()
}

/// Returns the response after a handler panicked.
pub(super) fn internal_error(grpc: bool) -> Response {
    let error = "internal error; see the master's log";
    if grpc {
        return Status::internal(error).into_http();
    }
    (StatusCode::INTERNAL_SERVER_ERROR, Json(json!({ "error": error }))).into_response()
}

/// Returns the response for a machine whose certificate does not allow the call.
pub(super) fn forbidden(grpc: bool, error: &str) -> Response {
    if grpc {
        return Status::permission_denied(error).into_http();
    }
    (StatusCode::FORBIDDEN, Json(json!({ "error": error }))).into_response()
}

/// Returns the response for a call that was meant for another cluster.
pub(super) fn misdirected(grpc: bool, error: String) -> Response {
    if grpc {
        return Status::unavailable(error).into_http();
    }
    (StatusCode::MISDIRECTED_REQUEST, Json(json!({ "error": error }))).into_response()
}

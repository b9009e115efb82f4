//! The error responses that all routes share, as JSON or gRPC statuses.

use axum::Extension;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Json, Response};
use proffer_http::HttpError;
use proffer_http::guard::is_grpc;
use serde_json::json;
use tonic::Status;

use crate::access::audit::RejectionReason;

/// Returns 405. The `Allow` header lists the supported methods.
pub(super) async fn wrong_method(method: Method, uri: Uri) -> Response {
    let text = format!("{} does not support {method}", uri.path());
    rejected(&HttpError::new(StatusCode::METHOD_NOT_ALLOWED, text))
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
pub(super) fn rejected(rejection: &HttpError) -> Response {
    let body = Json(json!({ "error": rejection.text }));
    (
        rejection.status,
        Extension(RejectionReason(rejection.text.clone())),
        body,
    )
        .into_response()
}

/// Returns the response after a handler panicked.
pub(super) fn internal_error(grpc: bool) -> Response {
    let error = "internal error; see the master's log";
    respond(grpc, Status::internal(error), StatusCode::INTERNAL_SERVER_ERROR)
}

/// Returns the response for a machine whose certificate does not allow the call.
pub(super) fn forbidden(grpc: bool, error: &str) -> Response {
    respond(grpc, Status::permission_denied(error), StatusCode::FORBIDDEN)
}

/// Returns the response for a call that was meant for another cluster.
pub(super) fn misdirected(grpc: bool, error: String) -> Response {
    respond(grpc, Status::unavailable(error), StatusCode::MISDIRECTED_REQUEST)
}

/// Returns `status` to a gRPC client, and its message as JSON with `http_status` to any other.
pub(super) fn respond(grpc: bool, status: Status, http_status: StatusCode) -> Response {
    if grpc {
        return status.into_http();
    }
    (http_status, Json(json!({ "error": status.message() }))).into_response()
}

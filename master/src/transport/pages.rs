//! What every part of the port answers to requests that lead nowhere: objects that programs can read.

use axum::Extension;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Json, Response};
use proffer_http::Refusal;
use proffer_http::guard::is_grpc;
use serde_json::json;
use tonic::Status;

use crate::access::audit::RejectionReason;

/// The answer to a method that a path does not take; the header `Allow` names those that it takes.
pub(super) async fn wrong_method(method: Method, uri: Uri) -> Response {
    let text = format!("{} does not take {method}", uri.path());
    refused(&Refusal::new(StatusCode::METHOD_NOT_ALLOWED, text))
}

/// tonic's own fallback would answer every unknown path as gRPC does, with status 200.
pub(super) async fn unknown(uri: Uri, headers: HeaderMap) -> Response {
    if is_grpc(&headers) {
        return Status::unimplemented(format!("there is no method {}", uri.path())).into_http();
    }
    let body = json!({ "error": format!("there is nothing at {}", uri.path()), "paths": ["/openapi.json", "/api/v1", "/health"] });
    (StatusCode::NOT_FOUND, Json(body)).into_response()
}

/// The answer to a request that is refused.
pub(super) fn refused(refusal: &Refusal) -> Response {
    let body = Json(json!({ "error": refusal.text }));
    (refusal.status, Extension(RejectionReason(refusal.text.clone())), body).into_response()
}

/// The answer of a handler that panicked.
pub(super) fn broken(grpc: bool) -> Response {
    let error = "the master failed to handle this call; its log says more";
    if grpc {
        return Status::internal(error).into_http();
    }
    (StatusCode::INTERNAL_SERVER_ERROR, Json(json!({ "error": error }))).into_response()
}

/// The answer to a machine whose certificate does not allow the call.
pub(super) fn forbidden(grpc: bool, error: &str) -> Response {
    if grpc {
        return Status::permission_denied(error).into_http();
    }
    (StatusCode::FORBIDDEN, Json(json!({ "error": error }))).into_response()
}

/// The answer to a call that came to the wrong cluster.
pub(super) fn misdirected(grpc: bool, error: String) -> Response {
    if grpc {
        return Status::unavailable(error).into_http();
    }
    (StatusCode::MISDIRECTED_REQUEST, Json(json!({ "error": error }))).into_response()
}

//! Termination of open requests at the control port, such as long polls and uploads, when their token expires or their
//! caller loses a permission.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use proffer_proto::access::Grants;
use proffer_proto::internal::revocation::{PERMISSIONS_CHANGED, is_narrowed};
use tonic::{Code, Status};

use super::Guard;
use crate::http_api::error_response;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the handler of a request that was authorized with these permissions.
pub(super) async fn run(
    guard: Guard,
    token: String,
    grants: Grants,
    handler: impl Future<Output = Response>,
) -> Response {
    let revocation = async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            match guard.identify(&token).await {
                Ok(identity) if is_narrowed(&grants, &identity.grants) => {
                    return Status::unavailable(PERMISSIONS_CHANGED);
                }
                Err((StatusCode::UNAUTHORIZED, reason)) => return Status::unauthenticated(reason),
                // An outage of the masters terminates nothing.
                Ok(_) | Err(_) => {}
            }
        }
    };
    let result = proffer_http::revocation::run(handler, revocation).await;
    result.unwrap_or_else(|refusal| match refusal.code() {
        Code::Unauthenticated => error_response(StatusCode::UNAUTHORIZED, refusal.message()),
        _ => error_response(StatusCode::SERVICE_UNAVAILABLE, refusal.message()),
    })
}

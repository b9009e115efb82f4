//! Requests to the master's event loop (the driver), and the mapping from its replies to gRPC statuses.

use http::StatusCode;
use proffer_http::HttpError;
use proffer_master_core::Answer;
use proffer_master_core::access::WITHOUT_CREDENTIAL;
use proffer_proto::metadata::LEADER;
use tokio::sync::oneshot;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::driver::{Handle, Request};

/// Sends a request to the driver and waits for the reply.
pub(super) async fn send<T>(handle: &Handle, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, Status> {
    handle.call(request).await.map_err(|_| stopping())
}

/// Returns the status during shutdown.
pub(super) fn stopping() -> Status {
    Status::unavailable("the master is stopping")
}

/// Returns the status for a reply of the wrong type, which would be a bug.
pub(super) fn unexpected() -> Status {
    Status::internal("internal error: unexpected response to this call")
}

/// Like [`send`], for a request that the master's state machine decides. A rejection becomes an error.
pub(super) async fn send_checked(
    handle: &Handle,
    request: impl FnOnce(oneshot::Sender<Answer>) -> Request,
) -> Result<Answer, Status> {
    into_result(handle, send(handle, request).await?)
}

/// Converts a rejection to a status, and passes other replies through.
pub(super) fn into_result(handle: &Handle, answer: Answer) -> Result<Answer, Status> {
    match answer {
        Answer::Rejected(rejection) | Answer::NoEffect(rejection) | Answer::Removed(rejection) => {
            Err(Status::invalid_argument(rejection.to_string()))
        }
        Answer::NotSubscribed(reason) | Answer::WrongStream(reason) | Answer::FailedPrecondition(reason) => {
            Err(Status::failed_precondition(reason))
        }
        Answer::Exhausted(reason) => Err(Status::resource_exhausted(reason)),
        Answer::Unauthenticated => Err(without_credential()),
        Answer::Forbidden(reason) => Err(Status::permission_denied(reason)),
        Answer::NotLeader => Err(not_leader(handle.leader())),
        answer => Ok(answer),
    }
}

/// Converts an HTTP error to a gRPC status.
pub(super) fn from_http_error(rejection: &HttpError) -> Status {
    let code = match rejection.status {
        StatusCode::BAD_REQUEST => Code::InvalidArgument,
        StatusCode::UNAUTHORIZED => return without_credential(),
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::NotFound,
        StatusCode::CONFLICT => Code::FailedPrecondition,
        StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
        _ => Code::Internal,
    };
    Status::new(code, rejection.text.clone())
}

/// Returns the status for an unknown caller. Its challenge distinguishes it from other failures of authentication.
fn without_credential() -> Status {
    let mut status = Status::unauthenticated(WITHOUT_CREDENTIAL);
    let challenge = MetadataValue::from_static("Bearer");
    status.metadata_mut().insert("www-authenticate", challenge);
    status
}

/// Returns the status that redirects a client to the leader.
pub(super) fn not_leader(leader: Option<String>) -> Status {
    let Some(leader) = leader else {
        return Status::unavailable("there is no leader at the moment; try again");
    };
    let mut status = Status::unavailable(format!("this master is not the leader; the leader is {leader}"));
    if let Ok(value) = MetadataValue::try_from(leader) {
        status.metadata_mut().insert(LEADER, value);
    }
    status
}

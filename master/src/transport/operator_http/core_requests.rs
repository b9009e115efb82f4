//! Operator requests to the master's state machine (the core), and the mapping of its rejections to HTTP statuses. A
//! `HttpError` is an HTTP error status with its message.

use http::StatusCode;
use proffer_http::HttpError;
use proffer_master_core::Answer;
use proffer_master_core::access::WITHOUT_CREDENTIAL;
use proffer_proto::v1::master::Call;
use tokio::sync::oneshot;

use super::Context;
use crate::driver::{Handle, Request};

/// Sends an operator call to the core.
pub(in crate::transport) async fn call(context: &Context, call: Call) -> Result<Answer, HttpError> {
    let request = |reply| Request::Operator {
        caller: context.caller.clone(),
        call: Box::new(call),
        reply,
    };
    let answer = send(&context.handle, request).await?;
    into_result(answer)
}

/// Sends a request to the event loop that runs the core, and waits for the reply.
pub(super) async fn send<T>(
    handle: &Handle,
    request: impl FnOnce(oneshot::Sender<T>) -> Request,
) -> Result<T, HttpError> {
    let stopping = || HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "the master is stopping");
    handle.call(request).await.map_err(|_| stopping())
}

pub(super) fn into_result(answer: Answer) -> Result<Answer, HttpError> {
    let (status, text) = match answer {
        Answer::Rejected(rejection) | Answer::NoEffect(rejection) | Answer::Removed(rejection) => {
            (StatusCode::BAD_REQUEST, rejection.to_string())
        }
        Answer::FailedPrecondition(reason) => (StatusCode::CONFLICT, reason),
        Answer::NotSubscribed(reason) | Answer::WrongStream(reason) => (StatusCode::FORBIDDEN, reason),
        Answer::Exhausted(reason) => (StatusCode::INSUFFICIENT_STORAGE, reason),
        Answer::Unauthenticated => (StatusCode::UNAUTHORIZED, WITHOUT_CREDENTIAL.to_owned()),
        Answer::Forbidden(reason) => (StatusCode::FORBIDDEN, reason),
        Answer::NotLeader => {
            let text = "this master is not the leader, or lost leadership before it could respond; the change may \
                 have been made";
            (StatusCode::SERVICE_UNAVAILABLE, text.to_owned())
        }
        answer => return Ok(answer),
    };
    Err(HttpError::new(status, text))
}

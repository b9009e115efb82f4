//! The mapping from the results of scheduler calls to HTTP statuses.

use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use proffer_http::HttpError;
use proffer_master_core::Answer;
use proffer_master_core::access::WITHOUT_CREDENTIAL;
use proffer_proto::v1::scheduler::call::Type;

use super::Api;

/// Returns an error response as plain text, which most clients display.
pub(super) fn rejected(rejection: HttpError) -> Response {
    (rejection.status, rejection.text).into_response()
}

pub(super) fn reject(status: StatusCode, text: impl Into<String>) -> Response {
    rejected(HttpError::new(status, text))
}

/// Returns the response during shutdown.
pub(super) fn stopping() -> Response {
    reject(StatusCode::SERVICE_UNAVAILABLE, "the master is stopping")
}

impl Api {
    /// Returns a redirect to the leader, or 503 if there is none. Returns `None` on the leader.
    pub(super) fn redirect_if_follower(&self, uri: &Uri) -> Option<Response> {
        let leader = self.handle.leader();
        let is_leader = leader.as_deref() == Some(&*self.address);
        (!is_leader).then(|| redirect_to(leader, uri))
    }

    /// Returns the response of a master that is not the leader, or is elected but not ready yet.
    pub(super) fn not_leader(&self, uri: &Uri) -> Response {
        let other = self.handle.leader().filter(|leader| **leader != *self.address);
        redirect_to(other, uri)
    }

    /// Returns the response to any call except SUBSCRIBE.
    pub(super) fn call_response(&self, answer: Answer, kind: Type, uri: &Uri) -> Response {
        match answer {
            // UPDATE_FRAMEWORK gets 200 rather than 202: it is the only call that has taken effect by the time of its
            // response.
            Answer::Accepted if kind == Type::UpdateFramework => StatusCode::OK.into_response(),
            Answer::Accepted => StatusCode::ACCEPTED.into_response(),
            Answer::NoEffect(rejection) => {
                tracing::info!(call = kind.as_str_name(), reason = %rejection, "scheduler call has no effect");
                StatusCode::ACCEPTED.into_response()
            }
            Answer::Rejected(rejection) => reject(StatusCode::BAD_REQUEST, rejection.to_string()),
            Answer::WrongStream(reason) => reject(StatusCode::BAD_REQUEST, reason),
            Answer::NotSubscribed(reason) => reject(StatusCode::FORBIDDEN, reason),
            Answer::Removed(rejection) => reject(StatusCode::CONFLICT, rejection.to_string()),
            Answer::FailedPrecondition(reason) => reject(StatusCode::CONFLICT, reason),
            Answer::Exhausted(reason) => reject(StatusCode::SERVICE_UNAVAILABLE, reason),
            Answer::Unauthenticated => reject(StatusCode::UNAUTHORIZED, WITHOUT_CREDENTIAL),
            Answer::Forbidden(reason) => reject(StatusCode::FORBIDDEN, reason),
            Answer::NotLeader => self.not_leader(uri),
            Answer::Response(_) | Answer::State(_) | Answer::Access(_) | Answer::TaskBounds(_) => reject(
                StatusCode::INTERNAL_SERVER_ERROR,
                "internal error: unexpected response to this call",
            ),
        }
    }
}

fn redirect_to(leader: Option<String>, uri: &Uri) -> Response {
    let Some(leader) = leader else {
        let text = "there is no leader at the moment; try again";
        return reject(StatusCode::SERVICE_UNAVAILABLE, text);
    };
    let path = uri.path_and_query().map_or_else(|| uri.path(), |path| path.as_str());
    let text = format!("this master is not the leader; the leader is {leader}");
    let location = [(header::LOCATION, format!("//{leader}{path}"))];
    (StatusCode::TEMPORARY_REDIRECT, location, text).into_response()
}

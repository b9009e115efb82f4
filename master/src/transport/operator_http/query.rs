//! Helpers of the Mesos-compatible endpoints: query parameters, id filters, timestamps and errors.

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::response::Response;
use http::StatusCode;
use proffer_http::HttpError;
use proffer_proto::v1::TimeInfo;

use crate::transport::error_responses;

/// The result of parsing a query string.
pub(super) type ParsedQuery<T> = Result<Query<T>, QueryRejection>;

/// Returns the parameters, or a 400 error.
pub(super) fn read<T>(parsed: ParsedQuery<T>) -> Result<T, HttpError> {
    match parsed {
        Ok(Query(parameters)) => Ok(parameters),
        Err(rejection) => Err(HttpError::new(StatusCode::BAD_REQUEST, rejection.body_text())),
    }
}

/// An optional id filter.
#[derive(Debug)]
pub(super) struct IdFilter(pub(super) Option<String>);

impl IdFilter {
    pub(super) fn accepts(&self, id: &str) -> bool {
        self.0.as_ref().is_none_or(|expected| expected == id)
    }
}

/// Converts a time to seconds since the Unix epoch, or 0 if it is unknown.
pub(super) fn seconds(time: Option<&TimeInfo>) -> f64 {
    time.map_or(0.0, |time| time.nanoseconds as f64 / 1e9)
}

/// The result of a handler. A rejection becomes a JSON error response.
pub(super) type PageResult = Result<Response, ErrorResponse>;

pub(super) struct ErrorResponse(HttpError);

impl From<HttpError> for ErrorResponse {
    fn from(rejection: HttpError) -> Self {
        Self(rejection)
    }
}

impl axum::response::IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        error_responses::rejected(&self.0)
    }
}

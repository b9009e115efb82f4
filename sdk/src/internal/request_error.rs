//! The error of a request to a bundled scheduler, and its HTTP response.

use std::error::Error;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use proffer_errors::with_causes;
use proffer_proto::Rejection;

use crate::caller::Forbidden;
use crate::http_api::{error_response, field_error_response};

/// A refused or failed request. A `field` names the part of the request that caused it.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request is invalid, or admission has refused it: 400.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The caller or the scheduler lacks a permission: 403.
    #[error("{0}")]
    Forbidden(String),
    /// The object does not exist, or the caller may not list it: 404.
    #[error("{message}")]
    NotFound {
        message: String,
        field: Option<&'static str>,
    },
    /// The object's state does not allow the request: 409.
    #[error("{message}")]
    Conflict {
        message: String,
        field: Option<&'static str>,
    },
    /// The same request may succeed later: 503.
    #[error("{}", with_causes(&**.0))]
    Unavailable(Box<dyn Error + Send + Sync>),
    /// The event loop has ended: 503.
    #[error("the scheduler stopped before it responded")]
    Stopped,
}

impl RequestError {
    pub fn not_found(message: impl Into<String>) -> Self {
        let message = message.into();
        Self::NotFound { message, field: None }
    }

    pub fn conflict(message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Conflict { message, field: None }
    }

    /// The cause is a text or an error.
    pub fn unavailable(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Unavailable(cause.into())
    }
}

impl From<Forbidden> for RequestError {
    fn from(forbidden: Forbidden) -> Self {
        Self::Forbidden(forbidden.to_string())
    }
}

impl IntoResponse for RequestError {
    fn into_response(self) -> Response {
        let (status, field) = match &self {
            Self::Rejected(rejection) => (StatusCode::BAD_REQUEST, Some(&*rejection.field)),
            Self::Forbidden(_) => (StatusCode::FORBIDDEN, None),
            Self::NotFound { field, .. } => (StatusCode::NOT_FOUND, *field),
            Self::Conflict { field, .. } => (StatusCode::CONFLICT, *field),
            Self::Unavailable(_) | Self::Stopped => (StatusCode::SERVICE_UNAVAILABLE, None),
        };
        match field {
            Some(field) => field_error_response(status, &self.to_string(), field),
            None => error_response(status, &self.to_string()),
        }
    }
}

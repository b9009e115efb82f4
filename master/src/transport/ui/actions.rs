//! Execution of actions submitted in the web UI. The listener has already rejected cross-site forms.
//!
//! If an action fails, its confirmation page is shown again with the error.

use axum::body::to_bytes;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Redirect, Response};
use http::StatusCode;
use proffer_http::HttpError;
use proffer_master_core::Answer;
use proffer_pages::Extras;
use proffer_pages::actions::Action;
use proffer_pages::query::Query;

use super::page::{self, PageRequest};
use super::{UiState, model};
use crate::transport::operator_http::core_requests;

const FORM_BYTES_MAX: usize = 64 << 10;

pub(super) async fn change(site: UiState, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Ok(form) = to_bytes(body, FORM_BYTES_MAX).await else {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    };
    let form = String::from_utf8_lossy(&form).into_owned();
    let path = head.uri.path().to_owned();
    let query = Query::read(&path, &form);
    let page_request = PageRequest::at(&path, &form, &head.headers);
    let Some(action) = Action::read(path.rsplit('/').next().unwrap_or_default(), &query) else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    // The cached model may be older than the object of the action.
    site.invalidate_model().await;
    let model = match site.model().await {
        Ok(model) => model,
        Err(rejection) => return (rejection.status, rejection.text).into_response(),
    };
    if site.viewer().may_change(&model, &action).is_err() {
        // The confirmation page names the missing permission.
        return page::render(&site, page_request, model, Extras::default()).await;
    }
    let result = match action.call(&model, &query) {
        Ok(call) => core_requests::call(&site.context, call)
            .await
            .and_then(check_scheduler_response),
        Err(problem) => Err(HttpError::new(StatusCode::CONFLICT, problem)),
    };
    site.invalidate_model().await;
    match result {
        Ok(()) => {
            tracing::info!(path, ?action, "executed an action from the web UI");
            Redirect::to(&action.return_url()).into_response()
        }
        Err(HttpError { status, text }) => {
            let extras = Extras {
                error: text,
                ..Extras::default()
            };
            let mut response = page::render(&site, page_request, model, extras).await;
            *response.status_mut() = match status {
                StatusCode::FORBIDDEN => status,
                _ => StatusCode::CONFLICT,
            };
            response
        }
    }
}

/// Checks the response to a request that was forwarded to a scheduler, which may reject an action that the master
/// allowed.
fn check_scheduler_response(answer: Answer) -> Result<(), HttpError> {
    let Answer::Response(response) = answer else {
        return Ok(());
    };
    match &response.ask {
        Some(ask) if ask.status >= 400 => {
            let status = if ask.status == 403 {
                StatusCode::FORBIDDEN
            } else {
                StatusCode::CONFLICT
            };
            Err(HttpError::new(status, model::error_of(ask)))
        }
        _ => Ok(()),
    }
}

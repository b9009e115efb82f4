//! Requests that change a workload. Each has an id, and is repeated until the scheduler confirms it.
//!
//! A repetition reaches the scheduler that is active then, because the masters route by framework, and a standby
//! redirects.

use std::time::Duration;

use proffer_sdk::internal::RequestId;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{Body, REQUEST_TIMEOUT, Route, SchedulerClient};
use crate::commands::percent_encoded;
use crate::exit::{Failure, FailureKind};

/// No repetition begins later than this after the first attempt.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(60);
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The request id of a change.
pub(crate) struct ChangeId {
    pub(crate) text: String,
    /// True if the user has chosen it, and so relies on it.
    pub(crate) is_chosen: bool,
}

impl ChangeId {
    pub(crate) fn new(chosen: Option<&str>) -> Self {
        Self {
            text: chosen.map_or_else(|| RequestId::random().id, str::to_owned),
            is_chosen: chosen.is_some(),
        }
    }
}

impl SchedulerClient {
    /// Sends a change with a new request id. A repeated DELETE that finds nothing returns null.
    pub(crate) async fn change(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value, Failure> {
        self.change_with_id(&ChangeId::new(None), method, path, body).await
    }

    /// Like [`Self::change`], with a given id.
    pub(crate) async fn change_with_id(
        &self,
        id: &ChangeId,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Failure> {
        if !self.supports_request_ids().await? {
            if id.is_chosen {
                let message = "--request-id needs a scheduler of version 0.1.4 or later";
                return Err(Failure::rejected(message));
            }
            return self.request(method, path, body).await;
        }

        let id = &id.text;
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}request_id={}", percent_encoded(id));
        let deadline = Instant::now() + REPEAT_TIMEOUT;
        let mut is_repeated = false;
        let failure = loop {
            let attempt = self.attempt(REQUEST_TIMEOUT, method, &path, body.clone().map(Body::Json));
            let (status, result) = match attempt.await {
                Ok(response) => (Some(response.status), response.json()),
                Err(failure) => (None, Err(failure)),
            };
            let Err(failure) = result else { return result };
            match status {
                Some(429 | 503) => {}
                None if failure.kind == FailureKind::Unreachable => {}
                Some(404) if is_repeated && method == "DELETE" => return Ok(Value::Null),
                // These refusals precede the lookup of the id, so the outcome of an earlier attempt stays unknown.
                None | Some(401 | 403) if is_repeated => break Failure::unreachable(failure),
                _ => return Err(failure),
            }

            if Instant::now() >= deadline {
                break failure;
            }
            if !is_repeated {
                eprintln!("{failure}; repeating the request {id}");
            }
            is_repeated = true;
            sleep(REPEAT_INTERVAL).await;
        };
        let message = format!("{failure}\nthe request {id} was not confirmed, but may have taken effect");
        Err(Failure::new(failure.kind, message))
    }

    /// Returns false for an older scheduler, which would apply a repeated request twice.
    async fn supports_request_ids(&self) -> Result<bool, Failure> {
        let deadline = Instant::now() + REPEAT_TIMEOUT;
        loop {
            match self.attempt(REQUEST_TIMEOUT, "GET", "/health", None).await {
                Ok(response) => {
                    let health: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                    return Ok(health["request_ids"] == true);
                }
                // The change itself gets the more precise refusal.
                Err(failure) if failure.kind == FailureKind::Rejected => return Ok(false),
                // The masters listed this scheduler a moment ago. An address from the user may simply be wrong.
                Err(_) if matches!(self.route, Route::Masters(..)) && Instant::now() < deadline => {}
                Err(failure) => return Err(failure),
            }
            sleep(REPEAT_INTERVAL).await;
        }
    }
}

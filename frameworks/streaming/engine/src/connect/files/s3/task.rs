//! Background requests that are retried until they succeed. The worker polls them, and reports their latest failure.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use futures_util::TryFutureExt as _;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::task::AbortHandle;

use crate::connect::ConnectError;
use crate::connect::network::Background;
use crate::connect::retry::retry;

/// The interval at which a blocking wait checks for a failure.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A failed request.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    pub(super) message: String,
    pub(super) kind: FailureKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The object does not exist, or has another ETag.
    Missing,
    Denied,
    Other,
}

impl Failure {
    fn new(action: &str, error: &object_store::Error) -> Failure {
        use object_store::Error::{NotFound, PermissionDenied, Precondition, Unauthenticated};
        Failure {
            message: format!("failed to {action}: {}", describe(error)),
            kind: match error {
                NotFound { .. } | Precondition { .. } => FailureKind::Missing,
                PermissionDenied { .. } | Unauthenticated { .. } => FailureKind::Denied,
                _ => FailureKind::Other,
            },
        }
    }

    pub(super) fn to_error(&self) -> ConnectError {
        ConnectError::retriable_msg(&self.message)
    }
}

/// The body of an error response.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorResponse {
    code: String,
    message: String,
}

/// Describes an error with its root cause. Only the code and the message of an XML error response are kept, because its
/// other elements can quote the request, including a session token.
fn describe(error: &object_store::Error) -> String {
    let text = error.to_string();
    if let Some(start) = text.find("<?xml").or_else(|| text.find("<Error")) {
        let response: ErrorResponse = quick_xml::de::from_str(&text[start..]).unwrap_or_default();
        return format!("{}{}: {}", &text[..start], response.code, response.message);
    }
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    match causes.last().map(ToString::to_string) {
        Some(root) if !text.contains(&root) => format!("{text}: {root}"),
        _ => text,
    }
}

/// Retries requests, and keeps the latest failure until a retry succeeds. Clones share that failure.
#[derive(Debug, Clone, Default)]
pub(super) struct Retrier(Arc<Mutex<Option<Failure>>>);

impl Retrier {
    /// Repeats a request, with exponential backoff, until it succeeds. `action` completes "failed to ...".
    pub(super) async fn run<T, F>(&self, action: &str, request: impl Fn() -> F) -> T
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let record = |error| {
            let failure = Failure::new(action, &error);
            self.0.lock().insert(failure).to_error().into()
        };
        let mut has_failed = false;
        let value = retry(|| request().map_err(record), |_| has_failed = true).await;
        if has_failed {
            *self.0.lock() = None;
        }
        value
    }

    pub(super) fn failure(&self) -> Option<Failure> {
        self.0.lock().clone()
    }
}

/// Starts the thread that runs the requests of one source or sink.
pub(super) fn background() -> Result<Background, ConnectError> {
    Background::start("s3", async {})
}

/// A background operation, which is cancelled when this is dropped.
#[derive(Debug)]
pub(super) struct Task<T> {
    result: mpsc::Receiver<T>,
    retrier: Retrier,
    handle: AbortHandle,
}

impl<T: Send + 'static> Task<T> {
    pub(super) fn spawn<F>(background: &Background, operation: impl FnOnce(Retrier) -> F) -> Task<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let ((sender, result), retrier) = (mpsc::channel(), Retrier::default());
        let operation = operation(retrier.clone());
        let handle = background.handle().spawn(async move {
            let _ = sender.send(operation.await);
        });
        Task {
            result,
            retrier,
            handle: handle.abort_handle(),
        }
    }

    /// Takes the result, after waiting at most `timeout` for it. Until then, the error is the latest failure, or
    /// [`ConnectError::Busy`].
    pub(super) fn poll(&self, timeout: Duration) -> Result<T, ConnectError> {
        let started_at = Instant::now();
        loop {
            match (
                self.result.recv_timeout(timeout.min(POLL_INTERVAL)),
                self.retrier.failure(),
            ) {
                (Ok(value), _) => return Ok(value),
                (Err(RecvTimeoutError::Disconnected), _) => {
                    return Err(ConnectError::permanent_msg("internal error: an S3 request panicked"));
                }
                (_, Some(failure)) => return Err(failure.to_error()),
                _ if started_at.elapsed() >= timeout => return Err(ConnectError::Busy),
                _ => {}
            }
        }
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

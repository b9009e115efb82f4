//! Retries of requests to external systems, with exponential backoff.

use std::time::Duration;

use proffer_units::backoff::Backoff;

use super::ConnectError;

pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(100);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// A failed attempt.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: ConnectError,
    /// The delay that the server asked for, which replaces the backoff.
    pub(super) retry_after: Option<Duration>,
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Failure {
        Failure {
            error,
            retry_after: None,
        }
    }
}

/// Repeats `attempt` until it succeeds, and passes each error to `on_error`. Permanent errors are retried too, because
/// an operator may correct their cause.
pub(super) async fn retry<T, F>(mut attempt: impl FnMut() -> F, mut on_error: impl FnMut(ConnectError)) -> T
where
    F: Future<Output = Result<T, Failure>>,
{
    let mut backoff = Backoff::doubling(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        let Failure { error, retry_after } = match attempt().await {
            Ok(result) => return result,
            Err(failure) => failure,
        };
        on_error(error);
        tokio::time::sleep(retry_after.unwrap_or_else(|| backoff.next_delay())).await;
    }
}

//! A timeout that tolerates a pause of this process, such as a suspended virtual machine. An ordinary timeout would
//! expire during the pause, although the peer was not slow.

use std::pin::pin;
use std::time::Duration;

use tokio::time::error::Elapsed;

/// The timeout is split into this many consecutive waits, so that a pause uses up only one of the waits.
const PARTS: u32 = 4;

/// As [`tokio::time::timeout`], but a pause of this process, however long, uses up at most a quarter of the limit.
///
/// # Errors
/// The future did not complete in time.
pub async fn timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    let mut future = pin!(future);
    for _ in 1..PARTS {
        if let Ok(output) = tokio::time::timeout(limit / PARTS, &mut future).await {
            return Ok(output);
        }
    }
    tokio::time::timeout(limit / PARTS, future).await
}

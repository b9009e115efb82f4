//! Rate limits, as token buckets.

use std::time::Duration;

use super::time::Timestamp;

/// One event per `interval`, after up to `burst` events at once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RateLimit {
    pub(crate) burst: u32,
    pub(crate) interval: Duration,
}

impl RateLimit {
    /// Takes a token from a bucket, or returns false if it is empty. `full_at` is the time at which the bucket will be
    /// full again.
    pub(crate) fn try_take(self, full_at: &mut Timestamp, now: Timestamp) -> bool {
        let next = (*full_at).max(now).plus(self.interval);
        let allowed = next.since(now) <= self.interval * self.burst;
        if allowed {
            *full_at = next;
        }
        allowed
    }
}

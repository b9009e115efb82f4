//! Restart backoff and crash loop detection.

use proffer_sdk::restart_backoff::{Jitter, delay_ms};

use crate::spec::Backoff;

use super::Millis;

/// The number of consecutive failures that counts as a crash loop.
pub const CRASH_LOOP_FAILURES: u32 = 5;

/// The window in which restarts are counted to detect frequent restarts. A restart counts only if the instance had run
/// for `backoff.reset_after_seconds`. A failure after a shorter run increases the backoff instead.
pub const RESTART_WINDOW: Millis = 10 * 60_000;

/// The number of restarts of one instance within [`RESTART_WINDOW`] that counts as frequent.
pub const FREQUENT_RESTARTS: u32 = 3;

/// The maximum number of recorded restarts for each instance.
pub(super) const RECENT_RESTARTS_MAX: usize = 100;

/// The jittered delay after consecutive failures.
pub(super) fn restart_delay(backoff: &Backoff, failures: u32, jitter: &mut Jitter) -> Millis {
    jitter.apply(delay_ms(
        failures.max(1),
        backoff.initial_ms,
        backoff.factor,
        backoff.max_ms,
    ))
}

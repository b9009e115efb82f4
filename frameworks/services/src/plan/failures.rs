//! How long the restart of a failed instance waits, and when failures are a crash loop.

use proffer_sdk::restart_backoff::{Jitter, delay_ms};

use crate::spec::Backoff;

use super::Millis;

/// So many failures in a row are a crash loop.
pub const CRASH_LOOP: u32 = 5;

/// A restart after a stable run is remembered for so long.
pub const RESTART_WINDOW: Millis = 10 * 60_000;

/// So many restarts of one instance within [`RESTART_WINDOW`] are frequent.
pub const FREQUENT_RESTARTS: u32 = 3;

/// At most so many restarts of one instance are remembered.
pub(super) const RECENT_RESTARTS_MAX: usize = 100;

/// How long to wait after the n-th failure in a row, with chance.
pub(super) fn wait(backoff: &Backoff, failures: u32, jitter: &mut Jitter) -> Millis {
    jitter.apply(delay_ms(
        failures.max(1),
        backoff.initial_ms,
        backoff.factor,
        backoff.max_ms,
    ))
}

//! Detection of steps of the wall clock. Stored times are wall-clock times, and the clock may be wrong for a while.

use crate::Millis;

/// Readings that are further apart than this count as a step. A long outage of the masters does too.
const FORWARD_STEP_MS: Millis = 300_000;

const BACKWARD_STEP_MS: Millis = 1000;

/// The time without a step after which the clock is trusted for deletions.
const STEADY_MS: Millis = 3_600_000;

#[derive(Debug, Default)]
pub(super) struct ClockWatch {
    last_ms: Option<Millis>,
    steady_since_ms: Millis,
}

impl ClockWatch {
    /// Records a reading. Returns true if it is the first, or the clock has gone back: stored times may then be too late.
    pub(super) fn observe(&mut self, now: Millis) -> bool {
        let elapsed = self.last_ms.replace(now).map(|last| now - last);
        let is_set_back = elapsed.is_none_or(|elapsed| elapsed < -BACKWARD_STEP_MS);
        if is_set_back || elapsed > Some(FORWARD_STEP_MS) {
            self.steady_since_ms = now;
        }
        is_set_back
    }

    /// Returns true if `period_ms` have passed since `time`. After a step, the clock must first run for that period or
    /// for an hour.
    pub(super) fn has_elapsed(&self, now: Millis, time: Millis, period_ms: Millis) -> bool {
        let is_observed = self.last_ms.is_some_and(|last| (now - last).abs() <= FORWARD_STEP_MS);
        is_observed && now - time > period_ms && now - self.steady_since_ms >= STEADY_MS.min(period_ms)
    }
}

//! Outliers in event time. A watermark never goes back, so one row with a wrong date would make all later rows late.
//!
//! A row beyond the *horizon* of its source begins a *jump*. It is processed like any other row, but advances event time
//! only if the next rows of its split confirm the jump. The horizon follows the data, not only the clock, because
//! replays and generated data have times of their own.

use std::time::Duration;

use crate::batch::{BEGINNING, EventTime};

/// The lead over the clock that is taken for clock skew.
const SKEW_MS: i64 = 60_000;
/// The largest step that needs no confirmation, unless it leaves the present.
const STEP_MS: i64 = 31 * 86_400_000;
/// The consecutive rows that confirm a plausible jump.
pub(super) const CONFIRMING_ROWS: usize = 3;
/// The consecutive rows that confirm any jump. A shorter run may be one batch of a device with a wrong clock.
const UNCONDITIONAL_ROWS: usize = 10_000;
/// The pause of a split that confirms a jump within the past. Sparse data has no further row to confirm it.
const CONFIRMING_PAUSE: Duration = Duration::from_secs(30);

/// The times against which a row is judged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Baseline {
    /// The latest accepted event time of the source, or [`BEGINNING`].
    pub(super) accepted: EventTime,
    pub(super) clock: EventTime,
    pub(super) delay_ms: i64,
}

impl Baseline {
    /// The latest event time that needs no confirmation.
    pub(super) fn horizon(self) -> EventTime {
        if self.accepted == BEGINNING {
            return self.after(self.clock, SKEW_MS);
        }
        let step = self.after(self.accepted, STEP_MS);
        if self.is_future(self.accepted) {
            return step;
        }
        step.min(self.after(self.clock.max(self.accepted), SKEW_MS))
    }

    pub(super) fn is_future(self, time: EventTime) -> bool {
        time > self.after(self.clock, SKEW_MS)
    }

    fn after(self, time: EventTime, ms: i64) -> EventTime {
        time.saturating_add(ms).saturating_add(self.delay_ms)
    }
}

/// The latest rows of a split, while all of them are beyond the horizon.
#[derive(Debug, Default)]
pub(super) struct Jump {
    rows: usize,
    earliest: EventTime,
    last: EventTime,
}

impl Jump {
    pub(super) fn is_pending(&self) -> bool {
        self.rows > 0
    }

    /// Records the next row of the split. Returns the event time that is accepted with it, if any.
    pub(super) fn observe(&mut self, time: EventTime, baseline: Baseline) -> Option<EventTime> {
        if time <= baseline.horizon() {
            self.rows = 0;
            return Some(time);
        }
        self.earliest = if self.is_pending() {
            self.earliest.min(time)
        } else {
            time
        };
        self.rows += 1;

        // Either of the last two rows may be an outlier among the others.
        let candidate = time.min(std::mem::replace(&mut self.last, time));
        let keeps_pace = candidate.saturating_sub(self.earliest) >= self.earliest.saturating_sub(baseline.accepted);
        let is_plausible = keeps_pace || !baseline.is_future(candidate);
        let needed = if is_plausible {
            CONFIRMING_ROWS
        } else {
            UNCONDITIONAL_ROWS
        };
        (self.rows >= needed).then_some(candidate)
    }

    /// Returns the event time to accept for a pending jump, when the split has had no further row for `pause`.
    pub(super) fn at_end(&mut self, baseline: Baseline, pause: Duration) -> Option<EventTime> {
        let is_confirmed = pause >= CONFIRMING_PAUSE && !baseline.is_future(self.last);
        if self.last > baseline.horizon() && !is_confirmed {
            return None;
        }
        self.rows = 0;
        Some(self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const YEAR: i64 = 8_760 * HOUR;

    /// Returns the event time of a split after these rows. The clock is at 0.
    fn accepted(times: &[EventTime]) -> EventTime {
        let mut baseline = Baseline {
            accepted: times[0],
            clock: 0,
            delay_ms: 0,
        };
        let mut jump = Jump::default();
        for time in times {
            baseline.accepted = baseline
                .accepted
                .max(jump.observe(*time, baseline).unwrap_or(BEGINNING));
        }
        let at_end = jump.is_pending().then(|| jump.at_end(baseline, CONFIRMING_PAUSE));
        at_end.flatten().unwrap_or(baseline.accepted)
    }

    #[test]
    fn outliers_do_not_advance_event_time() {
        assert_eq!(accepted(&[0, HOUR]), 0);
        assert_eq!(accepted(&[0, i64::MAX, 1]), 1);
        assert_eq!(accepted(&Vec::from_iter((0..1).chain(YEAR..YEAR + 500))), 0);
        assert_eq!(accepted(&[-3 * YEAR, -YEAR, 1 - 3 * YEAR]), 1 - 3 * YEAR);
        assert_eq!(accepted(&[YEAR, YEAR + HOUR, 70 * YEAR]), YEAR + HOUR);
        assert_eq!(accepted(&[-YEAR, 0, 1, 70 * YEAR]), 1);
    }

    #[test]
    fn an_unconfirmed_jump_leaves_its_split_at_its_own_time() {
        let baseline = Baseline {
            accepted: -YEAR,
            clock: 0,
            delay_ms: 0,
        };
        let mut jump = Jump::default();
        assert_eq!(jump.observe(0, baseline), None);
        assert_eq!(jump.at_end(baseline, CONFIRMING_PAUSE / 2), None);

        let mut jump = Jump::default();
        assert!((0..5).all(|_| jump.observe(YEAR, baseline).is_none()));
        assert_eq!(jump.at_end(baseline, Duration::MAX), None);
    }

    #[test]
    fn replays_and_generated_data_do() {
        assert_eq!(accepted(&[-3 * YEAR, -YEAR]), -YEAR);
        assert_eq!(accepted(&[0, HOUR, 2 * HOUR, 3 * HOUR]), 3 * HOUR);
        assert_eq!(accepted(&[0, YEAR, 2 * YEAR, 3 * YEAR, 4 * YEAR]), 3 * YEAR);
        assert_eq!(
            accepted(&Vec::from_iter((0..1).chain(YEAR..=YEAR + 10_000))),
            YEAR + 10_000
        );
    }
}

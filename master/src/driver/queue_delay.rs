//! Queue delay: how long the oldest request of a queue has waited when the master's event loop (the driver) polls that
//! queue.
//!
//! As in CoDel, a burst is harmless, and only a *standing* delay shows overload: one that stays above a threshold at
//! every poll.

use std::time::Duration;

use parking_lot::Mutex;
use proffer_http::metrics::Histogram;
use tokio::time::Instant;

/// A delay of at least this length can become a standing delay. The alert rule `master-overloaded` has the same
/// threshold.
const THRESHOLD: Duration = Duration::from_millis(250);
/// A standing delay ends once the queue has been empty for this long.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// The bounds of the histogram's buckets, in seconds.
const BOUNDS: &[f64] = &[0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 5.0];

/// The delay statistics of one queue.
#[derive(Debug)]
pub struct QueueDelay {
    histogram: Histogram,
    standing: Mutex<Option<StandingDelay>>,
}

/// A delay that was above the threshold at every poll for some time.
#[derive(Debug, Clone, Copy)]
pub struct StandingDelay {
    /// The latest delay.
    pub delay: Duration,
    first: Instant,
    last: Instant,
}

impl Default for QueueDelay {
    fn default() -> Self {
        Self {
            histogram: Histogram::new(BOUNDS),
            standing: Mutex::default(),
        }
    }
}

impl QueueDelay {
    /// Records the delay at one poll.
    pub(super) fn record(&self, now: Instant, delay: Duration) {
        self.histogram.observe(delay);
        let mut standing = self.standing.lock();
        let earlier = standing.filter(|earlier| now - earlier.last <= delay + IDLE_MAX);
        *standing = (delay >= THRESHOLD).then(|| StandingDelay {
            delay,
            first: earlier.map_or(now, |earlier| earlier.first),
            last: now,
        });
    }

    /// Returns all delays since startup.
    pub fn histogram(&self) -> &Histogram {
        &self.histogram
    }

    /// Returns the standing delay, if there is one.
    pub fn standing(&self, now: Instant) -> Option<StandingDelay> {
        let standing = *self.standing.lock();
        standing.filter(|standing| now - standing.last <= standing.delay + IDLE_MAX)
    }
}

impl StandingDelay {
    /// Returns how long the delay has been above the threshold.
    pub fn duration(&self) -> Duration {
        self.last - self.first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standing_delay_ends_after_one_short_delay_or_an_idle_queue() {
        let (queue, start) = (QueueDelay::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let duration = |seconds| {
            queue
                .standing(at(seconds))
                .map(|standing| standing.duration().as_secs())
        };
        (0..=5).for_each(|second| queue.record(at(second), THRESHOLD));
        assert_eq!(duration(5), Some(5));
        queue.record(at(6), THRESHOLD / 2);
        assert_eq!(duration(6), None);
        (7..=9).for_each(|second| queue.record(at(second), THRESHOLD));
        assert_eq!((duration(10), duration(11)), (Some(2), None));
        queue.record(at(20), THRESHOLD);
        assert_eq!(duration(20), Some(0));
    }
}

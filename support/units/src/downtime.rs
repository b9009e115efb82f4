//! Detection of a workload that flaps: each outage is too short to be reported, but it is down most of the time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Outages that ended longer ago are forgotten.
const WINDOW: Duration = Duration::from_secs(600);
/// After this time without an outage, a workload has recovered.
const RECOVERY: Duration = Duration::from_secs(60);
const OUTAGES_MIN: usize = 3;
const DOWNTIME_MIN: Duration = Duration::from_secs(30);

/// The recent outages of a workload.
#[derive(Debug, Clone, Default)]
pub struct Downtime {
    /// Oldest first.
    outages: VecDeque<Outage>,
    is_down: bool,
    observed_at: Option<Instant>,
}

/// A period up to the latest observation, for most of which a workload was down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Flapping {
    /// The length of the period, in whole seconds.
    pub period: Duration,
    /// The number of outages in it.
    pub outages: usize,
    /// Their share of the period.
    pub percent: u32,
}

#[derive(Debug, Clone, Copy)]
struct Outage {
    start: Instant,
    /// For the current outage, the latest observation.
    end: Instant,
}

impl Downtime {
    /// Records a state, which holds until the next observation.
    pub fn observe(&mut self, now: Instant, is_down: bool) {
        match self.outages.back_mut() {
            Some(current) if self.is_down => current.end = now,
            Some(last) if now - last.end >= RECOVERY => self.outages.clear(),
            _ => {}
        }
        self.outages.retain(|outage| now - outage.end < WINDOW);
        if is_down && !self.is_down {
            self.outages.push_back(Outage { start: now, end: now });
        }
        self.is_down = is_down;
        self.observed_at = Some(now);
    }

    /// Returns the latest state.
    pub fn is_down(&self) -> bool {
        self.is_down
    }

    /// Returns true if time alone can change [`Self::flapping`], so that an unchanged state must be observed too.
    pub fn needs_polling(&self) -> bool {
        self.outages.len() >= OUTAGES_MIN
    }

    /// Returns the longest period with at least three outages that add up to 30 s, and to more than half of it.
    pub fn flapping(&self) -> Option<Flapping> {
        let now = self.observed_at?;
        let mut downtime = Duration::ZERO;
        let mut longest = None;
        for (outages, outage) in (1..).zip(self.outages.iter().rev()) {
            downtime += outage.end - outage.start;
            let period = now - outage.start;
            if outages >= OUTAGES_MIN && downtime >= DOWNTIME_MIN && downtime > period / 2 {
                longest = Some(Flapping {
                    period: Duration::from_secs(period.as_secs()),
                    outages,
                    percent: (downtime.div_duration_f64(period) * 100.0).round() as u32,
                });
            }
        }
        longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of an hour at which a workload counts as flapping.
    fn reported(is_down: impl Fn(u64) -> bool) -> Vec<u64> {
        let start = Instant::now();
        let mut downtime = Downtime::default();
        let is_flapping = |second: &u64| {
            downtime.observe(start + Duration::from_secs(*second), is_down(*second));
            downtime.flapping().is_some()
        };
        (0..3600).filter(is_flapping).collect()
    }

    #[test]
    fn flapping_is_reported_without_a_gap_at_any_frequency() {
        for (down, up, first) in [(12, 3, 36), (2, 1, 44), (15, 10, 50), (55, 45, 200)] {
            let seconds = reported(|second| second % (down + up) < down);
            assert_eq!(seconds, Vec::from_iter(first..3600), "{down} s down, {up} s up");
        }
    }

    #[test]
    fn one_long_outage_or_many_short_ones_are_not_flapping() {
        assert!(reported(|second| second < 300).is_empty());
        assert!(reported(|second| second % 15 < 3).is_empty());
    }

    #[test]
    fn flapping_stops_a_minute_after_the_last_outage() {
        assert_eq!(reported(|second| second < 900 && second % 15 < 12).last(), Some(&956));
    }
}

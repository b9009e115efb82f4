//! The driver's clock: wall-clock time with small adjustments smoothed out.

use std::time::{Duration, Instant};

use proffer_master_core::Timestamp;
use proffer_units::unix_time;

/// A larger difference from wall-clock time steps the clock.
const STEP_THRESHOLD: Duration = Duration::from_secs(60);
/// A smaller difference is slewed, at 1/`SLEW_DIVISOR` of the elapsed time.
const SLEW_DIVISOR: u32 = 10;

/// Unix time that advances at about the rate of the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    started: Instant,
    started_unix: Duration,
    followed: Instant,
}

impl Clock {
    /// Starts at the current wall-clock time.
    pub fn start() -> Self {
        Self::at(Instant::now(), unix_time::now())
    }

    fn at(now: Instant, time_of_day: Duration) -> Self {
        Self {
            started: now,
            started_unix: time_of_day,
            followed: now,
        }
    }

    /// Returns the current time.
    pub fn now(&self) -> Timestamp {
        let unix = self.unix(Instant::now());
        Timestamp(u64::try_from(unix.as_millis()).unwrap_or(u64::MAX))
    }

    fn unix(&self, now: Instant) -> Duration {
        self.started_unix + now.duration_since(self.started)
    }

    /// Returns the time until `then`, or zero if it has passed.
    pub fn until(&self, then: Timestamp) -> Duration {
        Duration::from_millis(then.0).saturating_sub(self.unix(Instant::now()))
    }

    /// Adjusts towards wall-clock time. Returns true if the clock was stepped, as after a large adjustment or a
    /// suspend.
    pub fn follow(&mut self) -> bool {
        self.follow_to(Instant::now(), unix_time::now())
    }

    fn follow_to(&mut self, now: Instant, time_of_day: Duration) -> bool {
        let own = self.unix(now);
        let difference = own.abs_diff(time_of_day);
        if difference > STEP_THRESHOLD {
            *self = Self::at(now, time_of_day);
            return true;
        }
        let step = difference.min(now.duration_since(self.followed) / SLEW_DIVISOR);
        self.followed = now;
        if own < time_of_day {
            self.started_unix += step;
        } else {
            self.started_unix = self.started_unix.saturating_sub(step);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_small_difference_is_made_up_for_without_a_jump() {
        let begin = Instant::now();
        for (set_to, after_ten_seconds, in_the_end) in [(1030, 1011, 1330), (970, 1009, 1270)] {
            let mut clock = Clock::at(begin, seconds(1000));
            // The wall clock is stepped.
            assert!(!clock.follow_to(begin, seconds(set_to)));
            assert!(!clock.follow_to(begin + seconds(10), seconds(set_to + 10)));
            assert_eq!(clock.unix(begin + seconds(10)), seconds(after_ten_seconds));
            assert!(!clock.follow_to(begin + seconds(300), seconds(set_to + 300)));
            assert_eq!(clock.unix(begin + seconds(300)), seconds(in_the_end));
        }
    }

    #[test]
    fn a_clock_that_was_far_off_is_set() {
        let begin = Instant::now();
        let mut clock = Clock::at(begin, seconds(0));
        assert!(clock.follow_to(begin + seconds(5), seconds(1_700_000_000)));
        assert!(!clock.follow_to(begin + seconds(6), seconds(1_700_000_001)));
        assert_eq!(clock.unix(begin + seconds(6)), seconds(1_700_000_001));
        assert!(clock.follow_to(begin + seconds(7), seconds(1_600_000_000)));
        assert_eq!(clock.unix(begin + seconds(7)), seconds(1_600_000_000));
    }
}

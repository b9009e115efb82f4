//! The driver's clock: the time of day, without its jumps.

use std::time::{Duration, Instant};

use proffer_master_core::Timestamp;
use proffer_units::unix_time;

/// By more than this the clock does not differ from the time of day for long: it has to be set.
const DIFFERENCE_MAX: Duration = Duration::from_secs(60);
/// A smaller difference is made up for by running faster or slower by this part.
const PACE: u32 = 10;

/// Unix time that moves forward at about the pace of the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    started: Instant,
    started_unix: Duration,
    followed: Instant,
}

impl Clock {
    /// Begins with the time of day.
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

    /// Now.
    pub fn now(&self) -> Timestamp {
        let unix = self.unix(Instant::now());
        Timestamp(u64::try_from(unix.as_millis()).unwrap_or(u64::MAX))
    }

    fn unix(&self, now: Instant) -> Duration {
        self.started_unix + now.duration_since(self.started)
    }

    /// How long it is until then; nothing where it has passed.
    pub fn until(&self, then: Timestamp) -> Duration {
        Duration::from_millis(then.0).saturating_sub(self.unix(Instant::now()))
    }

    /// Follows the time of day. True where that was set far ahead or back, or the machine slept: the clock jumps with it.
    pub fn follow(&mut self) -> bool {
        self.follow_to(Instant::now(), unix_time::now())
    }

    fn follow_to(&mut self, now: Instant, time_of_day: Duration) -> bool {
        let own = self.unix(now);
        let difference = own.abs_diff(time_of_day);
        if difference > DIFFERENCE_MAX {
            *self = Self::at(now, time_of_day);
            return true;
        }
        let step = difference.min(now.duration_since(self.followed) / PACE);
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
            // The time of day is set at once.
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

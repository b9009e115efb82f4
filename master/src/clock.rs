//! The clock of the master's event loop: wall-clock time with small adjustments smoothed out.
//!
//! The master's timeouts must not jump when NTP adjusts the system clock slightly.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_master_core::Timestamp;
use proffer_units::unix_time;

/// If this clock differs from wall-clock time by more than this, it is set to wall-clock time at once (stepped).
const STEP_THRESHOLD: Duration = Duration::from_secs(60);
/// A smaller difference is corrected gradually (slewed), at 1/`SLEW_DIVISOR` of the elapsed time.
const SLEW_DIVISOR: u32 = 10;

/// Unix time that advances at about the rate of the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    started: Instant,
    started_unix: Duration,
    last_sync: Instant,
}

impl Clock {
    /// Starts at the current wall-clock time.
    pub fn start() -> Self {
        Self::at(Instant::now(), unix_time::now())
    }

    fn at(now: Instant, wall_clock: Duration) -> Self {
        Self {
            started: now,
            started_unix: wall_clock,
            last_sync: now,
        }
    }

    pub fn now(&self) -> Timestamp {
        let unix = self.unix(Instant::now());
        Timestamp(u64::try_from(unix.as_millis()).unwrap_or(u64::MAX))
    }

    fn unix(&self, now: Instant) -> Duration {
        self.started_unix + now.duration_since(self.started)
    }

    /// Returns the time until `deadline`, or zero if it has passed.
    pub fn until(&self, deadline: Timestamp) -> Duration {
        Duration::from_millis(deadline.0).saturating_sub(self.unix(Instant::now()))
    }

    /// Adjusts towards wall-clock time. Returns true if the clock was stepped, as after a large adjustment or a
    /// suspend.
    pub fn sync(&mut self) -> bool {
        self.sync_to(Instant::now(), unix_time::now())
    }

    fn sync_to(&mut self, now: Instant, wall_clock: Duration) -> bool {
        let current = self.unix(now);
        let difference = current.abs_diff(wall_clock);
        if difference > STEP_THRESHOLD {
            *self = Self::at(now, wall_clock);
            return true;
        }
        let step = difference.min(now.duration_since(self.last_sync) / SLEW_DIVISOR);
        self.last_sync = now;
        if current < wall_clock {
            self.started_unix += step;
        } else {
            self.started_unix = self.started_unix.saturating_sub(step);
        }
        false
    }
}

/// The [`Clock`] of the current or last leader, as this master knows it.
#[derive(Debug, Default)]
pub struct LeaderClock(Mutex<Option<(Instant, u64)>>);

impl LeaderClock {
    /// Records the leader's time, in milliseconds since the Unix epoch. An older leader does not report it.
    pub fn set(&self, now_ms: Option<u64>) {
        *self.0.lock() = now_ms.map(|now_ms| (Instant::now(), now_ms));
    }

    /// Returns the leader's time, or the local time if that is unknown.
    pub fn now_ms(&self) -> u64 {
        match *self.0.lock() {
            Some((set_at, leader_ms)) => leader_ms.saturating_add(set_at.elapsed().as_millis() as u64),
            None => unix_time::now().as_millis() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_small_difference_is_slewed() {
        let begin = Instant::now();
        for (set_to, after_ten_seconds, in_the_end) in [(1030, 1011, 1330), (970, 1009, 1270)] {
            let mut clock = Clock::at(begin, seconds(1000));
            // The wall clock is stepped.
            assert!(!clock.sync_to(begin, seconds(set_to)));
            assert!(!clock.sync_to(begin + seconds(10), seconds(set_to + 10)));
            assert_eq!(clock.unix(begin + seconds(10)), seconds(after_ten_seconds));
            assert!(!clock.sync_to(begin + seconds(300), seconds(set_to + 300)));
            assert_eq!(clock.unix(begin + seconds(300)), seconds(in_the_end));
        }
    }

    #[test]
    fn a_large_difference_is_stepped() {
        let begin = Instant::now();
        let mut clock = Clock::at(begin, seconds(0));
        assert!(clock.sync_to(begin + seconds(5), seconds(1_700_000_000)));
        assert!(!clock.sync_to(begin + seconds(6), seconds(1_700_000_001)));
        assert_eq!(clock.unix(begin + seconds(6)), seconds(1_700_000_001));
        assert!(clock.sync_to(begin + seconds(7), seconds(1_600_000_000)));
        assert_eq!(clock.unix(begin + seconds(7)), seconds(1_600_000_000));
    }
}

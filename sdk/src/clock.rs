//! A monotonic clock for schedulers whose state machines take the time as an argument.

use proffer_units::unix_time;
use tokio::time::Instant;

/// Unix time that never goes backwards within a process, even if the system clock is set back.
#[derive(Debug)]
pub struct Clock {
    started: Instant,
    started_ms: u64,
}

impl Clock {
    /// Starts the clock at the current system time.
    pub fn start() -> Self {
        Self {
            started: Instant::now(),
            started_ms: unix_time::now().as_millis() as u64,
        }
    }

    /// The current Unix time in milliseconds.
    pub fn now(&self) -> u64 {
        self.started_ms + self.started.elapsed().as_millis() as u64
    }
}

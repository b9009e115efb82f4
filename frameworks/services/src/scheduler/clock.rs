//! A monotonic clock for the plan.

use std::time::Duration;

use proffer_units::unix_time;
use tokio::time::Instant;

use crate::plan::Millis;

/// Unix time in milliseconds that never goes backwards within a process.
#[derive(Debug)]
pub(super) struct Clock {
    begun: Instant,
    begun_ms: Millis,
}

impl Clock {
    pub(super) fn new() -> Self {
        let since_epoch = unix_time::now();
        Self {
            begun: Instant::now(),
            begun_ms: whole_millis(since_epoch),
        }
    }

    pub(super) fn now(&self) -> Millis {
        self.begun_ms + whole_millis(self.begun.elapsed())
    }
}

fn whole_millis(duration: Duration) -> Millis {
    Millis::try_from(duration.as_millis()).unwrap_or(Millis::MAX)
}

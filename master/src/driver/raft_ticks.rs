//! The raft tick timer.
//!
//! Heartbeats depend on ticks, so the master's event loop ticks between inputs even under load. Missed ticks are
//! skipped: a pause of this process must not look like a silent leader.

use std::time::Duration;

use tokio::time::Instant;

/// The interval between ticks. The election timeout is 10 to 20 ticks.
pub(super) const PERIOD: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Ticks {
    next: Instant,
}

impl Ticks {
    pub(super) fn start() -> Self {
        Ticks { next: Instant::now() }
    }

    pub(super) fn next(&self) -> Instant {
        self.next
    }

    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.next
    }

    /// Consumes a tick if one is due.
    pub(super) fn take(&mut self) -> bool {
        let now = Instant::now();
        if now < self.next {
            return false;
        }
        self.next += PERIOD;
        if self.next <= now {
            self.next = now + PERIOD;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn missed_ticks_are_skipped() {
        let mut ticks = Ticks::start();
        assert!(ticks.take() && !ticks.take());
        tokio::time::advance(PERIOD * 3 / 2).await;
        assert!(ticks.is_due() && ticks.take() && !ticks.take());
        tokio::time::advance(PERIOD / 2).await;
        assert!(ticks.take());
        tokio::time::advance(PERIOD * 10).await;
        assert!(ticks.take() && !ticks.take());
    }
}

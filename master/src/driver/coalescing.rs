//! Coalescing of agents' messages at high rates, like the interrupt coalescing of a network card.
//!
//! Agents' messages start the cycle of status updates, offers, scheduler calls and launches. If the master's event loop
//! (the driver) takes these messages in batches, every later stage is batched too, and shares its wake-ups and system
//! calls. So the driver pauses between two polls of the queue of agents' messages, for a time that grows
//! with the message rate. It never pauses at low rates, or while there is a backlog.

use std::time::Duration;

use tokio::time::Instant;

/// The period over which the rate is measured.
const WINDOW: Duration = Duration::from_millis(100);
/// The messages per second below which there is no pause. One task causes three messages.
const RATE_MIN: f64 = 8_000.0;
/// The messages per second at which the pause reaches [`PAUSE_MAX`].
const RATE_MAX: f64 = 40_000.0;
const PAUSE_MAX: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Coalescing {
    window_start: Instant,
    /// The messages since `window_start`.
    messages: u64,
    pause: Duration,
    due_at: Instant,
}

impl Coalescing {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            window_start: now,
            messages: 0,
            pause: Duration::ZERO,
            due_at: now,
        }
    }

    /// Returns the earliest time of the next poll.
    pub(super) fn due_at(&self) -> Instant {
        self.due_at
    }

    /// Records a poll that took `messages`. `is_empty` is true if it left no backlog.
    pub(super) fn record_poll(&mut self, now: Instant, messages: u32, is_empty: bool) {
        self.messages += u64::from(messages);
        let elapsed = now - self.window_start;
        if elapsed >= WINDOW {
            let rate = self.messages as f64 / elapsed.as_secs_f64();
            self.pause = match rate < RATE_MIN {
                true => Duration::ZERO,
                false => PAUSE_MAX.mul_f64(rate.min(RATE_MAX) / RATE_MAX),
            };
            (self.window_start, self.messages) = (now, 0);
        }
        self.due_at = if is_empty { now + self.pause } else { now };
    }
}

//! Stall detection: periods in which the scheduler had no master, was paused, or was blocked by a write.
//!
//! During a stall the scheduler can neither launch tasks nor receive updates, so the time does not count towards the
//! timeouts of instances and updates.

use std::time::Duration;

use proffer_sdk::Sender;

use super::Message;
use crate::plan::Millis;

/// The heartbeat interval of the event loop.
const HEARTBEAT: Duration = Duration::from_millis(500);

/// A longer gap between heartbeats is a stall.
const STALL_MS: Millis = 2_000;

/// Sends heartbeats to the scheduler until it stops.
pub(crate) async fn heartbeats(sender: Sender<Message>) {
    while sender.send_bounded(Message::Heartbeat).await.is_ok() {
        tokio::time::sleep(HEARTBEAT).await;
    }
}

/// When the event loop last ran, and whether it had a master.
#[derive(Debug)]
pub(super) struct StallDetector {
    last_run_at: Millis,
    connected: bool,
}

impl StallDetector {
    pub(super) fn new(now: Millis) -> Self {
        Self {
            last_run_at: now,
            connected: false,
        }
    }

    /// Records that the event loop runs. Returns the time since the last call if the scheduler was stalled or had no
    /// master in that time.
    pub(super) fn check(&mut self, now: Millis, connected: bool) -> Option<Millis> {
        let gap = now.saturating_sub(self.last_run_at);
        let is_stall = !self.connected || gap >= STALL_MS;
        (self.last_run_at, self.connected) = (now, connected);
        is_stall.then_some(gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_a_master_or_without_heartbeats_is_a_stall() {
        let mut stalls = StallDetector::new(0);
        let checks = [(300, true), (800, true), (9_000, true), (9_100, false), (9_400, true)];
        let stall_times = checks.map(|(now, connected)| stalls.check(now, connected));
        assert_eq!(stall_times, [Some(300), None, Some(8_200), None, Some(300)]);
    }
}

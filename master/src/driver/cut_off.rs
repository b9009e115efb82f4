//! Detection of a leader that only the other masters can reach.
//!
//! A *caller* is an authenticated agent or client. Silence alone proves nothing, because a cluster may be idle. So the
//! leader counts as cut off only if it hears from no caller while a follower keeps redirecting callers to it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// The minimum time without any caller at the leader. A connected agent sends at least a ping every 3 s.
const SILENCE_MIN: Duration = Duration::from_secs(5);
/// A redirect that is reported this soon after a contact may belong to that contact.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(2);
/// The minimum duration of the redirects. A caller that can reach the leader arrives sooner.
const REDIRECTS_DURATION_MIN: Duration = Duration::from_secs(1);
/// The same, if agents were connected before the silence. They take up to 8 s to notice that the leader is gone.
const REDIRECTS_DURATION_AFTER_AGENTS_MIN: Duration = Duration::from_millis(400);
/// Redirects that are further apart are unrelated. An agent retries at least every 5 s.
const REDIRECTS_GAP_MAX: Duration = Duration::from_secs(8);
/// After a transfer, a master starts none in later terms for this long, unless it has served agents again. So a
/// misconfigured client cannot keep moving the leadership.
const COOLDOWN: Duration = Duration::from_secs(600);

/// The contacts with callers, which the transport records and the driver collects.
#[derive(Debug, Default)]
pub struct CallerActivity {
    has_contact: AtomicBool,
    redirects: AtomicU64,
}

impl CallerActivity {
    /// Records that data has arrived from a caller.
    pub fn record_contact(&self) {
        self.has_contact.store(true, Ordering::Relaxed);
    }

    /// Records that a caller was redirected to the leader.
    pub fn record_redirect(&self) {
        self.redirects.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn take_contact(&self) -> bool {
        self.has_contact.swap(false, Ordering::Relaxed)
    }

    /// Returns the number of redirects since startup.
    pub(super) fn redirects(&self) -> u64 {
        self.redirects.load(Ordering::Relaxed)
    }
}

/// The state that decides whether the leader is cut off.
#[derive(Debug)]
pub(super) struct CutOffDetector {
    elected_at: Instant,
    last_contact: Instant,
    /// True if agents were connected at the last contact.
    had_agents: bool,
    /// The first and the last redirect that no contact has followed.
    redirects: Option<(Instant, Instant)>,
    last_transfer: Option<Instant>,
}

impl CutOffDetector {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            elected_at: now,
            last_contact: now,
            had_agents: false,
            redirects: None,
            last_transfer: None,
        }
    }

    pub(super) fn elected(&mut self, now: Instant) {
        self.elected_at = now;
        self.contact(now, false);
    }

    pub(super) fn contact(&mut self, now: Instant, has_agents: bool) {
        (self.last_contact, self.had_agents, self.redirects) = (now, has_agents, None);
        if has_agents {
            self.last_transfer = None;
        }
    }

    /// Records that a follower has redirected a caller. Returns true if the leadership should move to that follower.
    pub(super) fn redirected(&mut self, now: Instant) -> bool {
        let silence = now - self.last_contact;
        let is_cooling_down = |transfer| transfer < self.elected_at && now - transfer < COOLDOWN;
        if silence < REPORT_DELAY_MAX || self.last_transfer.is_some_and(is_cooling_down) {
            return false;
        }
        let related = self.redirects.filter(|(_, last)| now - *last <= REDIRECTS_GAP_MAX);
        let first = related.map_or(now, |(first, _)| first);
        let duration_min = match self.had_agents {
            true => REDIRECTS_DURATION_AFTER_AGENTS_MIN,
            false => REDIRECTS_DURATION_MIN,
        };
        if silence < SILENCE_MIN || now - first < duration_min {
            self.redirects = Some((first, now));
            return false;
        }
        (self.redirects, self.last_transfer) = (None, Some(now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs events of the form `SECONDS:EVENT`, and returns the times of the transfers.
    fn transfers(script: &str) -> Vec<u64> {
        let start = Instant::now();
        let mut detector = CutOffDetector::new(start);
        let mut transfers = Vec::new();
        for (seconds, event) in script.split(' ').filter_map(|step| step.split_once(':')) {
            let seconds = seconds.parse().unwrap();
            let now = start + Duration::from_secs(seconds);
            match event {
                "elected" => detector.elected(now),
                "client" | "agent" => detector.contact(now, event == "agent"),
                _ => transfers.extend(detector.redirected(now).then_some(seconds)),
            }
        }
        transfers
    }

    #[test]
    fn a_silent_leader_transfers_leadership_while_redirects_continue() {
        assert_eq!(
            transfers("10:agent 11:redirect 13:redirect 14:redirect 15:redirect"),
            [15]
        );
        assert_eq!(transfers("60:redirect 61:redirect"), [61]);
    }

    #[test]
    fn an_idle_leader_stays_if_redirected_callers_arrive() {
        assert_eq!(transfers("60:redirect 60:client 66:redirect 66:client"), [0; 0]);
        assert_eq!(transfers("60:client 60:redirect 66:redirect 66:client"), [0; 0]);
        assert_eq!(transfers("60:redirect 120:redirect 180:redirect"), [0; 0]);
    }

    #[test]
    fn a_leader_with_an_agent_stays_whatever_a_client_does() {
        let script = "3:agent 4:redirect 5:redirect 6:redirect 6:agent 8:redirect 9:redirect 9:agent 12:redirect";
        assert_eq!(transfers(script), [0; 0]);
    }

    #[test]
    fn a_failed_transfer_is_retried() {
        assert_eq!(transfers("60:redirect 61:redirect 62:redirect 63:redirect"), [61, 63]);
    }

    #[test]
    fn a_second_transfer_needs_agents_or_the_end_of_the_cooldown() {
        let again = |between| {
            transfers(&format!(
                "60:redirect 61:redirect 70:elected {between} 90:redirect 91:redirect 700:redirect 701:redirect"
            ))
        };
        assert_eq!(again("80:client"), [61, 701]);
        assert_eq!(again("80:agent"), [61, 91, 701]);
    }
}

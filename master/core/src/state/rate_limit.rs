//! Rate limits, as token buckets.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::roles;

use super::time::Timestamp;

/// One event per `interval`, after up to `burst` events at once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RateLimit {
    pub(crate) burst: u32,
    pub(crate) interval: Duration,
}

impl RateLimit {
    /// Takes a token from a bucket, or returns false if it is empty. `full_at` is the time at which the bucket will be
    /// full again.
    pub(crate) fn try_take(self, full_at: &mut Timestamp, now: Timestamp) -> bool {
        let next = (*full_at).max(now).plus(self.interval);
        let allowed = next.since(now) <= self.interval * self.burst;
        if allowed {
            *full_at = next;
        }
        allowed
    }
}

/// One token bucket for each team. Only those that are not full are stored.
#[derive(Debug, Clone, Default)]
pub(crate) struct TeamBuckets(BTreeMap<String, Timestamp>);

impl TeamBuckets {
    /// Returns the bucket of a role's team, for [`RateLimit::try_take`]. Events without a role share one.
    pub(crate) fn of(&mut self, role: Option<&str>, now: Timestamp) -> &mut Timestamp {
        self.0.retain(|_, full_at| *full_at > now);
        let team = roles::team(role.unwrap_or_default());
        self.0.entry(team.to_owned()).or_default()
    }
}

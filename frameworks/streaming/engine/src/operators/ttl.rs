//! The time to live (TTL) of state entries, measured in processing time with a resolution of seconds. An entry never
//! expires early, but may expire late by up to 3 s plus 1/64 of the TTL.

/// The timestamp that marks a deleted entry.
pub(crate) const DELETED: u32 = 0;
/// The timestamp of an entry that was stored without one. It is set to the current time at the next scan.
pub(crate) const UNKNOWN: u32 = 1;

/// The TTL clock, which also schedules the scans for expired entries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expiry {
    ttl: u32,
    now: u32,
    next_scan: u32,
}

impl Expiry {
    /// The TTL is at least one second.
    pub(crate) fn new(ttl_ms: i64) -> Expiry {
        Expiry {
            ttl: u32::try_from(ttl_ms / 1_000).unwrap_or(u32::MAX).max(1),
            now: UNKNOWN + 1,
            next_scan: 0,
        }
    }

    /// Advances the clock to `now_ms`. Returns the time at which to call this method again. Both are in milliseconds
    /// since the Unix epoch.
    pub(crate) fn clock(&mut self, now_ms: i64) -> i64 {
        let now = u32::try_from(now_ms / 1_000).unwrap_or(self.now);
        self.now = self.now.max(now);
        now_ms.saturating_add(1_000)
    }

    /// The current time in seconds.
    pub(crate) fn now(&self) -> u32 {
        self.now
    }

    /// Returns the cutoff if a scan is due: entries with this timestamp or an older one have expired.
    pub(crate) fn cutoff(&mut self) -> Option<u32> {
        if self.now < self.next_scan {
            return None;
        }
        self.next_scan = self.now.saturating_add((self.ttl / 64).max(1));
        // Timestamps are truncated to seconds, and the clock lags by up to a second.
        let cutoff = self.now.saturating_sub(self.ttl).saturating_sub(2);
        Some(cutoff).filter(|cutoff| *cutoff > UNKNOWN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_never_expires_early() {
        let mut expiry = Expiry::new(10_000);
        assert_eq!(expiry.clock(100_999), 101_999);
        assert_eq!((expiry.now(), expiry.cutoff()), (100, Some(88)));
        assert_eq!(expiry.cutoff(), None);
        expiry.clock(101_000);
        assert_eq!(expiry.cutoff(), Some(89));
    }
}

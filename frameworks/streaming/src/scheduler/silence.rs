//! Temporary exclusion of unresponsive agents, on which workers or launches have timed out.
//!
//! The masters keep offering such an agent until they mark it unreachable, more than a minute later. Until then jobs
//! prefer other agents. Each further timeout doubles the exclusion, and any update from the agent ends it.

use std::collections::BTreeMap;

use super::record::Millis;

/// The initial and maximum exclusion period.
const EXCLUSION_MS: Millis = 30_000;
const EXCLUSION_MAX_MS: Millis = 600_000;
/// Timeouts on one agent within this interval count as one.
const DEBOUNCE_MS: Millis = 1_000;
/// An agent is forgotten this long after its exclusion ends, because it may no longer exist.
const RETENTION_MS: Millis = 3_600_000;

/// The temporarily excluded agents.
#[derive(Debug, Default)]
pub struct SilentAgents(BTreeMap<String, Exclusion>);

#[derive(Debug)]
struct Exclusion {
    excluded_at: Millis,
    until: Millis,
    duration_ms: Millis,
}

impl SilentAgents {
    /// Excludes an agent after a timeout.
    pub fn exclude(&mut self, now: Millis, agent_id: &str) {
        self.0
            .retain(|_, exclusion| now.saturating_sub(exclusion.until) < RETENTION_MS);
        let previous = self.0.get(agent_id);
        if previous.is_some_and(|previous| now.saturating_sub(previous.excluded_at) < DEBOUNCE_MS) {
            return;
        }
        let duration_ms = previous.map_or(EXCLUSION_MS, |previous| {
            (previous.duration_ms * 2).min(EXCLUSION_MAX_MS)
        });
        let exclusion = Exclusion {
            excluded_at: now,
            until: now + duration_ms,
            duration_ms,
        };
        self.0.insert(agent_id.to_owned(), exclusion);
    }

    /// Ends an agent's exclusion after a sign of life.
    pub fn clear(&mut self, agent_id: &str) {
        self.0.remove(agent_id);
    }

    /// Returns true if the agent is excluded.
    pub fn is_excluded(&self, now: Millis, agent_id: &str) -> bool {
        self.0.get(agent_id).is_some_and(|exclusion| now < exclusion.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresponsive_agent_is_excluded_with_backoff() {
        let mut silent = SilentAgents::default();
        let mut now = 0;
        for duration_ms in [30_000, 60_000, 120_000, 240_000, 480_000, 600_000, 600_000] {
            silent.exclude(now, "a");
            silent.exclude(now + 10, "a");
            assert!(silent.is_excluded(now + duration_ms - 1, "a") && !silent.is_excluded(now + duration_ms, "a"));
            assert!(!silent.is_excluded(now, "b"));
            now += duration_ms;
        }
        silent.exclude(now, "a");
        silent.clear("a");
        assert!(!silent.is_excluded(now, "a"));
        silent.exclude(now, "a");
        assert!(!silent.is_excluded(now + 30_000, "a"), "the backoff is reset");
    }
}

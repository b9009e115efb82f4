//! Release times of task resources, for measuring offer latency.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use tokio::time::Instant;

/// For each agent, the times at which tasks released their resources, in order. All tasks have the same size.
#[derive(Debug, Default)]
pub struct ReleaseTimes {
    agents: Vec<Mutex<VecDeque<Instant>>>,
}

impl ReleaseTimes {
    pub fn of(agents: usize) -> Self {
        ReleaseTimes {
            agents: (0..agents).map(|_| Mutex::default()).collect(),
        }
    }

    /// Records a release, just before the agent reports the terminal update.
    pub(super) fn put(&self, agent: usize, at: Instant) {
        if let Some(shares) = self.agents.get(agent) {
            shares.lock().unwrap_or_else(PoisonError::into_inner).push_back(at);
        }
    }

    /// Takes the release times of `count` offered task slots, oldest first. Slots that were never used have none.
    pub(super) fn take(&self, agent: usize, count: usize) -> Vec<Instant> {
        let Some(shares) = self.agents.get(agent) else {
            return Vec::new();
        };
        let mut shares = shares.lock().unwrap_or_else(PoisonError::into_inner);
        let count = count.min(shares.len());
        shares.drain(..count).collect()
    }
}

/// The host name of the agent with this number.
pub(super) fn hostname(agent: usize) -> String {
    format!("simulated-{agent}")
}

/// The inverse of [`hostname`].
pub(super) fn number(hostname: &str) -> Option<usize> {
    hostname.strip_prefix("simulated-")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn shares_are_offered_in_the_order_in_which_they_became_free() {
        let freed = ReleaseTimes::of(2);
        let (early, late) = (Instant::now(), Instant::now() + std::time::Duration::from_secs(1));
        freed.put(1, early);
        freed.put(1, late);
        assert_eq!(freed.take(0, 5), []);
        assert_eq!(freed.take(1, 1), [early]);
        assert_eq!(freed.take(1, 5), [late]);
        assert_eq!(number(&hostname(7)), Some(7));
    }
}

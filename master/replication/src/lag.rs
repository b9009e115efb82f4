//! Detection of followers that lag for long.
//!
//! The number of missing entries proves little, because every follower of a busy leader lacks some. So the leader
//! measures how long a follower takes to reach a *target*, which is the commit index of an earlier time.

use std::collections::BTreeMap;

/// The followers that lack committed entries.
#[derive(Debug, Default)]
pub(crate) struct Lags(BTreeMap<u64, Lag>);

#[derive(Debug, Clone, Copy)]
struct Lag {
    target: u64,
    /// The ticks since the target was set.
    target_ticks: usize,
    /// The ticks since the follower last reached a target in time.
    ticks: usize,
}

impl Lags {
    /// Advances one tick. `matched` has the id of each follower, and the highest index that it has stored.
    pub(crate) fn tick(&mut self, matched: impl Iterator<Item = (u64, u64)>, committed: u64, timeout_ticks: usize) {
        let start = |ticks| Lag {
            target: committed,
            target_ticks: 0,
            ticks,
        };
        let advance = |(id, matched): (u64, u64)| {
            let lag = match self.0.get(&id) {
                Some(lag) if matched < lag.target => Lag {
                    target: lag.target,
                    target_ticks: lag.target_ticks + 1,
                    ticks: lag.ticks + 1,
                },
                Some(lag) if lag.target_ticks >= timeout_ticks => start(lag.ticks + 1),
                _ => start(0),
            };
            (id, lag)
        };
        self.0 = matched.filter(|(_, index)| *index < committed).map(advance).collect();
    }

    /// Returns for how many ticks a follower has lagged, once that is at least the timeout.
    pub(crate) fn behind_ticks(&self, id: u64, timeout_ticks: usize) -> Option<usize> {
        self.0
            .get(&id)
            .map(|lag| lag.ticks)
            .filter(|ticks| *ticks >= timeout_ticks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commits one entry in each tick, and returns the ticks in which a follower with this delay counts as behind.
    fn ticks_behind(delay_ticks: u64) -> Vec<u64> {
        let mut lags = Lags::default();
        let is_behind = |now: &u64| {
            lags.tick([(2, now.saturating_sub(delay_ticks))].into_iter(), *now, 10);
            lags.behind_ticks(2, 10).is_some()
        };
        (1..100).filter(is_behind).collect()
    }

    #[test]
    fn a_follower_with_a_short_delay_is_never_behind() {
        assert_eq!(ticks_behind(9), [0; 0]);
    }

    #[test]
    fn a_follower_with_a_long_delay_stays_behind_although_it_makes_progress() {
        assert_eq!(ticks_behind(15), Vec::from_iter(11..100));
    }
}

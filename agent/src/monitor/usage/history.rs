//! A time series of the last 30 minutes, with about 30 seconds between points.

use std::collections::VecDeque;

use serde::Serialize;

const RETENTION_MS: u64 = 30 * 60_000;
/// The minimum time between retained points. Samples arrive with the master's pings, about every 15 seconds, so every
/// second sample is retained.
const SPACING_MS: u64 = 25_000;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Point<T> {
    /// Milliseconds since the Unix epoch.
    at_ms: u64,
    #[serde(flatten)]
    value: T,
}

/// The points, oldest first.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct History<T>(VecDeque<Point<T>>);

impl<T> Default for History<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T: Copy> History<T> {
    /// Adds a point. The last point is always the latest sample; earlier ones are thinned out.
    pub(super) fn push(&mut self, at_ms: u64, value: T) {
        let points = &mut self.0;
        if let [.., before, last] = points.make_contiguous()
            && last.at_ms < before.at_ms + SPACING_MS
        {
            points.pop_back();
        }
        points.push_back(Point { at_ms, value });
        while points.front().is_some_and(|first| first.at_ms + RETENTION_MS < at_ms) {
            points.pop_front();
        }
    }

    pub(super) fn last(&self) -> Option<T> {
        self.0.back().map(|point| point.value)
    }

    pub(crate) fn latest(&self) -> Self {
        Self(self.0.back().copied().into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(history: &History<u8>) -> Vec<u64> {
        history.0.iter().map(|point| point.at_ms / 1000).collect()
    }

    #[test]
    fn all_points_except_the_latest_keep_the_minimum_spacing() {
        let mut history = History::default();
        for seconds in [0, 15, 30, 45] {
            history.push(seconds * 1000, 0);
        }
        assert_eq!(times(&history), [0, 30, 45]);
        history.push(60_000, 0);
        assert_eq!(times(&history), [0, 30, 60]);
        assert_eq!(times(&history.latest()), [60]);
    }

    #[test]
    fn half_an_hour_is_kept() {
        let mut history = History::default();
        for seconds in (0..7200).step_by(5) {
            history.push(seconds * 1000, 0);
        }
        let times = times(&history);
        assert!(times[0] >= 7195 - 1800 && times.len() > 55, "{times:?}");
        assert!(times.len() < 75, "{times:?}");
    }
}

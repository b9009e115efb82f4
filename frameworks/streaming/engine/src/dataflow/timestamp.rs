//! The timestamps of the dataflow: a pair of an *epoch* (the interval between two snapshots) and a watermark. One
//! timestamp is at most another only if that holds for both components (the product order).
//!
//! A *frontier* is the set of lower bounds on the timestamps that can still arrive, as tracked by the `timely` library.
//! The frontier's lowest epoch triggers snapshots, and its lowest watermark fires windows, independently of each other.
//! A lexicographic order would be wrong: for the frontier {(5, 100), (6, 50)} it would report the watermark 100 instead
//! of 50.

use serde::{Deserialize, Serialize};
use timely::order::PartialOrder;
use timely::progress::Timestamp;
use timely::progress::frontier::MutableAntichain;
use timely::progress::timestamp::{PathSummary, Refines};

use crate::batch::{BEGINNING, END, EventTime};

/// A dataflow timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Time {
    /// The epoch, which identifies the snapshot.
    pub epoch: u64,
    /// Rows with this or a later dataflow timestamp have an event time after the watermark, unless they are late.
    pub watermark: EventTime,
}

impl PartialOrder for Time {
    fn less_equal(&self, other: &Time) -> bool {
        self.epoch <= other.epoch && self.watermark <= other.watermark
    }
}

/// The identity path summary: these dataflows have no loops that would change a timestamp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unchanged;

impl PartialOrder for Unchanged {
    fn less_equal(&self, _: &Unchanged) -> bool {
        true
    }
}

impl PathSummary<Time> for Unchanged {
    fn results_in(&self, time: &Time) -> Option<Time> {
        Some(*time)
    }

    fn followed_by(&self, _: &Unchanged) -> Option<Unchanged> {
        Some(Unchanged)
    }
}

impl Timestamp for Time {
    type Summary = Unchanged;

    fn minimum() -> Time {
        Time {
            epoch: 0,
            watermark: BEGINNING,
        }
    }
}

/// A dataflow is nested directly in its worker's scope, whose timestamp is `()`.
impl Refines<()> for Time {
    fn to_inner((): ()) -> Time {
        Time::minimum()
    }

    fn to_outer(self) {}

    fn summarize(_: Unchanged) {}
}

/// The lowest epoch and the lowest watermark in the input frontiers. If all are empty, these are `u64::MAX` and
/// [`END`].
pub(super) fn min_frontier(frontiers: &[MutableAntichain<Time>]) -> Time {
    let mut min = Time {
        epoch: u64::MAX,
        watermark: END,
    };
    for frontier in frontiers {
        for time in frontier.frontier().iter() {
            min.epoch = min.epoch.min(time.epoch);
            min.watermark = min.watermark.min(time.watermark);
        }
    }
    min
}

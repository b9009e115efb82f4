//! The timestamps of the dataflow: an epoch and a watermark, under the product order.
//!
//! The lowest epoch of a frontier drives snapshots, and its lowest watermark drives windows. Neither waits for the
//! other. A lexicographic order would be wrong: for the frontier {(5, 100), (6, 50)} it would report the watermark 100.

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
    /// All rows with this or a later timestamp are newer in event time, or late.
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
    let times = frontiers
        .iter()
        .flat_map(|frontier| frontier.frontier().iter().copied().collect::<Vec<_>>());
    times.fold(
        Time {
            epoch: u64::MAX,
            watermark: END,
        },
        |min_frontier, time| Time {
            epoch: min_frontier.epoch.min(time.epoch),
            watermark: min_frontier.watermark.min(time.watermark),
        },
    )
}

//! How far a scheduler has come with the updates that it was sent.
//!
//! An agent repeats an update until it is acknowledged. A scheduler that is only slow has the first copy still before it. A second one
//! would slow it further, and so cause more repeats.

use std::time::Duration;

use crate::ground::time::Timestamp;

/// A scheduler that has come no further for so long may have lost what it was sent.
const STALLED: Duration = Duration::from_secs(2);

/// The place of an update among those of its framework. The count wraps.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Turn(u32);

/// The updates behind the latest one that was acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backlog {
    sent: Turn,
    acknowledged: Turn,
    advanced: Option<Timestamp>,
}

impl Backlog {
    /// A new update is sent.
    pub(crate) fn push(&mut self) -> Turn {
        self.sent = Turn(self.sent.0.wrapping_add(1));
        self.sent
    }

    pub(crate) fn acknowledge(&mut self, turn: Turn, now: Timestamp) {
        if self.holds(turn) {
            (self.acknowledged, self.advanced) = (turn, Some(now));
        }
    }

    /// What was sent so far may not have arrived.
    pub(crate) fn clear(&mut self) {
        self.acknowledged = self.sent;
    }

    /// Whether the scheduler is working its way towards this update.
    pub(crate) fn is_nearing(&self, turn: Turn, now: Timestamp) -> bool {
        self.holds(turn) && self.advanced.is_some_and(|at| now.since(at) < STALLED)
    }

    fn holds(&self, turn: Turn) -> bool {
        let ahead = |turn: Turn| turn.0.wrapping_sub(self.acknowledged.0);
        (1..=ahead(self.sent)).contains(&ahead(turn))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_keep_their_order_where_the_count_wraps() {
        let mut backlog = Backlog {
            sent: Turn(u32::MAX - 2),
            ..Backlog::default()
        };
        backlog.clear();
        let (turns, now) = ([(); 4].map(|()| backlog.push()), Timestamp(1));
        backlog.acknowledge(turns[1], now);
        backlog.acknowledge(turns[0], now);
        let nearing = turns.map(|turn| backlog.is_nearing(turn, now));
        assert_eq!(nearing, [false, false, true, true]);
    }
}

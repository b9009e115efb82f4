//! Tracks this member's uncommitted proposals. An entry at the expected index may be another leader's, so proposals are
//! matched by index and term, and dropped when the term ends.

use std::collections::VecDeque;

/// The pending proposals of one term, in index order.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    term: u64,
    /// Pairs of log index and proposal number.
    waiting: VecDeque<(u64, u64)>,
}

impl Proposals {
    /// Adds a proposal, whose index must follow all earlier ones.
    pub(crate) fn add(&mut self, term: u64, index: u64, proposal: u64) {
        self.term = term;
        self.waiting.push_back((index, proposal));
    }

    /// Removes and returns the proposal that matches a committed entry.
    pub(crate) fn take(&mut self, term: u64, index: u64) -> Option<u64> {
        let (expected_index, proposal) = *self.waiting.front()?;
        if (expected_index, self.term) != (index, term) {
            return None;
        }
        self.waiting.pop_front();
        Some(proposal)
    }

    pub(crate) fn drain(&mut self) -> impl Iterator<Item = u64> {
        self.waiting.drain(..).map(|(_, proposal)| proposal)
    }
}

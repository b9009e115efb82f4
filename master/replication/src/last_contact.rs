//! Tracks the time since each member's last reply. A request does not count: a member that receives nothing
//! still sends vote requests.
//!
//! Time is counted in ticks, so a pause of this member does not count against the others. Raft's `recent_active` is
//! unsuitable, because every quorum check clears it.

use std::collections::BTreeMap;

/// Ticks since the last reply, for each member that sent one within the timeout.
#[derive(Debug, Default)]
pub(crate) struct LastContact(BTreeMap<u64, usize>);

impl LastContact {
    pub(crate) fn record_reply(&mut self, id: u64) {
        self.0.insert(id, 0);
    }

    pub(crate) fn tick(&mut self, timeout_ticks: usize) {
        self.0.retain(|_, ticks| {
            *ticks += 1;
            *ticks < timeout_ticks
        });
    }

    /// Returns the ticks since a member's last reply, or `None` after the timeout.
    pub(crate) fn silent_ticks(&self, id: u64) -> Option<usize> {
        self.0.get(&id).copied()
    }
}

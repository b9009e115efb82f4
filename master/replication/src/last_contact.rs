//! The time of the last message of each member.
//!
//! Time is counted in ticks, so a pause of this member is not held against the others. Raft's `recent_active` does not serve:
//! it is cleared at every quorum check.

use std::collections::BTreeMap;

/// Ticks since the last message, for each member that was heard within the timeout.
#[derive(Debug, Default)]
pub(crate) struct Contacts(BTreeMap<u64, usize>);

impl Contacts {
    pub(crate) fn heard(&mut self, id: u64) {
        self.0.insert(id, 0);
    }

    pub(crate) fn tick(&mut self, timeout_ticks: usize) {
        self.0.retain(|_, silent| {
            *silent += 1;
            *silent < timeout_ticks
        });
    }

    /// Ticks since the last message of a member; none after the timeout.
    pub(crate) fn silent_ticks(&self, id: u64) -> Option<usize> {
        self.0.get(&id).copied()
    }
}

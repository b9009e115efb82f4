//! Tracks the time since each member's last reply. A request does not count: a member that receives nothing
//! still sends vote requests.
//!
//! Time is counted in ticks, so a pause of this member does not count against the others. Raft's `recent_active` is
//! unsuitable, because every quorum check clears it.

use std::collections::BTreeMap;

/// The last reply of each member that sent one within the timeout.
#[derive(Debug, Default)]
pub(crate) struct LastContact(BTreeMap<u64, Contact>);

#[derive(Debug, Default)]
struct Contact {
    silent_ticks: usize,
    /// True if messages to the member were lost after the reply.
    has_lost_messages: bool,
}

impl LastContact {
    pub(crate) fn record_reply(&mut self, id: u64) {
        self.0.insert(id, Contact::default());
    }

    pub(crate) fn record_loss(&mut self, id: u64) {
        self.0.entry(id).and_modify(|contact| contact.has_lost_messages = true);
    }

    pub(crate) fn tick(&mut self, timeout_ticks: usize) {
        self.0.retain(|_, contact| {
            contact.silent_ticks += 1;
            contact.silent_ticks < timeout_ticks
        });
    }

    /// Returns the ticks since a member's last reply, or `None` after the timeout.
    pub(crate) fn silent_ticks(&self, id: u64) -> Option<usize> {
        self.0.get(&id).map(|contact| contact.silent_ticks)
    }

    /// Returns true if a member has replied within the timeout, and no message to it was lost since.
    pub(crate) fn is_connected(&self, id: u64) -> bool {
        self.0.get(&id).is_some_and(|contact| !contact.has_lost_messages)
    }
}

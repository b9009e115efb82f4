//! The registry's list of masters, with their addresses and the registry format versions (*levels*) that they support.

use std::collections::{BTreeMap, VecDeque};

use proffer_proto::internal::registry as wire;

/// The number of removed masters to retain; the oldest is evicted first. All masters must use the same value, because
/// the list is replicated.
pub const REMOVED_MEMBERS_MAX: usize = 1000;

/// Members and former members.
#[derive(Debug, Clone, Default)]
pub(crate) struct Members {
    present: BTreeMap<u64, wire::Member>,
    removed: VecDeque<u64>,
}

impl Members {
    pub(crate) fn from_wire(present: Vec<wire::Member>, removed: Vec<u64>) -> Self {
        Members {
            present: present.into_iter().map(|member| (member.id, member)).collect(),
            removed: removed.into(),
        }
    }

    pub(crate) fn present(&self) -> &BTreeMap<u64, wire::Member> {
        &self.present
    }

    /// Oldest first.
    pub(crate) fn removed(&self) -> &VecDeque<u64> {
        &self.removed
    }

    /// Adds or updates a member. A removed id cannot return.
    pub(crate) fn put(&mut self, member: &wire::Member) {
        if !self.removed.contains(&member.id) {
            self.present.insert(member.id, member.clone());
        }
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.present.remove(&id);
        if self.removed.contains(&id) {
            return;
        }
        if self.removed.len() >= REMOVED_MEMBERS_MAX {
            self.removed.pop_front();
        }
        self.removed.push_back(id);
    }
}

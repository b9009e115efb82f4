//! The address book of the masters in the raft group (its members).
//!
//! A member's address comes from the replicated registry or from the member's own messages, and the most recent one
//! wins. Addresses from messages let a new member with an empty registry reply to the leader, and let a member restart
//! at a new address.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of members known only from their own messages.
const UNREGISTERED_MAX: usize = 16;

#[derive(Debug, Default)]
struct Entry {
    address: String,
    /// The address in the registry, if there is one.
    registered: Option<String>,
    /// Notified when the member makes contact or its address changes.
    activity: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Members {
    entries: BTreeMap<u64, Entry>,
    removed: BTreeSet<u64>,
    /// The errors already logged, to avoid repeats.
    logged_errors: BTreeSet<String>,
}

/// The members and their addresses.
#[derive(Debug, Default)]
pub(super) struct AddressBook(Mutex<Members>);

impl AddressBook {
    /// Updates the addresses from the registry, and returns all known members.
    pub(super) fn set(&self, registered: BTreeMap<u64, String>) -> BTreeSet<u64> {
        let mut members = self.0.lock();
        members
            .entries
            .retain(|id, entry| entry.registered.is_none() || registered.contains_key(id));
        for (id, address) in registered {
            let entry = members.entries.entry(id).or_default();
            if entry.registered.as_ref() != Some(&address) {
                entry.registered = Some(address.clone());
                entry.move_to(address);
            }
        }
        members.entries.keys().copied().collect()
    }

    pub(super) fn set_removed(&self, removed: BTreeSet<u64>) {
        let mut members = self.0.lock();
        members.entries.retain(|id, _| !removed.contains(id));
        members.removed = removed;
    }

    pub(super) fn is_removed(&self, id: u64) -> bool {
        self.0.lock().removed.contains(&id)
    }

    /// Records the address that a member reported. Returns false if there are too many unregistered members.
    pub(super) fn record_address(&self, id: u64, address: &str) -> bool {
        let mut members = self.0.lock();
        let unregistered = members.entries.values().filter(|entry| entry.registered.is_none());
        if !members.entries.contains_key(&id) && unregistered.count() >= UNREGISTERED_MAX {
            return false;
        }
        let entry = members.entries.entry(id).or_default();
        if entry.address != address {
            entry.move_to(address.to_owned());
        }
        entry.activity.notify_one();
        true
    }

    pub(super) fn address(&self, id: u64) -> Option<String> {
        self.0.lock().entries.get(&id).map(|entry| entry.address.clone())
    }

    /// Returns a notifier for contact from the member or a change of its address.
    pub(super) fn activity(&self, id: u64) -> Arc<Notify> {
        let members = self.0.lock();
        members
            .entries
            .get(&id)
            .map(|entry| entry.activity.clone())
            .unwrap_or_default()
    }

    /// Returns true the first time that an error is seen, so that it is logged once.
    pub(super) fn is_first_occurrence(&self, error: &str) -> bool {
        let mut members = self.0.lock();
        members.logged_errors.len() < 1024 && members.logged_errors.insert(error.to_owned())
    }
}

impl Entry {
    fn move_to(&mut self, address: String) {
        self.address = address;
        self.activity.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry(members: &[(u64, &str)]) -> BTreeMap<u64, String> {
        members
            .iter()
            .map(|(id, address)| (*id, (*address).to_owned()))
            .collect()
    }

    #[test]
    fn the_later_word_counts() {
        let address_book = AddressBook::default();
        address_book.set(registry(&[(1, "a:1"), (2, "b:1")]));
        assert!(address_book.record_address(2, "b:2"));
        assert_eq!(address_book.address(2).as_deref(), Some("b:2"));
        address_book.set(registry(&[(1, "a:1"), (2, "b:1"), (3, "c:1")]));
        assert_eq!(
            address_book.address(2).as_deref(),
            Some("b:2"),
            "the registry says nothing new of it"
        );
        address_book.set(registry(&[(1, "a:1"), (2, "b:3")]));
        assert_eq!(address_book.address(2).as_deref(), Some("b:3"));
        assert_eq!(address_book.address(3), None, "it left");
    }

    #[test]
    fn a_newcomer_knows_who_spoke_to_it_but_not_any_number_of_them() {
        let address_book = AddressBook::default();
        for id in 1..=UNREGISTERED_MAX as u64 {
            assert!(address_book.record_address(id, "a:1"));
        }
        assert!(!address_book.record_address(100, "a:1"));
        assert!(address_book.record_address(1, "a:2"));
        let known = address_book.set(registry(&[(100, "d:1")]));
        assert!(known.contains(&1) && known.contains(&100));
        address_book.set_removed([1].into());
        assert!(address_book.is_removed(1) && address_book.address(1).is_none());
    }
}

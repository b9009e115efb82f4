//! A map by service id that marks each entry that is borrowed mutably, so that no change can go unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

#[derive(Clone, Debug)]
pub(crate) struct TrackedMap<V> {
    entries: BTreeMap<String, V>,
    /// It includes the ids of removed entries.
    pub(crate) marked: BTreeSet<String>,
}

impl<V> TrackedMap<V> {
    pub(crate) fn new(entries: BTreeMap<String, V>) -> Self {
        let marked = entries.keys().cloned().collect();
        Self { entries, marked }
    }

    pub(crate) fn get_mut(&mut self, id: &str) -> Option<&mut V> {
        if !self.marked.contains(id) {
            self.marked.insert(id.to_owned());
        }
        self.entries.get_mut(id)
    }

    pub(crate) fn insert(&mut self, id: String, value: V) -> Option<V> {
        self.marked.insert(id.clone());
        self.entries.insert(id, value)
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<V> {
        self.marked.insert(id.to_owned());
        self.entries.remove(id)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&String, &mut V)> {
        self.marked.extend(self.entries.keys().cloned());
        self.entries.iter_mut()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Visits all entries, and marks only those for which `change` returns true.
    pub(crate) fn change_some(&mut self, mut change: impl FnMut(&mut V) -> bool) {
        for (id, value) in &mut self.entries {
            if change(value) {
                self.marked.insert(id.clone());
            }
        }
    }

    pub(crate) fn iter_marked(&self) -> impl Iterator<Item = (&String, &V)> {
        self.marked.iter().filter_map(|id| self.entries.get_key_value(id))
    }

    pub(crate) fn for_each_marked(&mut self, mut change: impl FnMut(&mut V)) {
        for id in &self.marked {
            if let Some(value) = self.entries.get_mut(id) {
                change(value);
            }
        }
    }
}

impl<V> Deref for TrackedMap<V> {
    type Target = BTreeMap<String, V>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

//! A hash map that cannot be iterated in hash order, which keeps the master's state machine deterministic.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;

#[allow(
    clippy::disallowed_types,
    reason = "the wrapper does not expose the iteration order, which differs between processes"
)]
type Hashed<K, V> = std::collections::HashMap<K, V>;

/// A map for frequent lookups by id: a lookup hashes the id once, whereas a `BTreeMap` compares strings at each level.
#[derive(Debug, Clone)]
pub(crate) struct Lookup<K, V>(Hashed<K, V>);

impl<K, V> Default for Lookup<K, V> {
    fn default() -> Self {
        Lookup(Hashed::default())
    }
}

impl<K: Eq + Hash, V> Lookup<K, V> {
    /// Returns the previous value.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.0.insert(key, value)
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.0.remove(key)
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    /// Returns all entries, sorted by key.
    pub(crate) fn sorted(&self) -> BTreeMap<&K, &V>
    where
        K: Ord,
    {
        self.0.iter().collect()
    }

    /// Returns all values, sorted.
    pub(crate) fn values(&self) -> BTreeSet<&V>
    where
        V: Ord,
    {
        self.0.values().collect()
    }
}

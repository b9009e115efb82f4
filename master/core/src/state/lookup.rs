//! A map that is only looked into.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;

#[allow(
    clippy::disallowed_types,
    reason = "nobody can go through it in the order of its hashes, which is another in each process"
)]
type Hashed<K, V> = std::collections::HashMap<K, V>;

/// Finds what many ask for by its id: one hash instead of a comparison of texts for each level of a tree.
#[derive(Debug, Clone)]
pub(crate) struct Lookup<K, V>(Hashed<K, V>);

impl<K, V> Default for Lookup<K, V> {
    fn default() -> Self {
        Lookup(Hashed::default())
    }
}

impl<K: Eq + Hash, V> Lookup<K, V> {
    /// Gives back what was there.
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

    /// All entries, in the order of their keys.
    pub(crate) fn sorted(&self) -> BTreeMap<&K, &V>
    where
        K: Ord,
    {
        self.0.iter().collect()
    }

    /// All that is found here.
    pub(crate) fn values(&self) -> BTreeSet<&V>
    where
        V: Ord,
    {
        self.0.values().collect()
    }
}

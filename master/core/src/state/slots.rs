//! Slot arenas: dense storage with typed indices and copy-on-write snapshots.
//!
//! An index is reused after its entry is removed, so code that removes an entry must also remove every reference to it.
//!
//! A snapshot shares the entries, so it is cheap. While a snapshot exists, an entry is copied on its first write.
//! Otherwise nothing is copied.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// A typed index.
pub trait Slot: Copy + Ord + fmt::Debug {
    fn from_index(index: u32) -> Self;
    fn index(self) -> usize;
}

macro_rules! slot {
    ($(#[$doc:meta])* $visibility:vis $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $visibility struct $name(u32);

        impl Slot for $name {
            fn from_index(index: u32) -> Self {
                $name(index)
            }

            fn index(self) -> usize {
                self.0 as usize
            }
        }
    };
}

slot!(
    /// An agent that is in the registry.
    pub AgentSlot
);
slot!(
    /// A framework that is in the registry.
    pub(crate) FrameworkSlot
);
slot!(
    /// One role of one framework: the recipient of offers.
    pub FrameworkRoleSlot
);
slot!(
    /// A task that has not completed.
    pub(crate) TaskSlot
);

/// The number of entries that share one reference count.
const CHUNK: usize = 32;

/// A chunked copy-on-write array.
struct Rows<T>(Vec<Arc<[Option<Arc<T>>; CHUNK]>>);

impl<T> Default for Rows<T> {
    fn default() -> Self {
        Rows(Vec::new())
    }
}

impl<T> Clone for Rows<T> {
    fn clone(&self) -> Self {
        Rows(self.0.clone())
    }
}

impl<T> Rows<T> {
    #[inline]
    fn get(&self, index: usize) -> Option<&T> {
        self.0.get(index / CHUNK)?[index % CHUNK].as_deref()
    }

    fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        let rows = self.0.iter().flat_map(|chunk| chunk.iter()).enumerate();
        rows.filter_map(|(index, row)| Some((index, row.as_deref()?)))
    }
}

impl<T: Clone> Rows<T> {
    #[inline]
    fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        let chunk = self.0.get_mut(index / CHUNK)?;
        Arc::make_mut(chunk)[index % CHUNK].as_mut().map(Arc::make_mut)
    }

    /// Replaces an entry and returns the previous one.
    fn replace(&mut self, index: usize, row: Option<T>) -> Option<T> {
        while self.0.len() <= index / CHUNK {
            self.0.push(Arc::new([const { None }; CHUNK]));
        }
        let cell = &mut Arc::make_mut(&mut self.0[index / CHUNK])[index % CHUNK];
        std::mem::replace(cell, row.map(Arc::new)).map(Arc::unwrap_or_clone)
    }
}

/// An arena that reuses the indices of removed entries.
pub(crate) struct Slots<K, T> {
    rows: Rows<T>,
    /// The lowest index that was never used.
    end: u32,
    free: Vec<u32>,
    key: PhantomData<K>,
}

impl<K, T> Default for Slots<K, T> {
    fn default() -> Self {
        Slots {
            rows: Rows::default(),
            end: 0,
            free: Vec::new(),
            key: PhantomData,
        }
    }
}

impl<K: Slot, T: fmt::Debug> fmt::Debug for Slots<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Slot, T> Slots<K, T> {
    #[inline]
    pub(crate) fn get(&self, key: K) -> Option<&T> {
        self.rows.get(key.index())
    }

    /// Iterates in index order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &T)> {
        self.rows.iter().map(|(index, row)| (K::from_index(index as u32), row))
    }

    pub(crate) fn keys(&self) -> Vec<K> {
        self.iter().map(|(key, _)| key).collect()
    }

    /// Returns the keys of the entries that match the predicate.
    pub(crate) fn keys_where(&self, predicate: impl Fn(&T) -> bool) -> Vec<K> {
        let matching = self.iter().filter(|(_, entry)| predicate(entry));
        matching.map(|(key, _)| key).collect()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.rows.iter().map(|(_, row)| row)
    }

    pub(crate) fn snapshot(&self) -> Self {
        Slots {
            rows: self.rows.clone(),
            ..Slots::default()
        }
    }
}

impl<K: Slot, T: Clone> Slots<K, T> {
    /// Returns a read-only snapshot in which each entry is replaced by `snapshot(entry)`, for entries that are costly
    /// to share.
    pub(crate) fn snapshot_with(&self, snapshot: impl Fn(&T) -> T) -> Self {
        let mut snapshots = Slots::default();
        for (key, entry) in self.iter() {
            snapshots.rows.replace(key.index(), Some(snapshot(entry)));
        }
        snapshots
    }

    pub(crate) fn insert(&mut self, entry: T) -> K {
        let index = self.free.pop().unwrap_or_else(|| {
            self.end = self.end.checked_add(1).expect("fewer than 2^32 entries fit in memory");
            self.end - 1
        });
        self.rows.replace(index as usize, Some(entry));
        K::from_index(index)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut T> {
        self.rows.get_mut(key.index())
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<T> {
        self.get(key)?;
        let entry = self.rows.replace(key.index(), None);
        self.free
            .push(u32::try_from(key.index()).expect("a slot index fits in u32"));
        entry
    }
}

impl<K: Slot, T> Index<K> for Slots<K, T> {
    type Output = T;

    #[inline]
    fn index(&self, key: K) -> &T {
        self.get(key)
            .expect("a slot index of the master's tables is not used after its entry is removed")
    }
}

impl<K: Slot, T: Clone> IndexMut<K> for Slots<K, T> {
    #[inline]
    fn index_mut(&mut self, key: K) -> &mut T {
        self.get_mut(key)
            .expect("a slot index of the master's tables is not used after its entry is removed")
    }
}

/// Additional data for the entries of a [`Slots`], under the same indices.
pub(crate) struct SideTable<K, T> {
    rows: Rows<T>,
    key: PhantomData<K>,
}

impl<K, T> Default for SideTable<K, T> {
    fn default() -> Self {
        SideTable {
            rows: Rows::default(),
            key: PhantomData,
        }
    }
}

impl<K: Slot, T: fmt::Debug> fmt::Debug for SideTable<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.rows.iter()).finish()
    }
}

impl<K: Slot, T> SideTable<K, T> {
    pub(crate) fn snapshot(&self) -> Self {
        SideTable {
            rows: self.rows.clone(),
            key: PhantomData,
        }
    }
}

impl<K: Slot, T: Clone + Default> SideTable<K, T> {
    /// Resets the data of an added or removed entry, and returns the previous value.
    pub(crate) fn reset(&mut self, key: K) -> T {
        self.rows.replace(key.index(), Some(T::default())).unwrap_or_default()
    }
}

impl<K: Slot, T> Index<K> for SideTable<K, T> {
    type Output = T;

    #[inline]
    fn index(&self, key: K) -> &T {
        let row = self.rows.get(key.index());
        row.expect("the side table is reset when an entry is added")
    }
}

impl<K: Slot, T: Clone> IndexMut<K> for SideTable<K, T> {
    #[inline]
    fn index_mut(&mut self, key: K) -> &mut T {
        let row = self.rows.get_mut(key.index());
        row.expect("the side table is reset when an entry is added")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_used_again_only_after_its_entry_is_removed() {
        let mut slots = Slots::<TaskSlot, &str>::default();
        let (a, b) = (slots.insert("a"), slots.insert("b"));
        assert_ne!(a, b);
        assert_eq!(slots.remove(a), Some("a"));
        assert_eq!(slots.remove(a), None);
        assert_eq!(slots.get(a), None);
        assert_eq!(slots.insert("c"), a);
        assert_eq!(slots.iter().map(|(_, entry)| *entry).collect::<Vec<_>>(), ["c", "b"]);
    }

    #[test]
    fn snapshots_are_isolated_and_copy_on_write() {
        let mut slots = Slots::<TaskSlot, String>::default();
        let keys: Vec<TaskSlot> = (0..100).map(|number| slots.insert(number.to_string())).collect();
        let snapshot = slots.snapshot();
        slots[keys[40]].push('!');
        slots.remove(keys[7]);
        assert_eq!(slots.insert("new".to_owned()), keys[7]);
        assert!(
            snapshot
                .iter()
                .map(|(_, entry)| entry.clone())
                .eq((0..100).map(|number| number.to_string()))
        );
        assert_eq!((&*slots[keys[40]], &*slots[keys[7]]), ("40!", "new"));
        let is_shared = |index: usize| std::ptr::eq(&snapshot[keys[index]], &slots[keys[index]]);
        assert!(is_shared(41) && is_shared(99) && !is_shared(40) && !is_shared(7));
    }
}

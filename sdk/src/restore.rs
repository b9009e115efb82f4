//! Repair of a framework's [`State`] after the masters were restored from a backup.
//!
//! A restore loses every write since the backup. A scheduler process that keeps running during the restore still has
//! that data in memory, and can write it again. The versions of the keys reveal what was lost: a single counter numbers
//! all writes, and restored masters continue counting far above any earlier version. Therefore:
//!
//! - If a key is missing, or has a lower version than the scheduler last wrote, that write was lost.
//! - A scheduler that becomes active *claims* its keys by rewriting them (see [`claim`](crate::leadership::claim)). If
//!   such a key has a higher version than any that this process wrote, another scheduler has been active in the
//!   meantime. The repair must not undo that scheduler's writes.
//!
//! [`WriteCache`] records each write and does the whole repair. A scheduler that can rebuild its entries from its own
//! data needs only [`KeyVersions`].

use std::collections::{BTreeMap, HashMap};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::state::{Bytes, Entry, Outcome, State, StateError};

/// The maximum number of deleted keys in a [`WriteCache`].
const TOMBSTONES_MAX: usize = 1_000;

/// The current version of every key in a namespace.
#[derive(Debug, Clone)]
pub struct KeyVersions(HashMap<String, u64>);

impl KeyVersions {
    /// Lists the keys of `state`.
    ///
    /// # Errors
    /// The request to the masters fails.
    pub async fn list(state: &State) -> Result<Self, StateError> {
        let keys = state.keys("").await?;
        Ok(Self(keys.into_iter().map(|key| (key.name, key.version)).collect()))
    }

    /// All keys, in no particular order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The version of `key`, if it exists.
    pub fn get(&self, key: &str) -> Option<u64> {
        self.0.get(key).copied()
    }

    /// Returns true if the write that gave `key` the version `written` was lost.
    pub fn is_lost(&self, key: &str, written: u64) -> bool {
        self.get(key).is_none_or(|version| version < written)
    }

    /// The highest version among the keys that start with one of `prefixes`, or 0.
    pub fn latest(&self, prefixes: &[&str]) -> u64 {
        let matching = self.0.iter();
        let matching = matching.filter(|(key, _)| prefixes.iter().any(|prefix| key.starts_with(prefix)));
        matching.map(|(_, version)| *version).max().unwrap_or_default()
    }
}

/// The latest value that this process wrote to each key. Clones share the cache.
///
/// Keep the cache outside the scheduler, so that it survives a loss of leadership. A restore can cause such a loss: the
/// restored state names as leader the scheduler that was active at the time of the backup. A scheduler that became
/// active later has to win the election again.
///
/// ```no_run
/// # use proffer_sdk::restore::WriteCache;
/// # async fn example(state: proffer_sdk::State, cache: WriteCache) -> Result<(), proffer_sdk::state::StateError> {
/// // When the scheduler becomes active, and after each reconnection:
/// cache.repair(&state, &["job/"], |_key, stored, cached| stored != cached).await?;
/// // After each write:
/// let version = state.put("job/report", "{}").await?;
/// cache.record_write("job/report", "{}", version);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct WriteCache(Arc<Mutex<BTreeMap<String, CachedWrite>>>);

// The cache is unwind safe, because no operation can panic halfway through an update of the map.
impl UnwindSafe for WriteCache {}
impl RefUnwindSafe for WriteCache {}

#[derive(Debug, Clone)]
struct CachedWrite {
    /// `None` for a deleted key.
    value: Option<Bytes>,
    version: u64,
}

impl WriteCache {
    /// Records a value that was written or read.
    pub fn record_write(&self, key: &str, value: impl Into<Bytes>, version: u64) {
        let value = Some(value.into());
        self.0.lock().insert(key.to_owned(), CachedWrite { value, version });
    }

    /// Records that a key was deleted at `version` or later. Only the latest 1,000 deletions are kept.
    pub fn record_delete(&self, key: &str, version: u64) {
        let mut writes = self.0.lock();
        let version = writes.get(key).map_or(version, |write| write.version.max(version));
        writes.insert(key.to_owned(), CachedWrite { value: None, version });
        let deleted = writes.iter().filter(|(_, write)| write.value.is_none());
        if deleted.clone().count() > TOMBSTONES_MAX
            && let Some((oldest, _)) = deleted.min_by_key(|(_, write)| write.version)
        {
            let oldest = oldest.clone();
            writes.remove(&oldest);
        }
    }

    /// Excludes a key from future repairs.
    pub fn forget(&self, key: &str) {
        self.0.lock().remove(key);
    }

    /// The versions of the existing keys that start with `prefix`. A repair changes them.
    pub fn versions(&self, prefix: &str) -> HashMap<String, u64> {
        let writes = self.0.lock();
        let existing = writes.iter().filter(|(_, write)| write.value.is_some());
        let existing = existing.filter(|(key, _)| key.starts_with(prefix));
        existing.map(|(key, write)| (key.clone(), write.version)).collect()
    }

    /// Repeats the writes and deletions that a restore has lost. Call it before any other write or claim.
    ///
    /// `claimed` has the prefixes of the claimed keys. `is_stale(key, stored, cached)` decides whether to overwrite a stored value:
    /// `stored != cached`, unless tasks also write the key and may have stored a newer value since the restore.
    ///
    /// Returns the repaired keys, or `None` if there was no restore or another scheduler has been active since.
    ///
    /// # Errors
    /// A request to the masters fails. The repair is idempotent and can be retried.
    pub async fn repair(
        &self,
        state: &State,
        claimed: &[&str],
        is_stale: impl Fn(&str, &[u8], &[u8]) -> bool,
    ) -> Result<Option<Vec<String>>, StateError> {
        let writes = self.0.lock().clone();
        let Some(newest) = writes.values().map(|write| write.version).max() else {
            return Ok(None);
        };
        let stored = KeyVersions::list(state).await?;
        let was_restored = writes.iter().any(|(key, write)| match write.value {
            Some(_) => stored.is_lost(key, write.version),
            None => stored.get(key).is_some_and(|version| version <= write.version),
        });
        if stored.latest(claimed) > newest || !was_restored {
            return Ok(None);
        }
        let mut repaired = Vec::new();
        for (key, write) in writes {
            let stored_entry = state.get(&key).await?;
            let is_lost = match (&write.value, &stored_entry) {
                (None, stored_entry) => stored_entry
                    .as_ref()
                    .is_some_and(|entry| entry.version <= write.version),
                (Some(_), None) => true,
                (Some(value), Some(entry)) => is_stale(&key, &entry.value, value),
            };
            if !is_lost {
                // The stored version may be lower than the cached one.
                match stored_entry {
                    Some(Entry { value, version, .. }) => self.record_write(&key, value, version),
                    None => self.forget(&key),
                }
                continue;
            }
            let expected = stored_entry.map_or(0, |entry| entry.version);
            let outcome = match &write.value {
                Some(value) => state.compare_and_set(&key, expected, value.clone()).await?,
                None => state.compare_and_delete(&key, expected).await?,
            };
            // On a conflict, the concurrent write is newer and wins.
            if let Outcome::Done { version } = outcome {
                self.0.lock().insert(key.clone(), CachedWrite { version, ..write });
                repaired.push(key);
            }
        }
        if !repaired.is_empty() {
            tracing::warn!(
                keys = ?repaired,
                "the masters were restored from an older backup; the scheduler rewrote the state that the backup \
                 lacked"
            );
        }
        Ok(Some(repaired))
    }
}

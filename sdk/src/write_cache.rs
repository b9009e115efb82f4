//! The record of a scheduler's writes, with which it repairs its state after a [restore](crate::restore).

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;

use crate::state::{Bytes, Entry, Outcome, State, StateError};

/// The maximum number of deleted keys in a [`WriteCache`].
const TOMBSTONES_MAX: usize = 1_000;

/// The maximum number of keys that are repaired concurrently.
const REPAIR_BATCH_MAX: usize = 64;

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
pub struct WriteCache {
    writes: Arc<Mutex<BTreeMap<String, CachedWrite>>>,
    /// The latest deleted keys, oldest first. Some may have been written again.
    tombstones: Arc<Mutex<VecDeque<String>>>,
}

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
        self.writes
            .lock()
            .insert(key.to_owned(), CachedWrite { value, version });
    }

    /// Records that a key was deleted at `version` or later. Only the latest 1,000 deletions are kept.
    pub fn record_delete(&self, key: &str, version: u64) {
        let mut writes = self.writes.lock();
        let version = writes.get(key).map_or(version, |write| write.version.max(version));
        writes.insert(key.to_owned(), CachedWrite { value: None, version });
        let mut tombstones = self.tombstones.lock();
        tombstones.push_back(key.to_owned());
        if tombstones.len() > TOMBSTONES_MAX
            && let Some(oldest) = tombstones.pop_front()
            && writes.get(&oldest).is_some_and(|write| write.value.is_none())
        {
            writes.remove(&oldest);
        }
    }

    /// Excludes a key from future repairs.
    pub fn forget(&self, key: &str) {
        self.writes.lock().remove(key);
    }

    /// Excludes all keys from future repairs, for example after the framework was removed.
    pub fn clear(&self) {
        self.writes.lock().clear();
    }

    /// The version of a key, if it exists.
    pub fn version(&self, key: &str) -> Option<u64> {
        let writes = self.writes.lock();
        let existing = writes.get(key).filter(|write| write.value.is_some());
        existing.map(|write| write.version)
    }

    /// The version of the latest write or deletion.
    pub(crate) fn newest_version(&self) -> Option<u64> {
        self.writes.lock().values().map(|write| write.version).max()
    }

    /// The versions of the existing keys that start with `prefix`. A repair changes them.
    pub fn versions(&self, prefix: &str) -> HashMap<String, u64> {
        let writes = self.writes.lock();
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
        let writes = self.writes.lock().clone();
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
        // In their original order, so that an interrupted repair leaves an earlier state.
        let mut writes = Vec::from_iter(writes);
        writes.retain(|(key, write)| write.value.is_none() || stored.get(key) != Some(write.version));
        writes.sort_by_key(|(_, write)| write.version);
        let mut repaired = Vec::new();
        for batch in writes.chunks(REPAIR_BATCH_MAX) {
            let entries = try_join_all(batch.iter().map(|(key, _)| state.get(key))).await?;
            let mut lost = Vec::new();
            for ((key, write), entry) in batch.iter().zip(entries) {
                let version = entry.as_ref().map(|entry| entry.version);
                if version != stored.get(key) && claimed.iter().any(|prefix| key.starts_with(prefix)) {
                    // Another scheduler has taken over during the repair.
                    return Ok(None);
                }
                let is_lost = match (&write.value, &entry) {
                    (None, _) => version.is_some_and(|version| version <= write.version),
                    (Some(_), None) => true,
                    (Some(value), Some(entry)) => is_stale(key, &entry.value, value),
                };
                match entry {
                    _ if is_lost => lost.push((key, write, version.unwrap_or(0))),
                    // The stored version may be lower than the cached one.
                    Some(Entry { value, version, .. }) => self.record_write(key, value, version),
                    None => self.forget(key),
                }
            }
            let rewrites = (lost.iter()).map(|(key, write, expected)| self.rewrite(state, key, write, *expected));
            for ((key, ..), is_rewritten) in lost.iter().zip(join_all(rewrites).await) {
                repaired.extend(is_rewritten?.then(|| (*key).clone()));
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

    /// Repeats one write. Returns false on a conflict, in which the concurrent write is newer and wins.
    async fn rewrite(&self, state: &State, key: &str, write: &CachedWrite, expected: u64) -> Result<bool, StateError> {
        let value = write.value.clone();
        let outcome = match &value {
            Some(value) => state.compare_and_set(key, expected, value.clone()).await?,
            None => state.compare_and_delete(key, expected).await?,
        };
        if let Outcome::Done { version } = outcome {
            let write = CachedWrite { value, version };
            self.writes.lock().insert(key.to_owned(), write);
        }
        Ok(outcome.is_done())
    }
}

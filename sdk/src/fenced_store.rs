//! A scheduler's keys in the masters' [`State`], fenced against a scheduler that has been replaced.
//!
//! A scheduler that becomes active opens the store, which *claims* the mutable keys: it rewrites them unchanged, so
//! that they get new versions. Each key is then protected in one of three ways:
//!
//! | Key | Write | Fencing |
//! |---|---|---|
//! | claimed, and exists | compare-and-set | The successor's claim makes the write fail. |
//! | new, or unclaimed | compare-and-set | The lease is checked before and after. A new claimed key is deleted again if the second check fails. |
//! | shared (any other key) | unconditional | The lease is checked before and after. |
//!
//! A takeover between the two checks can leave one write to an unclaimed or shared key, which the replaced scheduler
//! does not act on. So claim every key that matters by itself.
//!
//! The store also repeats the writes that the masters lose in a restore from a backup: see [`restore`](crate::restore).
//! Pass it to [`Driver::with_store`](crate::Driver::with_store), which starts those repairs and steps down when needed.
//! Every call fails if no master responds in time, and can then be repeated, for example with
//! `program::retry_while_unavailable`.
//!
//! ```no_run
//! # use proffer_sdk::{State, leadership::Fence, restore::WriteCache};
//! # async fn example(state: State, fence: Fence, cache: WriteCache) -> anyhow::Result<()> {
//! use proffer_sdk::fenced_store::{FencedStore, Layout};
//!
//! let (store, entries) = FencedStore::open(state, fence, cache, Layout::claiming(&["job/"])).await?;
//! store.put("job/report", "{}").await?;
//! # Ok(()) }
//! ```

#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::RwLock;

use crate::leadership::{Fence, LeadershipError, claim};
use crate::state::{Bytes, Entry, Outcome, State, StateError};
use crate::write_cache::{KeyVersions, WriteCache};

/// The maximum number of concurrent writes.
const BATCH_MAX: usize = 256;

/// A failure to read or write a [`FencedStore`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another scheduler has taken over, or the masters were restored from a backup. Every later write fails too. End
    /// the term, and open the store again after the next election.
    #[error("another scheduler has taken over; the change may or may not have been stored")]
    Replaced,
    /// A request to the masters failed.
    #[error("failed to {action} `{key}` in the masters' state")]
    State {
        /// The operation.
        action: &'static str,
        /// The key or prefix.
        key: String,
        /// The cause.
        source: StateError,
    },
}

/// The kinds of a scheduler's keys, by prefix.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    claimed: &'static [&'static str],
    unclaimed: &'static [&'static str],
    /// The prefix of the SDK's own keys, which are claimed too.
    reserved: Option<&'static str>,
    is_stale: fn(&str, &[u8], &[u8]) -> bool,
}

impl Layout {
    /// Creates a layout with the prefixes of the keys that are claimed and loaded.
    pub const fn claiming(claimed: &'static [&'static str]) -> Self {
        Self {
            claimed,
            unclaimed: &[],
            reserved: None,
            is_stale: |_, stored, cached| stored != cached,
        }
    }

    /// Sets the prefixes of the keys that are loaded without a claim, and so keep their versions. Use it for large or
    /// numerous values that only the scheduler writes.
    #[must_use]
    pub const fn unclaimed(mut self, prefixes: &'static [&'static str]) -> Self {
        self.unclaimed = prefixes;
        self
    }

    /// Sets `is_stale(key, stored, cached)`, which decides whether a repair overwrites a stored value. By default it
    /// does if they differ. Tasks may have written a newer value to a shared key.
    #[must_use]
    pub const fn stale_if(mut self, is_stale: fn(&str, &[u8], &[u8]) -> bool) -> Self {
        self.is_stale = is_stale;
        self
    }

    pub(crate) fn reserving(mut self, prefix: &'static str) -> Self {
        // The scheduler may claim all keys, and no key may be claimed twice.
        self.reserved = Some(prefix).filter(|prefix| !self.is_claimed(prefix));
        self
    }

    fn claimed_prefixes(&self) -> impl Iterator<Item = &'static str> {
        self.claimed.iter().copied().chain(self.reserved)
    }

    fn is_claimed(&self, key: &str) -> bool {
        self.claimed_prefixes().any(|prefix| key.starts_with(prefix))
    }

    /// Returns true if only the scheduler writes the key.
    fn is_owned(&self, key: &str) -> bool {
        self.is_claimed(key) || self.unclaimed.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// The active scheduler's access to its keys. Clones share the store, and must not write the same key concurrently.
#[derive(Debug, Clone)]
pub struct FencedStore {
    state: State,
    pub(crate) fence: Fence,
    /// The value and version of every owned key.
    cache: WriteCache,
    layout: Layout,
    /// The keys whose last write has an unknown outcome, so that their cached version may be outdated.
    in_doubt: Arc<Mutex<HashSet<String>>>,
    is_replaced: Arc<AtomicBool>,
    /// Writes share this lock, and a repair holds it alone, because it may write any key.
    repair_lock: Arc<RwLock<()>>,
}

/// The result of one write that the masters have applied.
struct Applied {
    version: u64,
    /// True if this call certainly created the key.
    is_created: bool,
    /// True if the write itself proves that no successor has claimed the key.
    is_fenced: bool,
}

impl FencedStore {
    /// Repairs and claims the keys. Returns the claimed entries and then the unclaimed ones, in the order of their
    /// prefixes. `cache` must outlive the term of leadership.
    ///
    /// # Errors
    /// Another scheduler is active, or a request to the masters fails.
    pub async fn open(
        state: State,
        fence: Fence,
        cache: WriteCache,
        layout: Layout,
    ) -> Result<(Self, Vec<Entry>), StoreError> {
        let store = Self {
            state,
            fence,
            cache,
            layout,
            in_doubt: Arc::default(),
            is_replaced: Arc::default(),
            repair_lock: Arc::default(),
        };
        store.repair().await?;
        let mut entries = Vec::new();
        for prefix in Vec::from_iter(layout.claimed_prefixes()) {
            entries.extend(claim(&store.state, prefix).await.map_err(failed("claim", prefix))?);
        }
        for prefix in layout.unclaimed {
            entries.extend(store.state.list(*prefix).await.map_err(failed("list", prefix))?);
        }
        // A slow scheduler may have claimed the keys after its successor.
        store.check().await?;
        // Another scheduler may have deleted keys since this process was last active.
        let cached = store.cache.versions("");
        for key in cached.keys().filter(|key| layout.is_owned(key)) {
            store.cache.forget(key);
        }
        for entry in &entries {
            store.cache.record_write(&entry.key, entry.value.clone(), entry.version);
        }
        Ok((store, entries))
    }

    /// The namespace, for reads and watches.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The values that a repair rewrites. Record in it what tasks write to shared keys.
    pub fn cache(&self) -> &WriteCache {
        &self.cache
    }

    /// Checks that this scheduler is still the active one.
    ///
    /// # Errors
    /// Another scheduler is active, or the lease cannot be read.
    pub async fn check(&self) -> Result<(), StoreError> {
        self.check_not_replaced()?;
        match self.fence.check().await {
            Ok(()) => Ok(()),
            Err(LeadershipError::Overtaken) => Err(self.replaced()),
            Err(LeadershipError::State { action, source }) => Err(failed(action, crate::leadership::LEADER)(source)),
        }
    }

    /// Repeats the writes and deletions that the masters have lost in a restore from a backup. Returns true if they
    /// were restored. Call it after each reconnection.
    ///
    /// # Errors
    /// Another scheduler is active, or a request to the masters fails.
    pub async fn repair(&self) -> Result<bool, StoreError> {
        let _exclusive = self.repair_lock.write().await;
        self.check().await?;
        let newest = self.cache.newest_version();
        let claimed = Vec::from_iter(self.layout.claimed_prefixes());
        let repaired = self.cache.repair(&self.state, &claimed, self.layout.is_stale).await;
        if repaired.map_err(failed("restore", ""))?.is_none() {
            return Ok(false);
        }
        // The cache remembers only the latest deletions, but it has every owned key that exists.
        let stored = KeyVersions::list(&self.state).await.map_err(failed("list", ""))?;
        self.check().await?;
        for key in stored.keys().filter(|key| self.layout.is_owned(key)) {
            let version = stored.get(key).filter(|version| Some(*version) <= newest);
            if let Some(version) = version.filter(|_| self.cache.version(key).is_none()) {
                let deleted = self.state.compare_and_delete(key, version).await;
                let _ = deleted.map_err(failed("delete", key))?;
            }
        }
        Ok(true)
    }

    /// Writes one key. See [`FencedStore::write`].
    ///
    /// # Errors
    /// Another scheduler is active, or a request to the masters fails.
    pub async fn put(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<(), StoreError> {
        self.write(&[(key.into(), Some(value.into()))]).await
    }

    /// Deletes one key. A missing key is not an error.
    ///
    /// # Errors
    /// Another scheduler is active, or a request to the masters fails.
    pub async fn delete(&self, key: impl Into<String>) -> Result<(), StoreError> {
        self.write(&[(key.into(), None)]).await
    }

    /// Writes distinct keys concurrently, and deletes those whose value is `None`. After a success, every successor
    /// reads the changes, so the scheduler may act on them.
    ///
    /// # Errors
    /// Another scheduler is active, or a request to the masters fails. Some of the changes may then be stored.
    pub async fn write(&self, changes: &[(String, Option<Bytes>)]) -> Result<(), StoreError> {
        for batch in changes.chunks(BATCH_MAX) {
            self.write_batch(batch).await?;
        }
        Ok(())
    }

    /// Writes a shared key if it has the given version. The value must differ from any that tasks write, so that a lost
    /// response can be resolved. The outcome is `Done` or `Conflict`.
    ///
    /// # Errors
    /// Another scheduler is active, or a request to the masters fails.
    pub async fn compare_and_set_shared(
        &self,
        key: &str,
        version: u64,
        value: impl Into<Bytes>,
    ) -> Result<Outcome, StoreError> {
        self.compare_and_set_contended(key, version, value, |_| None).await
    }

    /// Like [`FencedStore::compare_and_set_shared`], for a key that a task writes often. After a conflict, `retry` gets
    /// the stored entry, and returns the value to try in its place, or `None` to give up.
    ///
    /// The lease is not checked between the tries, because the task would write again meanwhile. So `retry` must give
    /// up if another scheduler may have written the key.
    ///
    /// # Errors
    /// Another scheduler is active, or a request to the masters fails.
    pub async fn compare_and_set_contended(
        &self,
        key: &str,
        mut version: u64,
        value: impl Into<Bytes>,
        mut retry: impl FnMut(&Entry) -> Option<Bytes>,
    ) -> Result<Outcome, StoreError> {
        let mut value = value.into();
        self.check().await?;
        let outcome = loop {
            let outcome = self.state.compare_and_set(key, version, value.clone()).await;
            let outcome = outcome.map_err(failed("set", key))?.settle(&value);
            let Outcome::Conflict { present: Some(entry) } = &outcome else {
                break outcome;
            };
            let Some(next) = retry(entry) else { break outcome };
            version = entry.version;
            value = next;
        };
        self.check().await?;
        if let Outcome::Done { version } = outcome {
            self.cache.record_write(key, value, version);
        }
        Ok(outcome)
    }

    async fn write_batch(&self, batch: &[(String, Option<Bytes>)]) -> Result<(), StoreError> {
        let _shared = self.repair_lock.read().await;
        self.check_not_replaced()?;
        let mut expected = Vec::with_capacity(batch.len());
        let mut needs_lease = false;
        for (key, _) in batch {
            // The key stays in doubt until its outcome is recorded, even if this future is dropped.
            let was_in_doubt = !self.in_doubt.lock().insert(key.clone());
            let version = if was_in_doubt {
                let entry = self.state.get(key).await.map_err(failed("get", key))?;
                entry.map(|entry| entry.version)
            } else {
                self.cache.version(key)
            };
            needs_lease |= was_in_doubt || version.is_none() || !self.layout.is_claimed(key);
            expected.push(version.unwrap_or(0));
        }
        if needs_lease {
            self.check().await?;
        }
        let writes = batch.iter().zip(expected);
        let results = join_all(writes.map(|((key, value), version)| self.apply(key, value.as_ref(), version))).await;
        if (needs_lease || results.iter().flatten().any(|applied| !applied.is_fenced))
            && let Err(error) = self.check().await
        {
            if matches!(error, StoreError::Replaced) {
                self.undo_creations(batch, &results).await;
            }
            return Err(error);
        }
        let mut first_error = None;
        for ((key, value), result) in batch.iter().zip(results) {
            match (result, value) {
                (Ok(applied), Some(value)) => self.cache.record_write(key, value.clone(), applied.version),
                (Ok(applied), None) => self.cache.record_delete(key, applied.version),
                (Err(error), _) => {
                    first_error.get_or_insert(error);
                    continue;
                }
            }
            self.in_doubt.lock().remove(key);
        }
        self.check_not_replaced()?;
        first_error.map_or(Ok(()), Err)
    }

    /// Writes or deletes one key.
    async fn apply(&self, key: &str, value: Option<&Bytes>, expected: u64) -> Result<Applied, StoreError> {
        let unchanged = Outcome::Done { version: expected };
        let outcome = match (value, self.layout.is_owned(key)) {
            (Some(value), true) => self.state.compare_and_set(key, expected, value.clone()).await,
            (None, true) if expected == 0 => Ok(unchanged),
            (None, true) => self.state.compare_and_delete(key, expected).await,
            (Some(value), false) => (self.state.put(key, value.clone()).await).map(|version| Outcome::Done { version }),
            (None, false) => self.state.delete(key).await.map(|()| unchanged),
        };
        match outcome.map_err(failed(if value.is_some() { "set" } else { "delete" }, key))? {
            Outcome::Done { version } => Ok(Applied {
                version,
                is_created: expected == 0 && value.is_some(),
                is_fenced: true,
            }),
            // An attempt whose response was lost may have succeeded. But a successor's claim also changes the version
            // and keeps the value, so only the lease can tell.
            Outcome::Conflict { present } | Outcome::Unknown { present }
                if present.as_ref().map(|entry| &entry.value) == value =>
            {
                Ok(Applied {
                    version: present.map_or(expected, |entry| entry.version),
                    is_created: false,
                    is_fenced: false,
                })
            }
            Outcome::Conflict { .. } | Outcome::Unknown { .. } => Err(self.replaced()),
        }
    }

    /// Deletes the new claimed keys that the successor has missed. Those that it has claimed have other versions.
    async fn undo_creations(&self, batch: &[(String, Option<Bytes>)], results: &[Result<Applied, StoreError>]) {
        let created = batch.iter().zip(results).filter_map(|((key, _), result)| {
            let applied = result.as_ref().ok()?;
            (applied.is_created && self.layout.is_claimed(key))
                .then(|| self.state.compare_and_delete(key.as_str(), applied.version))
        });
        join_all(created).await;
    }

    fn replaced(&self) -> StoreError {
        self.is_replaced.store(true, Ordering::Relaxed);
        StoreError::Replaced
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }

    fn check_not_replaced(&self) -> Result<(), StoreError> {
        if self.is_replaced() {
            return Err(StoreError::Replaced);
        }
        Ok(())
    }
}

fn failed<'a>(action: &'static str, key: &'a str) -> impl FnOnce(StateError) -> StoreError + 'a {
    move |source| StoreError::State {
        action,
        key: key.to_owned(),
        source,
    }
}

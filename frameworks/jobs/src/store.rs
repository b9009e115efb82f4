//! Writes to the masters' replicated state.
//!
//! Writes are fenced. A new scheduler *claims* the mutable keys, which gives them new versions. Every write is a
//! compare-and-set, so a replaced scheduler cannot change those keys. A replaced scheduler could still create a key, so
//! a scheduler checks its lease after each commit that has created one.

use std::collections::HashMap;

use futures_util::future::join_all;
use proffer_sdk::leadership::{Fence, claim};
use proffer_sdk::program::retry_while_unavailable;
use proffer_sdk::restore::WriteCache;
use proffer_sdk::state::{Bytes, Entry, Outcome, State, StateError};

use crate::queue::{Key, MUTABLE_PREFIXES, Queue, SPEC_PREFIX};

/// The maximum number of concurrent writes.
const BATCH_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Store {
    state: State,
    fence: Fence,
    versions: HashMap<String, u64>,
    /// The written values, for the repair after a restore from a backup.
    cache: WriteCache,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CommitError {
    #[error("another scheduler has taken over; the change may or may not have been stored")]
    Replaced,
    /// The masters did not store a value, for example because the state is full.
    #[error("failed to store the change: {0}")]
    Refused(StateError),
}

impl Store {
    /// Claims and returns the stored entries.
    pub(crate) async fn open(state: State, fence: Fence, cache: WriteCache) -> Result<(Self, Vec<Entry>), StateError> {
        let mut store = Self {
            state,
            fence,
            versions: HashMap::new(),
            cache,
        };
        store.repair().await?;
        let mut entries = Vec::new();
        for prefix in MUTABLE_PREFIXES {
            entries.extend(retry_while_unavailable(|| claim(&store.state, prefix)).await?);
        }
        entries.extend(retry_while_unavailable(|| store.state.list(SPEC_PREFIX)).await?);
        store.versions = entries.iter().map(|entry| (entry.key.clone(), entry.version)).collect();
        // Another scheduler may have deleted keys since this process was last active.
        for key in store
            .cache
            .versions("")
            .keys()
            .filter(|key| !store.versions.contains_key(*key))
        {
            store.cache.forget(key);
        }
        for entry in &entries {
            store.cache.record_write(&entry.key, entry.value.clone(), entry.version);
        }
        Ok((store, entries))
    }

    /// Rewrites what the masters have lost in a restore from a backup.
    pub(crate) async fn repair(&mut self) -> Result<(), StateError> {
        let repair = || {
            self.cache
                .repair(&self.state, &MUTABLE_PREFIXES, |_, stored, cached| stored != cached)
        };
        if retry_while_unavailable(repair).await?.is_some() {
            self.versions = self.cache.versions("");
        }
        Ok(())
    }

    /// Writes the dirty keys, in phases that are each durable before the next begins. Retries while no master leads. A
    /// key stays dirty if the masters reject its write.
    pub(crate) async fn commit(&mut self, queue: &mut Queue) -> Result<(), CommitError> {
        let mut phases: [Vec<(Key, Option<Bytes>)>; Key::PHASES] = Default::default();
        for key in &queue.dirty {
            let value = queue.value(key).map(Bytes::from);
            phases[key.phase(value.is_none())].push((key.clone(), value));
        }
        let (mut write_error, mut has_created) = (None, false);
        for batch in phases.iter().flat_map(|phase| phase.chunks(BATCH_MAX)) {
            // After a rejected write, deletions continue, because they make room.
            let batch: Vec<_> = batch
                .iter()
                .filter(|(_, value)| write_error.is_none() || value.is_none())
                .collect();
            let results = join_all(
                batch
                    .iter()
                    .map(|(key, value)| self.write(key.to_string(), value.as_ref())),
            )
            .await;
            for ((key, value), result) in batch.into_iter().zip(results) {
                match result {
                    Ok(version) => {
                        has_created |= self.record(key.to_string(), value.clone(), version);
                        queue.dirty.remove(key);
                    }
                    Err(CommitError::Replaced) => return Err(CommitError::Replaced),
                    Err(error) => write_error = Some(error),
                }
            }
        }
        if has_created && retry_while_unavailable(|| self.fence.check()).await.is_err() {
            return Err(CommitError::Replaced);
        }
        write_error.map_or(Ok(()), Err)
    }

    /// Writes or deletes a key, and returns its new version.
    async fn write(&self, key: String, value: Option<&Bytes>) -> Result<u64, CommitError> {
        let version = self.versions.get(&key).copied().unwrap_or(0);
        let attempt = || async {
            match value {
                Some(value) => self.state.compare_and_set(&key, version, value.clone()).await,
                None if version == 0 => Ok(Outcome::Done { version }),
                None => self.state.compare_and_delete(&key, version).await,
            }
        };
        match retry_while_unavailable(attempt).await.map_err(CommitError::Refused)? {
            Outcome::Done { version } => Ok(version),
            // An earlier attempt may have succeeded, and its response was lost. But a new scheduler's claim also
            // changes the version and keeps the value, so check the lease too.
            Outcome::Conflict { present } | Outcome::Unknown { present } => {
                let is_written = present.as_ref().map(|entry| &entry.value) == value;
                match is_written && retry_while_unavailable(|| self.fence.check()).await.is_ok() {
                    true => Ok(present.map_or(version, |entry| entry.version)),
                    false => Err(CommitError::Replaced),
                }
            }
        }
    }

    /// Records a successful write. Returns true if it created the key.
    fn record(&mut self, key: String, value: Option<Bytes>, version: u64) -> bool {
        let Some(value) = value else {
            if self.versions.remove(&key).is_some() {
                self.cache.record_delete(&key, version);
            }
            return false;
        };
        self.cache.record_write(&key, value, version);
        self.versions.insert(key, version).is_none()
    }
}

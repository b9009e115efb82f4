//! The scheduler's persistent state. The masters store it, so a scheduler can fail over to any host.
//!
//! ```text
//! leader                the active scheduler
//! framework-id
//! job/<name>            the job's specification, desired state and tasks (a `Record`), and its id
//! snapshot/<id>         the commit entry, which names the latest snapshot; workers and the scheduler both write it
//! last-words/<id>       the last fatal error that a worker has reported
//! snapshot/<name>       a marker that blocks older schedulers (see below), if the id differs from the name
//! ```
//!
//! Each job has a unique id besides its name. The workers' access token covers only `snapshot/<id>` and
//! `last-words/<id>`, so the token is useless for a later job of the same name.
//!
//! Schedulers of older releases know no job ids. After a downgrade, such a scheduler would find no snapshot under the
//! job's name, and start the job without state. To prevent that, `snapshot/<name>` holds a *guard*: a value that the
//! older scheduler cannot parse, so that it launches nothing. The guard also holds a copy of the id, because an older
//! scheduler drops the id when it rewrites `job/<name>`.
//!
//! A scheduler that becomes active first *claims* the jobs: it rewrites their keys unchanged. The next compare-and-set
//! of a slow predecessor then fails, and the predecessor stops.

use std::collections::HashMap;

use proffer_sdk::CallError;
use proffer_sdk::leadership::{self, Fence, LeadershipError};
use proffer_sdk::restore::WriteCache;
use proffer_sdk::state::{Entry, Outcome, State, StateError};
use proffer_stream_engine::job_id;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::assignment::{CommitEntry, SNAPSHOT_PREFIX, snapshot_key};
use crate::report::worker_error_key;

const FRAMEWORK_ID: &str = "framework-id";
const JOB: &str = "job/";
/// The text with which a guard (see the module documentation) begins. The job's id follows. The text is stored and
/// parsed, so it must not change. An older scheduler logs it as the value that it cannot parse.
const GUARD: &str = "this job needs a newer scheduler; its id is ";

/// A failure to read or write the state.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A stored value cannot be parsed.
    #[error("failed to parse `{key}` in the masters' state: {reason}")]
    Corrupt {
        /// The key.
        key: String,
        /// The parse error.
        reason: String,
    },
    /// Another scheduler has become the active one, so this scheduler must stop.
    #[error("another scheduler is now active")]
    Overtaken,
    /// The scoped token for a job's workers could not be issued.
    #[error("failed to get a token for the workers of job `{job}`")]
    Token {
        /// The job.
        job: String,
        /// The cause.
        source: CallError,
    },
    /// A request to the masters failed.
    #[error("failed to {action} `{key}` in the masters' state")]
    State {
        /// The operation.
        action: &'static str,
        /// The key.
        key: String,
        /// The cause.
        source: StateError,
    },
}

impl From<LeadershipError> for StoreError {
    fn from(error: LeadershipError) -> Self {
        match error {
            LeadershipError::Overtaken => Self::Overtaken,
            LeadershipError::State { action, source } => Self::State {
                action,
                key: leadership::LEADER.to_owned(),
                source,
            },
        }
    }
}

/// The state that a previous scheduler stored.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub(super) framework_id: Option<String>,
    pub(super) jobs: Vec<Record>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredJob<R> {
    #[serde(flatten)]
    record: R,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
}

#[derive(Debug)]
pub(super) struct Store {
    state: State,
    fence: Fence,
    cache: WriteCache,
    /// The version of each job key, which the next write must match.
    written: HashMap<String, u64>,
    /// The ids of jobs, by name. A job without an entry has its name as its id.
    ids: HashMap<String, String>,
}

impl Store {
    /// Opens and loads the store as the active scheduler.
    pub(super) async fn open(state: State, fence: Fence, cache: WriteCache) -> Result<(Self, Recovered), StoreError> {
        repair(&state, &cache).await?;
        let jobs = leadership::claim(&state, JOB)
            .await
            .map_err(state_error("claim", JOB))?;
        let id = state
            .get(FRAMEWORK_ID)
            .await
            .map_err(state_error("get", FRAMEWORK_ID))?;
        let (mut records, mut ids) = (Vec::new(), HashMap::new());
        for entry in &jobs {
            let StoredJob::<Record> { record, mut id } = parse(entry)?;
            if id.is_none() {
                let key = snapshot_key(record.name());
                let guard = state.get(&key).await.map_err(state_error("get", &key))?;
                id = guard.as_ref().and_then(guarded_id);
            }
            ids.extend(id.map(|id| (record.name().to_owned(), id)));
            records.push(record);
        }
        let recovered = Recovered {
            framework_id: id.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()),
            jobs: records,
        };
        for job in &jobs {
            cache.record_write(&job.key, job.value.clone(), job.version);
        }
        let written = jobs.into_iter().map(|entry| (entry.key, entry.version)).collect();
        let store = Self {
            state,
            fence,
            cache,
            written,
            ids,
        };
        Ok((store, recovered))
    }

    /// The namespace, for watches.
    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// Stores the framework id. If the masters were restored from a backup, first rewrites the lost entries, and
    /// returns true.
    pub(super) async fn save_framework_id(&mut self, id: &str) -> Result<bool, StoreError> {
        self.fence.check().await?;
        let restored = repair(&self.state, &self.cache).await?;
        let put = self.state.put(FRAMEWORK_ID, id.to_owned()).await;
        let version = put.map_err(state_error("put", FRAMEWORK_ID))?;
        self.fence.check().await?;
        self.cache.record_write(FRAMEWORK_ID, id.to_owned(), version);
        if restored {
            self.written = self.cache.versions(JOB);
        }
        Ok(restored)
    }

    /// The id of a job.
    pub(super) fn id<'a>(&'a self, name: &'a str) -> &'a str {
        self.ids.get(name).map_or(name, String::as_str)
    }

    /// Stores a new job with a new id.
    pub(super) async fn create(&mut self, record: &Record) -> Result<(), StoreError> {
        // Each half of a UUID has a few fixed bits.
        let halves = [(); 2].map(|()| uuid::Uuid::new_v4().as_u64_pair());
        let id = job_id::new(record.name(), halves.map(|(high, low)| high ^ low));
        let (key, guard) = (snapshot_key(record.name()), encode(&format!("{GUARD}{id}")));
        self.fence.check().await?;
        let version = self
            .state
            .put(&key, guard.clone())
            .await
            .map_err(state_error("put", &key))?;
        self.cache.record_write(&key, guard, version);
        self.ids.insert(record.name().to_owned(), id);
        self.save(record).await
    }

    /// Caches a commit entry that a worker wrote.
    pub(super) fn cache_commit_entry(&self, name: &str, current: &CommitEntry, version: u64) {
        self.cache
            .record_write(&snapshot_key(self.id(name)), encode(current), version);
    }

    /// Stores a job durably.
    pub(super) async fn save(&mut self, record: &Record) -> Result<(), StoreError> {
        let id = self.ids.get(record.name()).cloned();
        let (key, value) = (format!("{JOB}{}", record.name()), encode(&StoredJob { record, id }));
        let expected = self.written.get(&key).copied().unwrap_or_default();
        let outcome = self.state.compare_and_set(&key, expected, value.clone()).await;
        let Outcome::Done { version } = outcome.map_err(state_error("set", &key))?.settle(&value) else {
            return Err(StoreError::Overtaken);
        };
        self.cache.record_write(&key, value, version);
        // A new active scheduler claims only existing keys, so it may have missed this new one.
        if expected == 0
            && let Err(error) = self.fence.check().await
        {
            let _ = self.state.compare_and_delete(&key, version).await;
            return Err(error.into());
        }
        self.written.insert(key, version);
        Ok(())
    }

    /// Deletes an ended job and its workers' keys.
    pub(super) async fn forget(&mut self, name: &str) -> Result<(), StoreError> {
        let key = format!("{JOB}{name}");
        let expected = self.written.get(&key).copied().unwrap_or_default();
        match self.state.compare_and_delete(&key, expected).await {
            Ok(Outcome::Conflict { present: Some(_) } | Outcome::Unknown { present: Some(_) }) => {
                return Err(StoreError::Overtaken);
            }
            deleted => drop(deleted.map_err(state_error("delete", &key))?),
        }
        self.written.remove(&key);
        self.cache.record_delete(&key, expected);
        let id = self.ids.remove(name).unwrap_or_else(|| name.to_owned());
        for key in [snapshot_key(&id), worker_error_key(&id), snapshot_key(name)] {
            self.state.delete(&key).await.map_err(state_error("delete", &key))?;
            self.cache.record_delete(&key, expected);
        }
        Ok(())
    }

    /// Deletes the id of a removed framework.
    pub(super) async fn forget_framework(&self) -> Result<(), StoreError> {
        let deleted = self.state.delete(FRAMEWORK_ID).await;
        deleted.map_err(state_error("delete", FRAMEWORK_ID))?;
        self.cache.forget(FRAMEWORK_ID);
        Ok(())
    }

    /// Replaces a job's commit entry by `next(entry)`, which fences out older attempts (executions of the job). Returns
    /// the new entry and its version. `cached` is the last seen entry.
    ///
    /// If `next` returns `None`, nothing is written and the inner error has the current entry.
    pub(super) async fn fence_older_attempts(
        &self,
        name: &str,
        cached: Option<(CommitEntry, u64)>,
        next: impl Fn(&CommitEntry) -> Option<CommitEntry>,
    ) -> Result<Result<(CommitEntry, u64), CommitEntry>, StoreError> {
        let key = snapshot_key(self.id(name));
        let (mut current, mut version) = cached.unwrap_or_default();
        loop {
            let Some(updated) = next(&current) else {
                return Ok(Err(current));
            };
            let value = encode(&updated);
            let outcome = self.state.compare_and_set(&key, version, value.clone()).await;
            match outcome.map_err(state_error("set", &key))?.settle(&value) {
                Outcome::Done { version } => {
                    self.cache.record_write(&key, value, version);
                    return Ok(Ok((updated, version)));
                }
                Outcome::Conflict { present } | Outcome::Unknown { present } => {
                    (current, version) = match present {
                        // The masters were restored from a backup, so this scheduler's entry is the newer one.
                        Some(entry) if entry.version < version => (current, entry.version),
                        Some(entry) => (parse(&entry)?, entry.version),
                        None => Default::default(),
                    };
                }
            }
        }
    }
}

/// Rewrites the entries that the masters lost by being restored from a backup. Returns true if they were restored.
async fn repair(state: &State, cache: &WriteCache) -> Result<bool, StoreError> {
    let progress = |value: &[u8]| {
        let current: Option<CommitEntry> = serde_json::from_slice(value).ok();
        current.map(|current| (current.attempt, current.epoch, current.ended.is_some()))
    };
    let is_stale = |key: &str, stored: &[u8], cached: &[u8]| match key.starts_with(SNAPSHOT_PREFIX) {
        // Workers may have committed newer snapshots since the restore.
        true => progress(stored) < progress(cached),
        false => stored != cached,
    };
    let repaired = cache.repair(state, &[FRAMEWORK_ID, JOB], is_stale).await;
    Ok(repaired.map_err(state_error("restore", JOB))?.is_some())
}

/// The id in an entry, if the entry is a guard.
pub(super) fn guarded_id(entry: &Entry) -> Option<String> {
    let (name, text): (_, String) = (entry.key.strip_prefix(SNAPSHOT_PREFIX)?, parse(entry).ok()?);
    let id = text.strip_prefix(GUARD)?;
    (job_id::name(id) == name).then(|| id.to_owned())
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("stored values are serializable")
}

pub(super) fn parse<T: DeserializeOwned>(entry: &Entry) -> Result<T, StoreError> {
    serde_json::from_slice(&entry.value).map_err(|error| StoreError::Corrupt {
        key: entry.key.clone(),
        reason: error.to_string(),
    })
}

fn state_error(action: &'static str, key: &str) -> impl FnOnce(StateError) -> StoreError + use<> {
    let key = key.to_owned();
    move |source| StoreError::State { action, key, source }
}

#[cfg(test)]
mod tests {
    use proffer_sdk::leadership::{Candidate, Leader};
    use proffer_sdk::testing::FakeMaster;

    use super::*;
    use crate::scheduler::spec::JobSpec;

    async fn open(master: &FakeMaster, cache: &WriteCache) -> (Store, Vec<String>) {
        let candidate = Candidate::new(master.masters(), "streaming/x", Leader::new(([127, 0, 0, 1], 9).into()));
        let lease = candidate.lead(|_| {}).await.unwrap();
        let state = State::of(master.masters(), "streaming/x");
        let opened = Store::open(state, lease.fence(), cache.clone());
        let (store, recovered) = opened.await.unwrap();
        let names = recovered.jobs.iter().map(|record| record.name().to_owned());
        (store, names.collect())
    }

    fn record(name: &str) -> Record {
        Record::new(JobSpec::sql(name, "x"), 1, 0)
    }

    #[tokio::test]
    async fn an_id_is_never_reused_and_survives_an_older_scheduler() {
        let master = FakeMaster::start().await;
        let (mut store, _) = open(&master, &WriteCache::default()).await;
        store.create(&record("clicks")).await.unwrap();
        let removed = store.id("clicks").to_owned();
        store.forget("clicks").await.unwrap();
        store.create(&record("clicks")).await.unwrap();
        let id = store.id("clicks").to_owned();
        assert!(id != removed && id != "clicks" && job_id::name(&id) == "clicks", "{id}");
        assert_eq!(open(&master, &WriteCache::default()).await.0.id("clicks"), id);

        // An older scheduler reads the record, finds no snapshot entry that it can use, and writes the record without the id.
        let entry = async |key| store.state.get(key).await.unwrap().unwrap();
        let record: Record = parse(&entry("job/clicks").await).unwrap();
        assert!(parse::<CommitEntry>(&entry("snapshot/clicks").await).is_err());
        store.state.put("job/clicks", encode(&record)).await.unwrap();
        assert_eq!(open(&master, &WriteCache::default()).await.0.id("clicks"), id);
    }

    #[tokio::test]
    async fn state_lost_in_a_restore_is_rewritten() {
        let cache = WriteCache::default();
        let (master, backup) = (FakeMaster::start().await, FakeMaster::start().await);
        // The backup has one job, which was removed since.
        let (mut store, _) = open(&backup, &WriteCache::default()).await;
        store.save(&record("old")).await.unwrap();
        let (mut store, _) = open(&master, &cache).await;
        for name in ["old", "new", "newer"] {
            store.save(&record(name)).await.unwrap();
        }
        let next = |epoch| CommitEntry {
            attempt: 3,
            epoch,
            ..CommitEntry::default()
        };
        store
            .fence_older_attempts("new", None, |_| Some(next(5)))
            .await
            .unwrap()
            .unwrap();
        store.cache_commit_entry("new", &next(70), 1_000);
        store.forget("old").await.unwrap();

        let (mut store, jobs) = open(&backup, &cache).await;
        assert_eq!(jobs, ["new", "newer"]);
        let begun = store
            .fence_older_attempts("new", None, |current| Some(current.clone()))
            .await;
        assert_eq!(begun.unwrap().unwrap().0, next(70));
        store.save(&record("new")).await.unwrap();

        // Another scheduler was active meanwhile and removed a job, which must stay removed.
        let (mut other, _) = open(&backup, &WriteCache::default()).await;
        other.forget("newer").await.unwrap();
        assert_eq!(open(&backup, &cache).await.1, ["new"]);
    }
}

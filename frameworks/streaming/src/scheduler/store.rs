//! The scheduler's persistent state. The masters store it, so a scheduler can fail over to any host.
//!
//! ```text
//! leader                the active scheduler
//! framework-id
//! job/<name>            the job's specification, desired state and tasks (a `Record`), id and other parts of a `StoredJob`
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
//! The [`FencedStore`] keeps a replaced scheduler from writing, and repairs the keys after a restore from a backup.

use std::collections::HashMap;

use parking_lot::Mutex;
use proffer_sdk::CallError;
use proffer_sdk::fenced_store::{self, FencedStore, Layout};
use proffer_sdk::internal::RequestError;
use proffer_sdk::leadership::{self, Fence, LeadershipError};
use proffer_sdk::restore::WriteCache;
use proffer_sdk::state::{Entry, Outcome, State, StateError};
use proffer_stream_engine::job_id;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use super::record::Record;
use super::stored_job::{Rollout, StoredJob};
use super::worker_options::WorkerOptions;
use crate::assignment::{CommitEntry, SNAPSHOT_PREFIX, snapshot_key};
use crate::report::worker_error_key;

const FRAMEWORK_ID: &str = "framework-id";
const JOB: &str = "job/";
const LAYOUT: Layout = Layout::claiming(&[FRAMEWORK_ID, JOB]).stale_if(is_stale);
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

impl From<fenced_store::StoreError> for StoreError {
    fn from(error: fenced_store::StoreError) -> Self {
        match error {
            fenced_store::StoreError::State { action, key, source } => Self::State { action, key, source },
            _ => Self::Overtaken,
        }
    }
}

impl From<StoreError> for RequestError {
    fn from(error: StoreError) -> Self {
        Self::unavailable(error)
    }
}

/// The state that a previous scheduler stored.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub(super) framework_id: Option<String>,
    pub(super) jobs: Vec<StoredJob>,
}

#[derive(Debug, Serialize, Deserialize)]
struct EncodedJob<R> {
    #[serde(flatten)]
    record: R,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(default, skip_serializing_if = "WorkerOptions::is_empty")]
    worker_options: WorkerOptions,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lineage: Option<Lineage>,
    #[serde(default, skip_serializing_if = "Rollout::is_empty")]
    rollout: Rollout,
}

#[derive(Debug)]
pub(super) struct Store {
    keys: FencedStore,
    /// The ids of jobs, by name. A job without an entry has its name as its id.
    ids: HashMap<String, String>,
    /// The size of each job's record, by name.
    sizes: Mutex<HashMap<String, u64>>,
}

impl Store {
    /// Opens and loads the store as the active scheduler.
    pub(super) async fn open(state: State, fence: Fence, cache: WriteCache) -> Result<(Self, Recovered), StoreError> {
        let (keys, entries) = FencedStore::open(state, fence, cache, LAYOUT).await?;
        let (mut recovered, mut ids) = (Recovered::default(), HashMap::new());
        let mut sizes = HashMap::new();
        for entry in &entries {
            if entry.key == FRAMEWORK_ID {
                recovered.framework_id = Some(String::from_utf8_lossy(&entry.value).into_owned());
                continue;
            }
            let EncodedJob::<Record> {
                record,
                mut id,
                worker_options,
                lineage,
                rollout,
            } = parse(entry)?;
            if id.is_none() {
                let key = snapshot_key(record.name());
                let guard = keys.state().get(&key).await.map_err(state_error("get", &key))?;
                id = guard.as_ref().and_then(guarded_id);
            }
            ids.extend(id.map(|id| (record.name().to_owned(), id)));
            let lineage = lineage.unwrap_or_else(|| Lineage::derive(&record));
            sizes.insert(record.name().to_owned(), entry.value.len() as u64);
            recovered.jobs.push(StoredJob {
                record,
                options: worker_options,
                lineage,
                rollout,
            });
        }
        let sizes = Mutex::new(sizes);
        Ok((Self { keys, ids, sizes }, recovered))
    }

    /// The namespace, for watches.
    pub(super) fn state(&self) -> &State {
        self.keys.state()
    }

    pub(super) fn fenced_store(&self) -> FencedStore {
        self.keys.clone()
    }

    pub(super) async fn save_framework_id(&self, id: &str) -> Result<(), StoreError> {
        Ok(self.keys.put(FRAMEWORK_ID, id.to_owned()).await?)
    }

    /// The id of a job.
    pub(super) fn id<'a>(&'a self, name: &'a str) -> &'a str {
        self.ids.get(name).map_or(name, String::as_str)
    }

    /// Stores a new job with a new id.
    pub(super) async fn create(&mut self, job: &StoredJob) -> Result<(), StoreError> {
        let record = &job.record;
        // Each half of a UUID has a few fixed bits.
        let halves = [(); 2].map(|()| uuid::Uuid::new_v4().as_u64_pair());
        let id = job_id::new(record.name(), halves.map(|(high, low)| high ^ low));
        self.create_as(job, id).await
    }

    /// Stores a job with the id of its existing snapshots.
    pub(super) async fn create_as(&mut self, job: &StoredJob, id: String) -> Result<(), StoreError> {
        let record = &job.record;
        let guard = encode(&format!("{GUARD}{id}"));
        self.keys.put(snapshot_key(record.name()), guard).await?;
        let former = self.ids.insert(record.name().to_owned(), id.clone());
        self.save(job).await?;
        if let Some(former) = former.filter(|former| *former != id) {
            self.delete_worker_keys(&former).await?;
        }
        Ok(())
    }

    /// Deletes the keys that the workers of a job id write.
    async fn delete_worker_keys(&self, id: &str) -> Result<(), StoreError> {
        self.keys.delete(snapshot_key(id)).await?;
        Ok(self.keys.delete(worker_error_key(id)).await?)
    }

    /// Caches a commit entry that a worker wrote.
    pub(super) fn cache_commit_entry(&self, name: &str, current: &CommitEntry, version: u64) {
        self.keys
            .cache()
            .record_write(&snapshot_key(self.id(name)), encode(current), version);
    }

    /// Stores a job durably.
    pub(super) async fn save(&self, job: &StoredJob) -> Result<(), StoreError> {
        let name = job.record.name();
        let value = self.encode_job(job);
        let size = value.len() as u64;
        self.keys.put(format!("{JOB}{name}"), value).await?;
        self.sizes.lock().insert(name.to_owned(), size);
        Ok(())
    }

    fn encode_job(&self, job: &StoredJob) -> Vec<u8> {
        encode(&EncodedJob {
            record: &job.record,
            id: self.ids.get(job.record.name()).cloned(),
            worker_options: job.options.clone(),
            lineage: (!job.lineage.is_empty()).then(|| job.lineage.clone()),
            rollout: job.rollout.clone(),
        })
    }

    /// The size that [`Self::save`] would store.
    pub(super) fn bytes_of(&self, job: &StoredJob) -> u64 {
        self.encode_job(job).len() as u64
    }

    /// The size of a job as it was last stored.
    pub(super) fn stored_bytes(&self, name: &str) -> u64 {
        self.sizes.lock().get(name).copied().unwrap_or(0)
    }

    /// Deletes an ended job and its workers' keys.
    pub(super) async fn forget(&mut self, name: &str) -> Result<(), StoreError> {
        self.keys.delete(format!("{JOB}{name}")).await?;
        self.delete_worker_keys(self.id(name)).await?;
        self.keys.delete(snapshot_key(name)).await?;
        self.ids.remove(name);
        self.sizes.lock().remove(name);
        Ok(())
    }

    /// Deletes the id of a removed framework.
    pub(super) async fn forget_framework(&self) -> Result<(), StoreError> {
        self.keys.delete(FRAMEWORK_ID).await?;
        self.keys.cache().forget(FRAMEWORK_ID);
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
            let Some(mut updated) = next(&current) else {
                return Ok(Err(current));
            };
            let value = encode(&updated);
            // A commit keeps the attempt, and a scheduler's write changes it.
            let after_commit = |entry: &Entry| {
                let stored: CommitEntry = parse(entry).ok()?;
                if entry.version < version || stored.attempt != current.attempt {
                    return None;
                }
                updated = next(&stored)?;
                Some(encode(&updated).into())
            };
            let outcome = self
                .keys
                .compare_and_set_contended(&key, version, value, after_commit)
                .await?;
            match outcome {
                Outcome::Done { version } => return Ok(Ok((updated, version))),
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

/// Reads a job's commit entry and its version from the masters.
pub(super) async fn read_commit_entry(state: &State, job_id: &str) -> Result<(CommitEntry, u64), StoreError> {
    let key = snapshot_key(job_id);
    match state.get(&key).await.map_err(state_error("get", &key))? {
        Some(entry) => Ok((parse(&entry)?, entry.version)),
        None => Ok(Default::default()),
    }
}

/// Returns true if a value that the masters have restored from a backup must be overwritten.
fn is_stale(key: &str, stored: &[u8], cached: &[u8]) -> bool {
    let progress = |value: &[u8]| {
        let current: Option<CommitEntry> = serde_json::from_slice(value).ok();
        current.map(|current| (current.attempt, current.epoch, current.ended.is_some()))
    };
    match key.starts_with(SNAPSHOT_PREFIX) {
        // Workers may have committed newer snapshots since the restore.
        true => progress(stored) < progress(cached),
        false => stored != cached,
    }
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

/// Logs a failed write, and returns false for it.
pub(super) fn is_stored(result: Result<(), StoreError>, message: &str) -> bool {
    let log = |error: &StoreError| tracing::warn!(error = error as &dyn std::error::Error, "{message}");
    result.inspect_err(log).is_ok()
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
        let names = recovered.jobs.iter().map(|job| job.record.name().to_owned());
        (store, names.collect())
    }

    fn record(name: &str) -> StoredJob {
        Record::new(JobSpec::sql(name, "x"), 1, 0).into()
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
        let entry = async |key| store.state().get(key).await.unwrap().unwrap();
        let record: Record = parse(&entry("job/clicks").await).unwrap();
        assert!(parse::<CommitEntry>(&entry("snapshot/clicks").await).is_err());
        store.state().put("job/clicks", encode(&record)).await.unwrap();
        assert_eq!(open(&master, &WriteCache::default()).await.0.id("clicks"), id);
    }

    #[tokio::test]
    async fn a_replaced_scheduler_never_writes() {
        let master = FakeMaster::start().await;
        let mut changed = record("clicks");
        changed.record.restarts = 1;
        for write in 0..5 {
            let (mut old, _) = open(&master, &WriteCache::default()).await;
            old.create(&record("clicks")).await.unwrap();
            let (new, _) = open(&master, &WriteCache::default()).await;
            let contents = async || {
                let entries = new.state().list("").await.unwrap().into_iter();
                let entries = entries.filter(|entry| entry.key != leadership::LEADER);
                entries.map(|entry| (entry.key, entry.version)).collect::<Vec<_>>()
            };
            let before = contents().await;
            let result = match write {
                // The retry of a write whose response was lost. It finds its own value, under the successor's claim.
                0 => old.save(&record("clicks")).await,
                1 => old.create(&record("other")).await,
                2 => old.forget("clicks").await,
                3 => old.save_framework_id("old").await,
                _ => {
                    let fenced = old.fence_older_attempts("clicks", None, |entry| Some(entry.clone()));
                    fenced.await.map(drop)
                }
            };
            assert!(matches!(result, Err(StoreError::Overtaken)), "{write}: {result:?}");
            assert!(old.save(&changed).await.is_err());
            assert_eq!(contents().await, before);
            new.save(&changed).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_job_that_commits_every_two_round_trips_is_fenced_at_its_last_commit() {
        let master = FakeMaster::start().await;
        let (store, _) = open(&master, &WriteCache::default()).await;
        let key = snapshot_key("clicks");
        let commit_until_fenced = async {
            let mut entry = CommitEntry::default();
            let mut version = 0;
            for epoch in 1..200 {
                entry.epoch = epoch;
                match store
                    .state()
                    .compare_and_set(&*key, version, encode(&entry))
                    .await
                    .unwrap()
                {
                    Outcome::Done { version: written } => version = written,
                    _ => return epoch - 1,
                }
                store.state().get(&key).await.unwrap();
            }
            panic!("the job was never fenced");
        };

        let fence = store.fence_older_attempts("clicks", None, |entry| Some(entry.fenced()));
        let (committed, fenced) = tokio::join!(commit_until_fenced, fence);
        let fenced = fenced.unwrap().unwrap();
        assert_eq!(fenced.0.epoch, committed);
        assert_eq!(read_commit_entry(store.state(), "clicks").await.unwrap(), fenced);
    }

    #[test]
    fn stored_worker_options_open_whole_and_older_schedulers_ignore_them() {
        let text = include_str!("../../tests/fixtures/job-with-worker-options.json");
        let stored: EncodedJob<Record> = serde_json::from_str(text).unwrap();
        let resources = stored.worker_options.resources(stored.record.spec());
        assert_eq!(resources.to_text(0), "cpus:0.5;mem:2048;disk:1024;gpus:1;licenses:2");
        let value: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::json!(stored), value);
        assert_eq!(serde_json::from_str::<Record>(text).unwrap(), stored.record);
    }

    #[tokio::test]
    async fn state_lost_in_a_restore_is_rewritten() {
        let cache = WriteCache::default();
        let (master, backup) = (FakeMaster::start().await, FakeMaster::start().await);
        // The backup has one job, which was removed since.
        let (store, _) = open(&backup, &WriteCache::default()).await;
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

        let (store, jobs) = open(&backup, &cache).await;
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

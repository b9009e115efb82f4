//! The registry cache: a copy of the masters' replicated state in a sled database. It avoids replaying the raft log at
//! startup, and is never the source of truth.
//!
//! The cache is rebuilt from the snapshot and the log whenever it is in doubt, because sled 0.34 may silently open
//! damaged files as truncated or empty. A summary record, written in the same batch as the data, holds the applied
//! index, the record count and a checksum. On a mismatch the data is discarded.
//!
//! There is one tree, with these keys:
//!
//! | key | record | since level |
//! |---|---|---|
//! | `m` | the summary | 1 |
//! | `a<agent id>`, `f<framework id>` | agents, frameworks | 1 |
//! | `c<framework id>`, `g<agent id>` | completed frameworks, gone agents; prefixed with the log index, which orders them | 1 |
//! | `l`, `w` | the compatibility level; the maintenance schedule | 2 |
//! | `p<member id>`, `r<member id>` | members; removed members, with the log index | 2 |
//! | `s<namespace>\0<key>` | framework state. Large values are stored in separate files | 2 |
//! | `q<role>`, `h<role>` | quotas, weights | 3; task bounds in quotas 5 |
//! | `k`, `u<name>` | whether authentication is required; principals | 4 |
//! | `t<id>`, `v<id>` | used join tokens; revoked certificates | 4 |
//!
//! A newer release reads the cache of an older one. An older release discards a cache with unknown records.
//!
//! sled panics on some corruption, and those panics are caught. Opening a corrupt database may also abort the process,
//! so a marker file exists while sled opens. If the next start finds that marker, it discards the cache.
//!
//! A level is a version of the registry's format.

mod batch;
mod keys;
mod summary;
#[cfg(test)]
mod tests;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proffer_proto::access::Principal;
use proffer_proto::compiled::Compiled;
use proffer_proto::internal::registry::{
    Agent, Change, Completed, Framework, Gone, Member, Quota, Registry, SpentToken, StateEntry, Weight,
};

use batch::{Batch, Write, ordered_record};
use summary::Summary;
use values::ValueStore;

const CACHE_BYTES: u64 = 8 << 20;
/// How long to wait for a previous handle in this process to release sled's lock.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(2);
const LOCK_RETRY: Duration = Duration::from_millis(2);
/// sled keeps several buffers of this size.
const SEGMENT_BYTES: usize = 64 << 10;
/// Records in each batch of a rebuild.
const REBUILD_RECORDS: usize = 4096;
/// The cache is oversized if sled's files exceed both this multiple of the live data and `GROWTH_BYTES`.
const GROWTH_MAX: u64 = 10;
/// The size up to which the cache is never rebuilt for its size.
pub const GROWTH_BYTES: u64 = 64 << 20;

/// A failure of the cache, after which it must be discarded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the registry cache's database (sled) reported an error")]
    Sled(#[from] sled::Error),
    #[error("the registry cache's database (sled) panicked")]
    Panicked,
    #[error("failed to access the registry cache files")]
    Io(#[from] io::Error),
    /// The cache is missing or inconsistent.
    #[error("the registry cache is unusable: {0}")]
    Unusable(&'static str),
}

/// The registry cache: the registry on disk, as of the last applied change.
#[derive(Debug)]
pub struct AppliedRegistry {
    db: sled::Db,
    values: ValueStore,
    summary: Summary,
    /// The size of the keys and values in sled, without the summary.
    live_bytes: u64,
}

impl AppliedRegistry {
    /// Opens the cache, and returns it with the registry and the applied index.
    ///
    /// # Errors
    /// The cache is missing, corrupt or incomplete.
    pub fn open(directory: &Path) -> Result<(Self, Registry, u64), Error> {
        let marker = marker_path(directory);
        if marker.exists() {
            return Err(Error::Unusable(
                "the previous master process crashed while opening the registry cache",
            ));
        }
        if !directory.exists() {
            return Err(Error::Unusable("the cache directory does not exist yet"));
        }
        std::fs::write(&marker, "")?;
        let opened = catch_panic(|| {
            let (applied, registry) = Self::read(open_sled(directory)?, ValueStore::of(directory))?;
            let index = applied.summary.applied;
            Ok((applied, registry, index))
        });
        std::fs::remove_file(&marker)?;
        opened
    }

    /// Discards the cache and writes the registry as of `index`.
    pub fn rebuild(directory: &Path, registry: &Registry, index: u64) -> Result<Self, Error> {
        remove(directory)?;
        catch_panic(|| {
            let mut applied = Self {
                db: open_sled(directory)?,
                values: ValueStore::of(directory),
                summary: Summary::default(),
                live_bytes: 0,
            };
            // The summary is written last, so an interrupted rebuild is detected.
            let mut chunk = BTreeMap::new();
            for (key, write) in all_records(registry) {
                chunk.insert(key, write);
                if chunk.len() >= REBUILD_RECORDS {
                    let records = applied.records(std::mem::take(&mut chunk))?;
                    applied.db.apply_batch(records)?;
                }
            }
            applied.write(index, chunk)?;
            Ok(applied)
        })
    }

    /// Applies one committed change.
    pub fn apply(&mut self, index: u64, change: &Change) -> Result<(), Error> {
        self.apply_each(std::iter::once((index, change)))
    }

    /// Applies committed changes, in ascending index order, as one batch. Only the last write of each key is stored.
    ///
    /// # Errors
    /// sled failed. The batch is atomic.
    pub fn apply_all(&mut self, changes: &[(u64, Change)]) -> Result<(), Error> {
        self.apply_each(changes.iter().map(|(index, change)| (*index, change)))
    }

    fn apply_each<'a>(&mut self, changes: impl Iterator<Item = (u64, &'a Change)>) -> Result<(), Error> {
        catch_panic(|| {
            let mut batch = Batch::new(&self.db);
            let mut last = self.summary.applied;
            for (index, change) in changes {
                batch.apply(index, change)?;
                last = index;
            }
            let writes = batch.writes;
            self.write(last, writes)
        })?;
        if self.values.needs_flush() {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Flushes sled's buffers to disk.
    pub fn flush(&mut self) -> Result<(), Error> {
        catch_panic(|| {
            self.db.flush()?;
            self.values.collect_garbage()
        })
    }

    /// Returns true if sled's files have grown far beyond the live data. sled 0.34 stores each large page in a file,
    /// and leaves some of these files behind as keys come and go. A rebuild frees their space.
    pub fn is_oversized(&self) -> Result<bool, Error> {
        Ok(self.db.size_on_disk()? > GROWTH_BYTES.max(self.live_bytes * GROWTH_MAX))
    }

    /// Leaks a failed sled handle, because dropping it after a panic may deadlock.
    pub fn abandon(self) {
        std::mem::forget(self);
    }

    fn read(db: sled::Db, values: ValueStore) -> Result<(Self, Registry), Error> {
        let mut computed = Summary::default();
        let mut stored = None;
        let mut contents = Contents::default();
        let mut live_bytes = 0;
        for record in db.iter() {
            let (key, value) = record?;
            if key == keys::SUMMARY {
                stored = Some(Summary::decode(&value)?);
                continue;
            }
            computed.add(&key, &value);
            live_bytes += (key.len() + value.len()) as u64;
            contents.add(&key, &value, &values)?;
        }
        let summary = stored.ok_or(Error::Unusable("the cache has no summary record"))?;
        computed.applied = summary.applied;
        if computed != summary {
            return Err(Error::Unusable(
                "the cache's records do not match the checksum in its summary",
            ));
        }
        let applied = Self {
            db,
            values,
            summary,
            live_bytes,
        };
        if applied.is_oversized()? {
            return Err(Error::Unusable(
                "the cache files have grown far beyond the size of the live data",
            ));
        }
        applied.values.retain_files(&contents.files)?;
        Ok((applied, contents.into_registry()))
    }

    /// Writes a batch with the updated summary. `writes` must not contain the summary key.
    fn write(&mut self, index: u64, writes: BTreeMap<Vec<u8>, Write>) -> Result<(), Error> {
        let previous = self.summary;
        self.summary.applied = index;
        let result = self.records(writes).and_then(|mut batch| {
            batch.insert(keys::SUMMARY, self.summary.encode());
            Ok(self.db.apply_batch(batch)?)
        });
        if result.is_err() {
            self.summary = previous;
        }
        result
    }

    /// Converts writes to a sled batch, and updates the summary.
    fn records(&mut self, writes: BTreeMap<Vec<u8>, Write>) -> Result<sled::Batch, Error> {
        let mut batch = sled::Batch::default();
        for (key, write) in writes {
            if let Some(old) = self.db.get(&key)? {
                self.summary.subtract(&key, &old);
                self.live_bytes = self.live_bytes.saturating_sub((key.len() + old.len()) as u64);
                if key.first() == Some(&keys::STATE) {
                    self.values.mark_garbage(&old);
                }
            }
            let record = match write {
                Write::Record(record) => record,
                Write::Value(version, value) => self.values.record(version, &value)?,
                Write::Delete => {
                    batch.remove(key);
                    continue;
                }
            };
            self.summary.add(&key, &record);
            self.live_bytes += (key.len() + record.len()) as u64;
            batch.insert(key, record);
        }
        Ok(batch)
    }

    /// Makes the record of a framework undecodable.
    #[cfg(test)]
    pub(crate) fn damage(&self, id: &proffer_proto::v1::FrameworkId) {
        let old = self.db.insert(keys::framework(id), &[0xff][..]);
        assert!(old.expect("sled writes").is_some(), "there is no framework {id}");
    }
}

/// The records read so far.
#[derive(Default)]
struct Contents {
    registry: Registry,
    completed: Vec<(u64, Completed)>,
    gone: Vec<(u64, Gone)>,
    removed: Vec<(u64, u64)>,
    /// The versions whose values are stored in files.
    files: BTreeSet<u64>,
}

impl Contents {
    /// Adds one record. Records arrive in key order.
    fn add(&mut self, key: &[u8], value: &[u8], values: &ValueStore) -> Result<(), Error> {
        let bad_key = Error::Unusable("a cache record has an invalid key");
        match key.first() {
            Some(&keys::AGENT) => self.registry.agents.push(decode::<Agent>(value)?),
            Some(&keys::FRAMEWORK) => self.registry.frameworks.push(decode::<Framework>(value)?),
            Some(&keys::COMPLETED) => {
                let (order, body) = split_order(value)?;
                self.completed.push((order, decode(body)?));
            }
            Some(&keys::GONE) => {
                let (order, body) = split_order(value)?;
                self.gone.push((order, decode(body)?));
            }
            Some(&keys::MEMBER) => self.registry.members.push(decode::<Member>(value)?),
            Some(&keys::REMOVED) => {
                let (order, _) = split_order(value)?;
                self.removed.push((order, keys::number(key).ok_or(bad_key)?));
            }
            Some(&keys::STATE) => {
                let (namespace, name) = keys::split_state_key(key).ok_or(bad_key)?;
                let (version, bytes) = values.read(value)?;
                if values::is_in_file(value) {
                    self.files.insert(version);
                }
                self.registry.state.push(StateEntry {
                    namespace: namespace.to_owned(),
                    key: name.to_owned(),
                    value: bytes,
                    version,
                });
            }
            _ if key == keys::LEVEL => {
                let level = value
                    .try_into()
                    .map_err(|_| Error::Unusable("the cached compatibility level is not a 32-bit number"))?;
                self.registry.level = Some(u32::from_be_bytes(level));
            }
            Some(&keys::QUOTA) => self.registry.quotas.push(decode::<Quota>(value)?),
            Some(&keys::WEIGHT) => self.registry.weights.push(decode::<Weight>(value)?),
            Some(&keys::PRINCIPAL) => self.registry.principals.push(decode::<Principal>(value)?),
            Some(&keys::SPENT) => self.registry.spent_tokens.push(decode::<SpentToken>(value)?),
            Some(&keys::REVOKED) => {
                let credential = keys::text(key).ok_or(bad_key)?;
                self.registry.revoked_credentials.push(credential);
            }
            _ if key == keys::ACCESS => self.registry.access = Some(decode(value)?),
            _ if key == keys::MAINTENANCE => self.registry.maintenance = Some(decode(value)?),
            _ => {
                return Err(Error::Unusable(
                    "a cache record has an unknown type; a newer version may have written it",
                ));
            }
        }
        Ok(())
    }

    fn into_registry(mut self) -> Registry {
        self.completed.sort_by_key(|(order, _)| *order);
        self.gone.sort_by_key(|(order, _)| *order);
        self.removed.sort_unstable();
        let mut registry = self.registry;
        registry.completed_frameworks = self.completed.into_iter().map(|(_, completed)| completed).collect();
        registry.gone_agents = self.gone.into_iter().map(|(_, gone)| gone).collect();
        registry.removed_members = self.removed.into_iter().map(|(_, id)| id).collect();
        registry
    }
}

/// Removes the files of the registry cache.
pub fn remove(directory: &Path) -> Result<(), Error> {
    for directory in [directory, &values::directory(directory)] {
        if directory.exists() {
            std::fs::remove_dir_all(directory)?;
        }
    }
    Ok(values::remove_file(&marker_path(directory))?)
}

/// Returns the writes for a complete registry.
fn all_records(registry: &Registry) -> impl Iterator<Item = (Vec<u8>, Write)> {
    let record = Write::Record;
    let agents = registry.agents.iter().filter_map(move |agent| {
        let id = agent.info.id.as_ref()?;
        Some((keys::agent(id), record(agent.encoded())))
    });
    let frameworks = registry.frameworks.iter().filter_map(move |framework| {
        let id = framework.info.id.as_ref()?;
        Some((keys::framework(id), record(framework.encoded())))
    });
    // The list position stands in for the log index as the sort order. It is lower than any later log index, because
    // each item took at least one log entry.
    let completed = (0..).zip(&registry.completed_frameworks);
    let completed = completed.filter_map(move |(order, completed)| {
        let id = completed.info.id.as_ref()?;
        Some((keys::completed(id), record(ordered_record(order, completed))))
    });
    let gone = (0..).zip(&registry.gone_agents);
    let gone = gone.map(move |(order, gone)| (keys::gone(&gone.agent_id), record(ordered_record(order, gone))));
    let members = registry.members.iter();
    let members = members.map(move |member| (keys::member(member.id), record(member.encoded())));
    let removed = (0u64..).zip(&registry.removed_members);
    let removed = removed.map(move |(order, id)| (keys::removed(*id), record(order.to_be_bytes().to_vec())));
    let level = registry.level.iter();
    let level = level.map(move |level| (keys::LEVEL.to_vec(), record(level.to_be_bytes().to_vec())));
    let maintenance = registry.maintenance.iter();
    let maintenance = maintenance.map(move |schedule| (keys::MAINTENANCE.to_vec(), record(schedule.encoded())));
    let quotas = registry.quotas.iter();
    let quotas = quotas.map(move |quota| (keys::quota(&quota.role), record(quota.encoded())));
    let weights = registry.weights.iter();
    let weights = weights.map(move |weight| (keys::weight(&weight.role), record(weight.encoded())));
    let access = registry.access.iter();
    let access = access.map(move |access| (keys::ACCESS.to_vec(), record(access.encoded())));
    let principals = registry.principals.iter();
    let principals = principals.map(move |principal| (keys::principal(&principal.name), record(principal.encoded())));
    let spent = registry.spent_tokens.iter();
    let spent = spent.map(move |token| (keys::spent(&token.id), record(token.encoded())));
    let revoked = registry.revoked_credentials.iter();
    let revoked = revoked.map(move |credential| (keys::revoked(credential), record(Vec::new())));
    let state = registry.state.iter().map(|entry| {
        let key = keys::state(&entry.namespace, &entry.key);
        (key, Write::Value(entry.version, entry.value.clone()))
    });
    agents
        .chain(frameworks)
        .chain(completed)
        .chain(gone)
        .chain(members)
        .chain(removed)
        .chain(level)
        .chain(maintenance)
        .chain(quotas)
        .chain(weights)
        .chain(access)
        .chain(principals)
        .chain(spent)
        .chain(revoked)
        .chain(state)
}

fn split_order(value: &[u8]) -> Result<(u64, &[u8]), Error> {
    let (order, body) = value
        .split_first_chunk::<8>()
        .ok_or(Error::Unusable("a cache record is truncated"))?;
    Ok((u64::from_be_bytes(*order), body))
}

fn decode<T: Compiled>(record: &[u8]) -> Result<T, Error> {
    T::decode_from(record).map_err(|_| Error::Unusable("failed to decode a cache record"))
}

fn marker_path(directory: &Path) -> PathBuf {
    directory.with_extension("opening")
}

fn open_sled(directory: &Path) -> Result<sled::Db, Error> {
    let config = sled::Config::new()
        .path(directory)
        .cache_capacity(CACHE_BYTES)
        .segment_size(SEGMENT_BYTES)
        .mode(sled::Mode::LowSpace)
        .flush_every_ms(None);
    let started = Instant::now();
    loop {
        match config.open() {
            // sled holds its file lock until its background threads drop the previous handle in this process. No other
            // process can hold it, because the work directory is locked.
            Err(sled::Error::Io(error)) if error.kind() == ErrorKind::Other && started.elapsed() < LOCK_WAIT_MAX => {
                tracing::debug!(%error, "failed to open the registry cache's database; retrying");
                std::thread::sleep(LOCK_RETRY);
            }
            opened => return Ok(opened?),
        }
    }
}

fn catch_panic<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(Error::Panicked))
}

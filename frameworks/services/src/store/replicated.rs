//! The store in the masters' replicated state, which lets a scheduler fail over to any host.
//!
//! ```text
//! leader                the active scheduler
//! framework-id
//! service/<id>          the versions of a service
//! past/<id>/<version>   the *overflow version*: the last fully ready version, if `service/<id>` has no room for it
//! task/<task id>        a launch: the record of a task
//! home/<id>             the persistent volumes of an instance
//! restarts/<id>         the restart count of a service
//! ```
//!
//! Only the active scheduler writes. After a write, and before it acts on that write, the scheduler checks its *fence*,
//! which shows whether it is still the active one: see [`leadership`](proffer_sdk::leadership). When it opens the
//! store, it *claims* the services: it rewrites their keys unchanged, so that any compare-and-set by the previous
//! scheduler fails.

mod repair;
mod write_behind;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

use futures_util::future::try_join_all;
use proffer_sdk::Masters;
use proffer_sdk::leadership::{self, Fence};
use proffer_sdk::state::{Entry, Outcome, State, StateError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::plan::Launch;
use crate::plan::volume_sets::VolumeSet;
use crate::versions::{Version, Versions};

use self::write_behind::WriteBehind;
use super::namespace::{Namespace, SharedSnapshot};
use super::{Recovered, StoreError};

/// The key of the framework's id.
pub(crate) const FRAMEWORK_ID: &str = "framework-id";
const SERVICE: &str = "service/";
const OVERFLOW: &str = "past/";
const TASK: &str = "task/";
const VOLUME_SET: &str = "home/";
const RESTARTS: &str = "restarts/";

/// The masters' size limit for a value.
const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// A restore raises the versions of new writes by more than this. A move that spans so many writes is treated alike.
const RESTORE_GAP: u64 = 1_000_000;

/// The stored form of a service.
#[derive(Serialize, Deserialize)]
struct StoredService {
    #[serde(flatten)]
    versions: Versions,
    /// The number of the overflow version, which did not fit into this value and is stored under its own `past/` key.
    /// `apart` is the field's name in the stored format.
    #[serde(default, rename = "apart", skip_serializing_if = "Option::is_none")]
    overflow: Option<u64>,
}

/// The store in the masters' state.
#[derive(Debug)]
pub struct Replicated {
    state: State,
    fence: Fence,
    written: WrittenKeys,
    write_behind: WriteBehind,
    snapshot: SharedSnapshot,
}

/// A record of this scheduler's writes, for compare-and-set and for detecting that the masters were restored from a
/// backup.
#[derive(Clone, Debug, Default)]
pub(super) struct WrittenKeys {
    /// The framework id, and the version of its key.
    id: String,
    id_version: u64,
    /// The compare-and-set version of each `service/` key (not a version of the service). The next write must match it.
    services: HashMap<String, u64>,
    /// The number of the overflow version (the one under a `past/` key), by service id.
    overflow: HashMap<String, u64>,
    /// The ids of the stored tasks.
    live: HashSet<String>,
    /// The restart counts, by service.
    restarts: BTreeMap<String, u64>,
}

impl Replicated {
    /// Opens the store as the active scheduler. Fails if no master responds in time.
    pub(crate) async fn open(
        masters: Masters,
        namespace: &Namespace,
        fence: Fence,
    ) -> Result<(Self, Recovered), StoreError> {
        let state = State::of(masters, &**namespace);
        let mut replicated = Self {
            write_behind: WriteBehind::start(state.clone(), fence.clone()),
            state,
            fence,
            written: WrittenKeys::default(),
            snapshot: namespace.snapshot.clone(),
        };
        replicated.repair_from_snapshot().await?;
        let recovered = replicated.read().await?;
        Ok((replicated, recovered))
    }

    /// Loads all state, and claims the services.
    async fn read(&mut self) -> Result<Recovered, StoreError> {
        let state = &self.state;
        let id = state
            .get(FRAMEWORK_ID)
            .await
            .map_err(state_error("get", FRAMEWORK_ID))?;
        let services = leadership::claim(state, SERVICE).await;
        let services = services.map_err(state_error("claim", SERVICE))?;
        let mut tasks = state.list(TASK).await.map_err(state_error("list", TASK))?;
        // The masters number all writes in increasing order, so this sorts the tasks by launch time.
        tasks.sort_by_key(|entry| entry.version);
        let volume_sets = state.list(VOLUME_SET).await.map_err(state_error("list", VOLUME_SET))?;
        let restarts = state.list(RESTARTS).await.map_err(state_error("list", RESTARTS))?;
        let restarts = restarts.iter().filter_map(|entry| {
            let service = entry.key.strip_prefix(RESTARTS)?.to_owned();
            Some(parse(entry).map(|restarts| (service, restarts)))
        });
        let restarts = restarts.collect::<Result<BTreeMap<String, u64>, StoreError>>()?;
        let claimed_at = services.iter().map(|entry| entry.version).max().unwrap_or_default();
        let written = services.iter().map(|entry| (entry.key.clone(), entry.version));
        let written = written.collect();
        let mut past: BTreeMap<String, Version> = BTreeMap::new();
        for entry in state.list(OVERFLOW).await.map_err(state_error("list", OVERFLOW))? {
            past.insert(entry.key.clone(), parse(&entry)?);
        }
        let mut overflow = HashMap::new();
        let services = services.iter().map(|entry| {
            let StoredService {
                mut versions,
                overflow: overflow_version,
            } = parse(entry)?;
            let id = versions.current.spec.id.clone();
            if let Some(version) = overflow_version {
                overflow.insert(id.clone(), version);
                versions.history.extend(past.remove(&past_key(&id, version)));
                versions.history.sort_by_key(|past| past.version);
            }
            Ok(versions)
        });
        let services = services.collect::<Result<Vec<Versions>, StoreError>>()?;
        for key in past.keys() {
            // No service refers to it any more.
            state.delete(key).await.map_err(state_error("delete", key))?;
        }
        let launches = tasks.iter().map(parse);
        let id_version = id.as_ref().map_or(0, |entry| entry.version);
        let recovered = Recovered {
            framework_id: id.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()),
            restarts,
            volume_sets: volume_sets
                .iter()
                .map(|entry| parse_volume_set(entry, claimed_at))
                .collect::<Result<_, _>>()?,
            services,
            launches: launches.collect::<Result<Vec<Launch>, _>>()?,
        };
        self.written = WrittenKeys {
            id: recovered.framework_id.clone().unwrap_or_default(),
            id_version,
            services: written,
            overflow,
            live: recovered.launches.iter().map(|launch| launch.task_id.clone()).collect(),
            restarts: recovered.restarts.clone(),
        };
        Ok(recovered)
    }

    pub(super) async fn save_framework_id(&mut self, id: &str) -> Result<(), StoreError> {
        let value = id.as_bytes().to_vec();
        let expected = self.written.id_version;
        let set = self.state.compare_and_set(FRAMEWORK_ID, expected, value.clone());
        match set.await.map_err(state_error("set", FRAMEWORK_ID))?.settle(&value) {
            Outcome::Done { version } => (self.written.id, self.written.id_version) = (id.to_owned(), version),
            Outcome::Conflict { .. } | Outcome::Unknown { .. } => {
                return Err(StoreError::Fenced(FRAMEWORK_ID.to_owned()));
            }
        }
        Ok(self.fence.check().await?)
    }

    /// Writes with compare-and-set against the last key version that this process saw.
    pub(super) async fn save_service(&mut self, versions: &Versions) -> Result<(), StoreError> {
        let id = &versions.current.spec.id;
        let key = format!("{SERVICE}{id}");
        let (value, overflow) = encode_within_limit(versions.clone())?;
        let previous = self.written.overflow.get(id).copied();
        if let Some(past) = overflow.as_ref().filter(|past| previous != Some(past.version)) {
            self.put(&past_key(id, past.version), encode(past)).await?;
        }
        let expected = self.written.services.get(&key).copied().unwrap_or_default();
        let outcome = self.state.compare_and_set(&key, expected, value.clone()).await;
        match outcome.map_err(state_error("set", &key))?.settle(&value) {
            Outcome::Done { version } => {
                let checked = self.fence.check().await.map_err(StoreError::from);
                if let Err(StoreError::Fenced(_)) = checked
                    && expected == 0
                {
                    // The new active scheduler has not seen this service, so undo the write.
                    let _ = self.state.compare_and_delete(&key, version).await;
                }
                self.written.services.insert(key, version);
                let overflow = overflow.map(|past| past.version);
                match overflow {
                    Some(version) => self.written.overflow.insert(id.clone(), version),
                    None => self.written.overflow.remove(id),
                };
                if let Some(previous) = previous.filter(|previous| overflow != Some(*previous)) {
                    self.write_behind.delete(past_key(id, previous));
                }
                checked
            }
            Outcome::Conflict { .. } | Outcome::Unknown { .. } => Err(StoreError::Fenced(key)),
        }
    }

    pub(super) async fn delete_service(&mut self, id: &str) -> Result<(), StoreError> {
        let key = format!("{SERVICE}{id}");
        let expected = self.written.services.get(&key).copied().unwrap_or_default();
        let outcome = self.state.compare_and_delete(&key, expected).await;
        match outcome.map_err(state_error("delete", &key))? {
            // If the response was lost, a missing key still means success.
            Outcome::Done { .. } | Outcome::Conflict { present: None } | Outcome::Unknown { present: None } => {
                self.written.services.remove(&key);
                if let Some(version) = self.written.overflow.remove(id) {
                    self.write_behind.delete(past_key(id, version));
                }
                if self.written.restarts.remove(id).is_some() {
                    self.write_behind.delete(format!("{RESTARTS}{id}"));
                }
                Ok(self.fence.check().await?)
            }
            Outcome::Conflict { .. } | Outcome::Unknown { .. } => Err(StoreError::Fenced(key)),
        }
    }

    /// Writes concurrently, so that the masters can batch the writes.
    pub(super) async fn save_launches(&mut self, launches: &[Launch]) -> Result<(), StoreError> {
        let keys = launches.iter().map(|launch| format!("{TASK}{}", launch.task_id));
        let puts = keys
            .zip(launches)
            .map(async |(key, launch)| self.put(&key, encode(launch)).await);
        try_join_all(puts).await?;
        self.fence.check().await?;
        self.written
            .live
            .extend(launches.iter().map(|launch| launch.task_id.clone()));
        Ok(())
    }

    pub(super) async fn save_volume_set(&self, volume_set: &VolumeSet) -> Result<(), StoreError> {
        self.put(&format!("{VOLUME_SET}{}", volume_set.id), encode(volume_set))
            .await?;
        Ok(self.fence.check().await?)
    }

    pub(super) async fn delete_volume_set(&self, id: &str) -> Result<(), StoreError> {
        let key = format!("{VOLUME_SET}{id}");
        self.state.delete(&key).await.map_err(state_error("delete", &key))
    }

    pub(super) fn save_restarts(&mut self, id: &str, restarts: u64) {
        self.written.restarts.insert(id.to_owned(), restarts);
        self.write_behind.put(format!("{RESTARTS}{id}"), encode(&restarts));
    }

    pub(super) fn forget(&mut self, task_id: &str) {
        if !self.written.live.remove(task_id) {
            return;
        }
        self.write_behind.delete(format!("{TASK}{task_id}"));
    }

    pub(super) async fn clear(&mut self) -> Result<(), StoreError> {
        self.written = WrittenKeys::default();
        self.write_behind.flush().await;
        let keys = self.state.keys("").await.map_err(state_error("list", ""))?;
        let deletes = keys.iter().map(async |key| {
            let deleted = self.state.delete(&key.name).await;
            deleted.map_err(state_error("delete", &key.name))
        });
        try_join_all(deletes).await.map(drop)
    }

    async fn put(&self, key: &str, value: Vec<u8>) -> Result<(), StoreError> {
        let put = self.state.put(key, value).await;
        put.map(drop).map_err(state_error("put", key))
    }
}

/// Encodes a service within the size limit by dropping its oldest history. If even the stable version does not fit next
/// to the current one, returns it to be stored separately.
fn encode_within_limit(versions: Versions) -> Result<(Vec<u8>, Option<Version>), StoreError> {
    let mut stored = StoredService {
        versions,
        overflow: None,
    };
    let mut overflow = None;
    loop {
        let value = encode(&stored);
        if value.len() <= VALUE_BYTES_MAX {
            return Ok((value, overflow));
        }
        let (history, stable) = (&mut stored.versions.history, stored.versions.stable);
        let old = history.iter().position(|past| Some(past.version) != stable);
        if let Some(old) = old {
            history.remove(old);
        } else if let Some(stable) = history.pop() {
            stored.overflow = Some(stable.version);
            overflow = Some(stable);
        } else {
            return Err(StoreError::TooLong {
                bytes: encode(&stored.versions.current.spec).len(),
                max: VALUE_BYTES_MAX,
            });
        }
    }
}

fn past_key(id: &str, version: u64) -> String {
    format!("{OVERFLOW}{id}/{version}")
}

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("stored values are serializable")
}

fn parse<T: DeserializeOwned>(entry: &Entry) -> Result<T, StoreError> {
    serde_json::from_slice(&entry.value).map_err(|error| StoreError::Corrupt {
        path: PathBuf::from(&entry.key),
        reason: error.to_string(),
    })
}

/// Parses the record of a volume set. `current` is the version of a new write.
///
/// A move from before a restore may have been committed since, so repeating or cancelling it could destroy the current
/// data. It is dropped, which leaves both copies to the [inventory](crate::inventory).
fn parse_volume_set(entry: &Entry, current: u64) -> Result<VolumeSet, StoreError> {
    let mut volume_set: VolumeSet = parse(entry)?;
    volume_set
        .move_target
        .take_if(|_| current.saturating_sub(entry.version) > RESTORE_GAP);
    Ok(volume_set)
}

fn state_error(action: &'static str, key: &str) -> impl FnOnce(StateError) -> StoreError + use<> {
    let key = key.to_owned();
    move |source| StoreError::State { action, key, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ServiceSpec;
    use crate::versions::Change;

    #[test]
    fn a_move_survives_a_failover_but_not_a_restore() {
        let entry = Entry {
            key: "home/db".to_owned(),
            value: include_str!("../../tests/scheduler/volume-set-moving.json").into(),
            version: 40,
        };
        assert!(parse_volume_set(&entry, 5_000).unwrap().move_target.is_some());
        assert!(parse_volume_set(&entry, 1 << 40).unwrap().move_target.is_none());
    }

    #[test]
    fn oversized_history_drops_the_oldest_but_keeps_the_last_completed() {
        let spec = |version: u64| ServiceSpec::command("web", format!("{version:02}").repeat(60_000));
        let mut versions = Versions::first(spec(1), 1, 1, 0).marked_stable();
        for version in 2..=10 {
            versions = versions
                .with_change(Change::Spec(Box::new(spec(version))), version, 0)
                .unwrap();
        }
        let (value, overflow) = encode_within_limit(versions).unwrap();
        assert!(value.len() <= 1 << 20 && overflow.is_none());
        let stored = serde_json::from_slice::<StoredService>(&value).unwrap().versions;
        let past: Vec<u64> = stored.history.iter().map(|past| past.version).collect();
        assert_eq!((past, stored.current.version), (vec![1, 4, 5, 6, 7, 8, 9], 10));
    }
}

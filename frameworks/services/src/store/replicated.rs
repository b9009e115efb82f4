//! The store in the masters' replicated state, which lets a scheduler fail over to any host.
//!
//! ```text
//! leader                the active scheduler
//! framework-id
//! claims                the grants, and the claims that roles keep
//! service/<id>          the versions of a service
//! past/<id>/<version>   the *overflow version*: the last fully ready version, if `service/<id>` has no room for it
//! task/<task id>        a launch: the record of a task
//! home/<id>             the persistent volumes of an instance
//! lock/<name>@<role>    the action locks of an installation
//! restarts/<id>         the restart count of a service
//! ```
//!
//! A [`FencedStore`] keeps a replaced scheduler from writing, and repeats the writes that a restore has lost.

mod write_behind;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

use futures_util::future::try_join_all;
use proffer_proto::internal::restore::LABEL_KEY;
use proffer_sdk::Masters;
use proffer_sdk::fenced_store::{FencedStore, Layout};
use proffer_sdk::leadership::Fence;
use proffer_sdk::restore::Restore;
use proffer_sdk::state::{Capacity, Entry, State, StateError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::action_locks::ActionLocks;
use crate::claims::Ledger;
use crate::generated::LabelKey;
use crate::plan::Launch;
use crate::plan::volume_sets::VolumeSet;
use crate::versions::{Version, Versions};

use self::write_behind::WriteBehind;
use super::{Namespace, Recovered, StoreError};

/// The key of the framework's id.
pub(crate) const FRAMEWORK_ID: &str = "framework-id";
const CLAIMS: &str = "claims";
const SERVICE: &str = "service/";
const OVERFLOW: &str = "past/";
const LOCKS: &str = "lock/";
const TASK: &str = "task/";
const VOLUME_SET: &str = "home/";
const RESTARTS: &str = "restarts/";

const LAYOUT: Layout =
    Layout::claiming(&[FRAMEWORK_ID, CLAIMS, SERVICE, LOCKS]).unclaimed(&[OVERFLOW, TASK, VOLUME_SET, RESTARTS]);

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
    store: FencedStore,
    pub(super) label_key: Option<LabelKey>,
    capacity: Capacity,
    write_behind: WriteBehind,
    /// The number of the overflow version (the one under a `past/` key), by service id.
    overflow: HashMap<String, u64>,
    /// The ids of the stored tasks that have not been forgotten.
    live: HashSet<String>,
}

impl Replicated {
    /// Opens the store as the active scheduler, and loads it. Fails if no master responds in time.
    pub(crate) async fn open(
        masters: Masters,
        namespace: &Namespace,
        fence: Fence,
    ) -> Result<(Self, Recovered), StoreError> {
        let (state, known) = (State::of(masters, &**namespace), namespace.cache.versions(SERVICE));
        let (store, mut entries) = FencedStore::open(state, fence, namespace.cache.clone(), LAYOUT).await?;
        // The masters number all writes in increasing order, so this sorts the tasks by launch time.
        entries.sort_by_key(|entry| entry.version);
        let claimed_at = entries.last().map_or(0, |entry| entry.version);
        warn_about_lost_services(&known, &store, claimed_at);
        let under = |prefix: &'static str| entries.iter().filter(move |entry| entry.key.starts_with(prefix));
        let past = under(OVERFLOW).map(|entry| Ok((entry.key.clone(), parse(entry)?)));
        let mut past = past.collect::<Result<BTreeMap<String, Version>, StoreError>>()?;
        let (mut recovered, mut overflow) = (Recovered::default(), HashMap::new());
        for entry in under(SERVICE) {
            let mut stored: StoredService = parse(entry)?;
            if let Some(version) = stored.overflow {
                let (id, history) = (&stored.versions.current.spec.id, &mut stored.versions.history);
                overflow.insert(id.clone(), version);
                history.extend(past.remove(&past_key(id, version)));
                history.sort_by_key(|past| past.version);
            }
            recovered.services.push(stored.versions);
        }
        for entry in under(RESTARTS) {
            recovered
                .restarts
                .insert(entry.key[RESTARTS.len()..].to_owned(), parse(entry)?);
        }
        for entry in under(VOLUME_SET) {
            recovered.volume_sets.push(parse_volume_set(entry, claimed_at)?);
        }
        recovered.launches = under(TASK).map(parse).collect::<Result<_, _>>()?;
        recovered.locks = under(LOCKS).map(parse).collect::<Result<_, _>>()?;
        recovered.claims = under(CLAIMS).next().map(parse).transpose()?.unwrap_or_default();
        recovered.held = Restore::stored_holds(&store).await?;
        let id = under(FRAMEWORK_ID).next();
        recovered.framework_id = id.map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
        // No service refers to these any more.
        let unused: Vec<_> = past.into_keys().map(|key| (key, None)).collect();
        store.write(&unused).await?;
        let replicated = Self {
            label_key: LabelKey::load(store.state())
                .await
                .map_err(state_error("read", LABEL_KEY))?,
            capacity: store.state().capacity().await,
            write_behind: WriteBehind::start(store.clone()),
            store,
            overflow,
            live: recovered.launches.iter().map(|launch| launch.task_id.clone()).collect(),
        };
        Ok((replicated, recovered))
    }

    pub(super) async fn save_framework_id(&self, id: &str) -> Result<(), StoreError> {
        Ok(self.store.put(FRAMEWORK_ID, id.to_owned()).await?)
    }

    pub(super) fn capacity(&self) -> u64 {
        self.capacity.bytes()
    }

    pub(super) async fn save_claims(&self, ledger: &Ledger) -> Result<(), StoreError> {
        Ok(self.store.put(CLAIMS, encode(ledger)).await?)
    }

    pub(super) async fn save_locks(&self, locks: &ActionLocks) -> Result<(), StoreError> {
        let value = (!locks.is_empty()).then(|| encode(locks).into());
        Ok(self.store.write(&[(format!("{LOCKS}{}", locks.key()), value)]).await?)
    }

    pub(super) async fn save_service(&mut self, versions: &Versions) -> Result<(), StoreError> {
        let id = &versions.current.spec.id;
        let (value, overflow) = encode_within_limit(versions.clone())?;
        let previous = self.overflow.get(id).copied();
        if let Some(past) = overflow.as_ref().filter(|past| previous != Some(past.version)) {
            self.store.put(past_key(id, past.version), encode(past)).await?;
        }
        self.store.put(format!("{SERVICE}{id}"), value).await?;
        self.set_overflow(id, overflow.map(|past| past.version)).await;
        Ok(())
    }

    pub(super) async fn delete_service(&mut self, id: &str) -> Result<(), StoreError> {
        self.store.delete(format!("{SERVICE}{id}")).await?;
        self.set_overflow(id, None).await;
        self.write_behind.delete(format!("{RESTARTS}{id}"));
        Ok(())
    }

    /// Records the overflow version of a service, and deletes the previous one.
    async fn set_overflow(&mut self, id: &str, version: Option<u64>) {
        let previous = match version {
            Some(version) => self.overflow.insert(id.to_owned(), version),
            None => self.overflow.remove(id),
        };
        if let Some(previous) = previous.filter(|previous| version != Some(*previous)) {
            // After a failure, the next scheduler deletes it.
            let _ = self.store.delete(past_key(id, previous)).await;
        }
    }

    pub(super) async fn save_launches(&mut self, launches: &[Launch]) -> Result<(), StoreError> {
        self.write_launches(launches.iter()).await?;
        self.live.extend(launches.iter().map(|launch| launch.task_id.clone()));
        Ok(())
    }

    /// Skips the tasks that are forgotten, because their deletion may be in flight.
    pub(super) async fn replace_launches(&self, launches: &[Launch]) -> Result<(), StoreError> {
        let live = launches.iter().filter(|launch| self.live.contains(&launch.task_id));
        self.write_launches(live.collect::<Vec<_>>()).await
    }

    async fn write_launches(&self, launches: impl IntoIterator<Item = &Launch>) -> Result<(), StoreError> {
        let mut puts = Vec::new();
        for launch in launches {
            puts.push((format!("{TASK}{}", launch.task_id), Some(encode(launch).into())));
        }
        Ok(self.store.write(&puts).await?)
    }

    pub(super) async fn save_volume_set(&self, volume_set: &VolumeSet) -> Result<(), StoreError> {
        let key = format!("{VOLUME_SET}{}", volume_set.id);
        Ok(self.store.put(key, encode(volume_set)).await?)
    }

    pub(super) async fn delete_volume_set(&self, id: &str) -> Result<(), StoreError> {
        Ok(self.store.delete(format!("{VOLUME_SET}{id}")).await?)
    }

    pub(super) fn save_restarts(&self, id: &str, restarts: u64) {
        self.write_behind.put(format!("{RESTARTS}{id}"), encode(&restarts));
    }

    pub(super) fn forget(&mut self, task_id: &str) {
        if self.live.remove(task_id) {
            self.write_behind.delete(format!("{TASK}{task_id}"));
        }
    }

    pub(super) fn fenced_store(&self) -> FencedStore {
        self.store.clone()
    }

    pub(super) async fn clear(&mut self) -> Result<(), StoreError> {
        self.write_behind.flush().await;
        self.store.cache().clear();
        let state = self.store.state();
        let keys = state.keys("").await.map_err(state_error("list", ""))?;
        let deletes = keys.iter().map(async |key| {
            let deleted = state.delete(&key.name).await;
            deleted.map_err(state_error("delete", &key.name))
        });
        try_join_all(deletes).await.map(drop)
    }
}

/// Warns about the services that a restore has lost. `known` has the versions of their keys in this process's last
/// term. They are not rewritten, because another scheduler has continued from the backup.
fn warn_about_lost_services(known: &HashMap<String, u64>, store: &FencedStore, current: u64) {
    let is_lost = |(key, version): &(&String, &u64)| {
        current.saturating_sub(**version) > RESTORE_GAP && store.cache().version(key).is_none()
    };
    let lost: Vec<&str> = known
        .iter()
        .filter(is_lost)
        .map(|(key, _)| &key[SERVICE.len()..])
        .collect();
    if !lost.is_empty() {
        tracing::warn!(
            services = ?lost,
            "services were lost: the masters were restored from a backup that lacks them, and another scheduler \
             continued from that backup; run the services again if they are still needed"
        );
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
    use proffer_sdk::leadership::{Candidate, Leader};
    use proffer_sdk::testing::FakeMaster;

    use super::*;
    use crate::spec::ServiceSpec;
    use crate::versions::Change;

    /// Becomes the active scheduler, and returns the store and the ids of its services.
    async fn open(master: &FakeMaster, namespace: &Namespace) -> (Replicated, Vec<String>) {
        let me = Leader::new(([127, 0, 0, 1], 9).into());
        let lease = Candidate::new(master.masters(), namespace, me).lead(|_| {}).await;
        let fence = lease.unwrap().fence();
        let (store, recovered) = Replicated::open(master.masters(), namespace, fence).await.unwrap();
        let ids = recovered.services.into_iter().map(|versions| versions.current.spec.id);
        let mut ids: Vec<String> = ids.collect();
        ids.sort();
        (store, ids)
    }

    async fn save(store: &mut Replicated, ids: &[&str]) {
        for id in ids {
            let versions = Versions::first(ServiceSpec::command(*id, "serve"), 1, 1, 0);
            store.save_service(&versions).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_reactivated_scheduler_rewrites_lost_state() {
        // The backup predates the last scheduler.
        let (master, backup) = (FakeMaster::start().await, FakeMaster::start().await);
        let (mut before, _) = open(&backup, &"x".to_owned().into()).await;
        before.save_framework_id("f1").await.unwrap();
        save(&mut before, &["old", "web"]).await;

        let namespace = Namespace::from("x".to_owned());
        let (mut store, _) = open(&master, &namespace).await;
        for id in ["f0", "f0", "f0", "f0", "f1"] {
            store.save_framework_id(id).await.unwrap();
        }
        store.save_restarts("web", 7);
        store.write_behind.flush().await;
        save(&mut store, &["web", "new"]).await;
        let (store, ids) = open(&backup, &namespace).await;
        assert_eq!(ids, ["new", "web"]);
        let restarts = store.store.state().get("restarts/web").await.unwrap().unwrap();
        assert_eq!(restarts.value, "7");

        // The changes of another scheduler are not undone.
        let (mut other, _) = open(&backup, &"x".to_owned().into()).await;
        other.delete_service("new").await.unwrap();
        save(&mut other, &["newer"]).await;
        assert_eq!(open(&backup, &namespace).await.1, ["newer", "web"]);
    }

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

//! Repair of the store after the masters were restored from a backup. See [`proffer_sdk::restore`] for the rules.
//!
//! Restored masters record the scheduler that was active at backup time as the active one. A scheduler that became
//! active later therefore loses its leadership, and must win it again. Meanwhile its process keeps a snapshot of the
//! state.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use proffer_sdk::restore::KeyVersions;

use super::{
    FRAMEWORK_ID, RESTARTS, Replicated, SERVICE, StoreError, TASK, VOLUME_SET, WrittenKeys, encode, state_error,
};
use crate::store::LiveState;
use crate::store::namespace::StateSnapshot;

/// After a restore, new key versions exceed those in the backup by more than this gap.
const RESTORE_VERSION_GAP: u64 = 1 << 39;

impl WrittenKeys {
    /// The highest key version among the framework id and the services. Every scheduler rewrites those keys when it
    /// becomes active.
    fn highest_version(&self) -> u64 {
        let services = self.services.values().copied();
        services.chain([self.id_version]).max().unwrap_or_default()
    }
}

impl Replicated {
    /// Repeats the writes and deletions that the masters lost in a restore.
    pub(in crate::store) async fn repair(&mut self, live_state: LiveState<'_>) -> Result<(), StoreError> {
        self.fence.check().await?;
        let stored = KeyVersions::list(&self.state).await.map_err(state_error("list", ""))?;
        let mut lost = 0;
        let id = self.written.id.clone();
        if !id.is_empty() && stored.is_lost(FRAMEWORK_ID, self.written.id_version) {
            self.written.id_version = stored.get(FRAMEWORK_ID).unwrap_or_default();
            self.save_framework_id(&id).await?;
            lost += 1;
        }
        for (id, versions) in live_state.services {
            let key = format!("{SERVICE}{id}");
            if stored.is_lost(&key, self.written.services.get(&key).copied().unwrap_or_default()) {
                let version = stored.get(&key).unwrap_or_default();
                self.written.services.insert(key, version);
                self.written.overflow.remove(id);
                self.save_service(versions).await?;
                lost += 1;
            }
        }
        let is_obsolete = |key: &&str| match (key.strip_prefix(TASK), key.strip_prefix(RESTARTS)) {
            (Some(task), _) => !self.written.live.contains(task),
            (_, Some(service)) => !live_state.services.contains_key(service),
            _ => key.starts_with(SERVICE) && !self.written.services.contains_key(*key),
        };
        for key in stored.keys().filter(is_obsolete) {
            if key.starts_with(SERVICE) {
                self.state.delete(key).await.map_err(state_error("delete", key))?;
                lost += 1;
            } else {
                self.write_behind.delete(key.to_owned());
            }
        }
        // The record of replaced or moved volumes must not return next to the current one.
        let current: BTreeSet<&str> = live_state.volume_sets.iter().map(|set| set.id.as_str()).collect();
        let is_deleted = |key: &&str| key.strip_prefix(VOLUME_SET).is_some_and(|id| !current.contains(id));
        for key in stored.keys().filter(is_deleted) {
            self.state.delete(key).await.map_err(state_error("delete", key))?;
            lost += 1;
        }
        let launches = live_state.launches.into_iter();
        let launches = launches.map(|launch| (format!("{TASK}{}", launch.task_id), encode(launch)));
        let volume_sets = live_state.volume_sets.into_iter();
        let volume_sets = volume_sets.map(|volume_set| (format!("{VOLUME_SET}{}", volume_set.id), encode(volume_set)));
        // A volume set (the record of an instance's persistent volumes) has no tracked key version, so a stale one
        // cannot be detected. If anything was lost, all volume sets are rewritten.
        let mut puts: Vec<_> = launches.filter(|(key, _)| stored.get(key).is_none()).collect();
        let is_restored =
            lost > 0 || !puts.is_empty() || volume_sets.clone().any(|(key, _)| stored.get(&key).is_none());
        puts.extend(volume_sets.filter(|_| is_restored));
        let puts: Vec<_> = puts
            .into_iter()
            .map(async |(key, value)| self.put(&key, value).await)
            .collect();
        lost += puts.len();
        try_join_all(puts).await?;
        if lost > 0 {
            tracing::warn!(
                entries = lost,
                "the masters were restored from an older backup; the scheduler rewrote the state that the backup \
                 lacked"
            );
            for (id, restarts) in &self.written.restarts {
                self.write_behind.put(format!("{RESTARTS}{id}"), encode(restarts));
            }
        }
        Ok(())
    }

    /// Repairs the store from this process's snapshot, unless another scheduler has been active since.
    pub(super) async fn repair_from_snapshot(&mut self) -> Result<(), StoreError> {
        let Some(mut snapshot) = self.snapshot.lock().clone() else {
            return Ok(());
        };
        let stored = KeyVersions::list(&self.state).await.map_err(state_error("list", ""))?;
        let stored_version = stored.latest(&[FRAMEWORK_ID, SERVICE]);
        let snapshot_version = snapshot.written.highest_version();
        if stored_version <= snapshot_version {
            self.written = snapshot.written.clone();
            if let Err(error) = self.repair(snapshot.as_live_state()).await {
                // The next attempt continues after the writes that succeeded.
                snapshot.written = self.written.clone();
                *self.snapshot.lock() = Some(snapshot);
                return Err(error);
            }
        } else if stored_version - snapshot_version > RESTORE_VERSION_GAP {
            warn_about_lost_services(&snapshot, &stored);
        }
        *self.snapshot.lock() = None;
        Ok(())
    }

    /// Takes the snapshot when the scheduler stops.
    pub(in crate::store) fn save_snapshot(&self, live_state: LiveState<'_>) {
        // Without a framework id there is nothing to repair: the framework has not registered, or was torn down.
        let snapshot = StateSnapshot::new(self.written.clone(), live_state);
        *self.snapshot.lock() = (!self.written.id.is_empty()).then_some(snapshot);
    }
}

/// Warns about the services that a restore has lost. They are not rewritten, because another scheduler has continued
/// from the backup, and its writes must not be undone.
fn warn_about_lost_services(snapshot: &StateSnapshot, stored: &KeyVersions) {
    let is_stored = |id: &&String| stored.get(&format!("{SERVICE}{id}")).is_some();
    let missing: Vec<&String> = snapshot.services.keys().filter(|id| !is_stored(id)).collect();
    if !missing.is_empty() {
        tracing::warn!(
            services = ?missing,
            "services were lost: the masters were restored from a backup that lacks them, and another scheduler \
             continued from that backup; run the services again if they are still needed"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proffer_sdk::leadership::{Candidate, Leader};
    use proffer_sdk::testing::FakeMaster;

    use super::*;
    use crate::spec::ServiceSpec;
    use crate::store::{Namespace, Recovered};
    use crate::versions::Versions;

    async fn open(master: &FakeMaster, namespace: &Namespace) -> (Replicated, Recovered) {
        let me = Leader::new(([127, 0, 0, 1], 9).into());
        let lease = Candidate::new(master.masters(), namespace, me).lead(|_| {}).await;
        let fence = lease.unwrap().fence();
        Replicated::open(master.masters(), namespace, fence).await.unwrap()
    }

    fn services(ids: &[&str]) -> BTreeMap<String, Versions> {
        let first = |id: &&str| Versions::first(ServiceSpec::command(*id, "serve"), 1, 1, 0);
        ids.iter().map(|id| ((*id).to_owned(), first(id))).collect()
    }

    /// Stores services, and stops like a scheduler that was replaced.
    async fn work(store: &mut Replicated, ids: &[&str]) {
        let services = services(ids);
        for versions in services.values() {
            store.save_service(versions).await.unwrap();
        }
        let (volume_sets, launches) = (Vec::new(), Vec::new());
        store.save_snapshot(LiveState {
            services: &services,
            volume_sets,
            launches,
        });
    }

    fn ids(recovered: &Recovered) -> Vec<&str> {
        let services = recovered.services.iter();
        services.map(|versions| versions.current.spec.id.as_str()).collect()
    }

    #[tokio::test]
    async fn a_reactivated_scheduler_rewrites_lost_state() {
        // The backup predates the last scheduler.
        let (master, backup) = (FakeMaster::start().await, FakeMaster::start().await);
        let (mut before, _) = open(&backup, &"x".to_owned().into()).await;
        before.save_framework_id("f1").await.unwrap();
        work(&mut before, &["old", "web"]).await;

        let namespace = Namespace::from("x".to_owned());
        let (mut store, _) = open(&master, &namespace).await;
        for id in ["f0", "f0", "f0", "f0", "f1"] {
            store.save_framework_id(id).await.unwrap();
        }
        store.save_restarts("web", 7);
        work(&mut store, &["web", "new"]).await;
        let (mut store, recovered) = open(&backup, &namespace).await;
        assert_eq!(ids(&recovered), ["new", "web"]);
        store.write_behind.flush().await;
        let restarts = store.state.get("restarts/web").await.unwrap().unwrap();
        assert_eq!(restarts.value, "7");
        work(&mut store, &["web", "new"]).await;

        // The changes of another scheduler are not undone.
        let (mut other, _) = open(&backup, &"x".to_owned().into()).await;
        other.delete_service("new").await.unwrap();
        work(&mut other, &["newer"]).await;
        assert_eq!(ids(&open(&backup, &namespace).await.1), ["newer", "web"]);
    }
}

//! Masters that were restored from a backup have lost what was written since: a scheduler that still knows it writes it again.
//!
//! Such masters also name the scheduler that was active when the backup was made. A later one finds itself replaced then, and has to
//! become the active one again. What it knew is remembered in its process meanwhile.

use futures_util::future::try_join_all;
use proffer_sdk::restore::KeyVersions;

use super::{FRAMEWORK_ID, HOME, RESTARTS, Replicated, SERVICE, StoreError, TASK, Written, encode, failed};
use crate::store::LiveState;
use crate::store::namespace::Remembered;

/// Restored masters go on with versions that are further than this above those of the backup.
const RESTORED: u64 = 1 << 39;

impl Written {
    /// The latest version that this scheduler has written and nobody else may.
    fn newest(&self) -> u64 {
        let services = self.services.values().copied();
        services.chain([self.id_version]).max().unwrap_or_default()
    }
}

impl Replicated {
    /// Writes again what is not there as it was written, and deletes again what was deleted. Versions only grow but for a restore, so that
    /// a lower one is from before.
    pub(in crate::store) async fn mend(&mut self, known: LiveState<'_>) -> Result<(), StoreError> {
        self.fence.check().await?;
        let stored = KeyVersions::list(&self.state).await.map_err(failed("list", ""))?;
        let mut lost = 0;
        let id = self.written.id.clone();
        if !id.is_empty() && stored.is_lost(FRAMEWORK_ID, self.written.id_version) {
            self.written.id_version = stored.get(FRAMEWORK_ID).unwrap_or_default();
            self.save_framework_id(&id).await?;
            lost += 1;
        }
        for (id, versions) in known.services {
            let key = format!("{SERVICE}{id}");
            if stored.is_lost(&key, self.written.services.get(&key).copied().unwrap_or_default()) {
                let version = stored.get(&key).unwrap_or_default();
                self.written.services.insert(key, version);
                self.written.apart.remove(id);
                self.save_service(versions).await?;
                lost += 1;
            }
        }
        let is_over = |key: &&str| match (key.strip_prefix(TASK), key.strip_prefix(RESTARTS)) {
            (Some(task), _) => !self.written.live.contains(task),
            (_, Some(service)) => !known.services.contains_key(service),
            _ => key.starts_with(SERVICE) && !self.written.services.contains_key(*key),
        };
        for key in stored.keys().filter(is_over) {
            if key.starts_with(SERVICE) {
                self.state.delete(key).await.map_err(failed("delete", key))?;
                lost += 1;
            } else {
                self.later.delete(key.to_owned());
            }
        }
        let launches = known.launches.into_iter();
        let launches = launches.map(|launch| (format!("{TASK}{}", launch.task_id), encode(launch)));
        let volume_sets = known.volume_sets.into_iter();
        let volume_sets = volume_sets.map(|volume_set| (format!("{HOME}{}", volume_set.id), encode(volume_set)));
        // What is known of a home may have changed since: where anything was lost all of them are written.
        let volume_sets = volume_sets.filter(|(key, _): &(String, _)| lost > 0 || stored.get(key).is_none());
        let puts = launches.filter(|(key, _)| stored.get(key).is_none()).chain(volume_sets);
        let puts: Vec<_> = puts.map(async |(key, value)| self.put(&key, value).await).collect();
        lost += puts.len();
        try_join_all(puts).await?;
        if lost > 0 {
            tracing::warn!(
                entries = lost,
                "rewrote state that the masters lost in a restore from a backup"
            );
            for (id, restarts) in &self.written.restarts {
                self.later.put(format!("{RESTARTS}{id}"), encode(restarts));
            }
        }
        Ok(())
    }

    /// Writes again what the last scheduler of this process knew, if the masters have lost it and nobody else was active since.
    pub(super) async fn recall(&mut self) -> Result<(), StoreError> {
        let Some(mut remembered) = self.memory.lock().clone() else {
            return Ok(());
        };
        let stored = KeyVersions::list(&self.state).await.map_err(failed("list", ""))?;
        let latest = stored.latest(&[FRAMEWORK_ID, SERVICE]);
        let newest = remembered.written.newest();
        if latest <= newest {
            self.written = remembered.written.clone();
            if let Err(error) = self.mend(remembered.known()).await {
                // The next attempt continues after the writes that succeeded.
                remembered.written = self.written.clone();
                *self.memory.lock() = Some(remembered);
                return Err(error);
            }
        } else if latest - newest > RESTORED {
            tell_missing(&remembered, &stored);
        }
        *self.memory.lock() = None;
        Ok(())
    }

    /// The scheduler ends, and may become the active one again.
    pub(in crate::store) fn remember(&self, known: LiveState<'_>) {
        // Without its id a framework has nothing, or was torn down.
        let remembered = Remembered::new(self.written.clone(), known);
        *self.memory.lock() = (!self.written.id.is_empty()).then_some(remembered);
    }
}

/// Another scheduler went on from a backup: what it did not know is not written over what it did since.
fn tell_missing(remembered: &Remembered, stored: &KeyVersions) {
    let is_there = |id: &&String| stored.get(&format!("{SERVICE}{id}")).is_some();
    let missing: Vec<&String> = remembered.services.keys().filter(|id| !is_there(id)).collect();
    if !missing.is_empty() {
        tracing::warn!(
            services = ?missing,
            "another scheduler went on from a backup of the masters, in which these services are not: start them again if they are wanted"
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

    /// Keeps services, and ends as a scheduler that was replaced.
    async fn work(store: &mut Replicated, ids: &[&str]) {
        let services = services(ids);
        for versions in services.values() {
            store.save_service(versions).await.unwrap();
        }
        let (volume_sets, launches) = (Vec::new(), Vec::new());
        store.remember(LiveState {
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
    async fn a_scheduler_that_leads_again_writes_what_restored_masters_have_lost() {
        // The backup is from before the last scheduler.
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
        store.later.settle().await;
        let restarts = store.state.get("restarts/web").await.unwrap().unwrap();
        assert_eq!(restarts.value, "7");
        work(&mut store, &["web", "new"]).await;

        // What another scheduler has done since is not undone.
        let (mut other, _) = open(&backup, &"x".to_owned().into()).await;
        other.delete_service("new").await.unwrap();
        work(&mut other, &["newer"]).await;
        assert_eq!(ids(&open(&backup, &namespace).await.1), ["newer", "web"]);
    }
}

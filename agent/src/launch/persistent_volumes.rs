//! Persistent volumes on disk: creation, resizing, mounting and removal.
//!
//! A volume is created only once. If its data is missing later, the volume is *lost*: its launches fail, and the agent
//! reports it. A volume's path includes the version of the layout that created it, so a new volume never gets the data
//! of a destroyed one.
//!
//! A volume stays mounted from the launch of a container that uses it until that container exits. If it cannot grow
//! while it is mounted, the growth is *pending*: the volume keeps its size, and the next launch tries again.

mod discovery;
mod integrity;
mod lease;
mod ownership;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use proffer_errors::with_causes;
use proffer_proto::internal::link::{Problem, problem};

use crate::container::containerizer;
use crate::core::{LaunchFailure, VolumeMount};
use crate::launch::failure::{failed, invalid};
use crate::launch::task_volumes;
use crate::spec::{ContainerId, ContainerSpec, VolumeSource};
use crate::storage::checkpoint::layout::Layout;
use crate::storage::checkpoint::record::{Volume, VolumeFailure, Volumes};
use crate::storage::disk::{self, BackEndChoice, Disk};
use crate::storage::volume_catalog::Catalog;
use integrity::{Loss, Observation};
pub(crate) use lease::{LeaseError, Purpose, VolumeAccess, VolumeLease};

#[derive(Debug)]
pub(crate) struct PersistentVolumes {
    layout: Layout,
    disk: Disk,
    /// Locked during every change on disk, and before `state`.
    store: Mutex<Store>,
    /// Never locked during I/O, because the event loop uses it.
    state: Mutex<State>,
}

#[derive(Debug)]
struct Store {
    catalog: Catalog,
    /// Each volume's latest requested size, as (`changed_version`, bytes).
    sizes: HashMap<PathBuf, (u64, u64)>,
    /// True once the agent has left the cluster. A layout that is still queued must not mount anything.
    has_left: bool,
}

#[derive(Debug, Default)]
struct State {
    /// The volumes of the latest layout. They change only while the store is locked too.
    listed: HashMap<PathBuf, Volume>,
    /// Has no empty lists.
    users: HashMap<PathBuf, Vec<User>>,
    /// The volumes whose container has exited since their last inspection.
    released: HashSet<PathBuf>,
    lost: BTreeMap<PathBuf, (Volume, Loss)>,
}

impl State {
    fn users(&self, path: &Path) -> &[User] {
        self.users.get(path).map_or(&[], Vec::as_slice)
    }

    fn add_user(&mut self, path: &Path, user: User) {
        self.users.entry(path.to_owned()).or_default().push(user);
    }
}

#[derive(Debug, PartialEq, Eq)]
enum User {
    /// A container that runs or is being launched.
    Container(ContainerId),
    Lease,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}; `proffer status` lists the remedies")]
    Lost(Loss),
    #[error("an export or an import is in progress")]
    Leased,
    /// The volume is intact, with its previous size.
    #[error("growth is pending until the next launch with the volume: {0}")]
    GrowthPending(io::Error),
    #[error("failed to create or resize {}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
}

impl PersistentVolumes {
    /// Chooses the quota back end. Also returns the volumes in the work directory that the journal lacks.
    pub(crate) fn open(
        layout: &Layout,
        choice: BackEndChoice,
        journaled: Option<&Volumes>,
    ) -> io::Result<(Self, Vec<Volume>)> {
        let disk = Disk::open_for_volumes(&layout.volumes(), layout.volume_images(), choice)?;
        let catalog = Catalog::open(layout.volume_catalog())?;
        let journaled = journaled.iter();
        let journaled: Vec<&Volume> = journaled
            .flat_map(|lists| lists.volumes.iter().chain(&lists.destroyed))
            .collect();
        let found = discovery::find(layout, &catalog, &journaled)?;
        for volume in &found {
            tracing::warn!(
                path = %layout.volume(volume).unwrap_or_default().display(),
                "found a persistent volume on disk that is not in the agent's journal; its data is kept"
            );
        }
        let volumes = PersistentVolumes {
            layout: layout.clone(),
            disk,
            store: Mutex::new(Store {
                catalog,
                sizes: HashMap::new(),
                has_left: false,
            }),
            state: Mutex::default(),
        };
        Ok((volumes, found))
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Records the volumes of a container that outlived the previous agent process.
    pub(crate) fn recover(&self, container: &ContainerId, volumes: &[Volume]) {
        for path in volumes.iter().flat_map(|volume| self.path(volume)) {
            self.state.lock().add_user(&path, User::Container(container.clone()));
        }
    }

    /// Records that a container has exited, or has failed to launch.
    pub(crate) fn release(&self, container: &ContainerId) {
        let State { users, released, .. } = &mut *self.state.lock();
        users.retain(|path, users| {
            let removed = users.extract_if(.., |user| matches!(user, User::Container(id) if id == container));
            released.extend(removed.map(|_| path.clone()));
            !users.is_empty()
        });
    }

    /// Returns the lost volumes. Does not block.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let state = self.state.lock();
        let lost = state.lost.iter();
        let lost = lost.filter(|(path, _)| !state.users(path).contains(&User::Lease));
        let problems = lost.map(|(_, (volume, loss))| Problem {
            kind: Some(problem::Kind::VolumeLost.into()),
            detail: Some(loss.to_string()),
            volume: volume.to_resources().into_iter().next(),
        });
        problems.collect()
    }

    /// Compares all volumes with the catalog.
    pub(crate) fn inspect_all(&self) {
        let paths = self.state.lock().listed.keys().cloned().collect();
        self.inspect_each(paths);
    }

    /// Inspects the volumes that containers have released, so that later changes are not attributed to these.
    pub(crate) fn inspect_released(&self) {
        let paths = self.state.lock().released.iter().cloned().collect();
        self.inspect_each(paths);
    }

    fn inspect_each(&self, paths: Vec<PathBuf>) {
        for path in &paths {
            // Launches may take the lock between two volumes.
            let mut store = self.store.lock();
            let Some(volume) = self.state.lock().listed.get(path).cloned() else {
                continue;
            };
            let inspected = self.inspect(&mut store, path, &volume);
            // Only the next mount shows whether an image was repaired.
            let was_unmountable = matches!(self.state.lock().lost.get(path), Some((_, Loss::Unmountable { .. })));
            if inspected.is_err() || !was_unmountable {
                self.set_loss(path, &volume, inspected.err());
            }
        }
        if !paths.is_empty()
            && let Err(error) = self.store.lock().catalog.sync()
        {
            tracing::debug!(%error, "failed to write the volume catalog");
        }
    }

    /// Compares a volume with its catalog entry, and updates that in memory.
    fn inspect(&self, store: &mut Store, path: &Path, volume: &Volume) -> Result<Observation, Loss> {
        let mut state = self.state.lock();
        let is_used = state.users(path).iter().any(|user| *user != User::Lease);
        let was_used = state.released.remove(path) || is_used;
        drop(state);
        let (observation, entry) = (Observation::of(&self.layout, path), store.catalog.get(volume));
        let next = observation.compare(volume, entry, was_used, self.disk.name() == Some("image"))?;
        if let Some(next) = next.filter(|next| entry != Some(next))
            && observation.sync().is_ok()
        {
            store.catalog.put(next);
        }
        Ok(observation)
    }

    fn set_loss(&self, path: &Path, volume: &Volume, loss: Option<Loss>) {
        let (role, volume_id) = (&volume.role, &volume.id);
        let mut state = self.state.lock();
        if !state.listed.contains_key(path) {
            return;
        }
        match (state.lost.remove(path), &loss) {
            (None, Some(Loss::PartialImport)) | (Some((_, Loss::PartialImport)), None) => {}
            (None, Some(loss)) => tracing::error!(role, volume_id, %loss, "a persistent volume is lost"),
            (Some(_), None) => tracing::warn!(role, volume_id, "a lost persistent volume is back"),
            _ => {}
        }
        state
            .lost
            .extend(loss.map(|loss| (path.to_owned(), (volume.clone(), loss))));
    }

    /// Mounts a volume, creates it if it is new, and sets its limit. `user` is a container that is about to use it.
    fn ensure(&self, path: &Path, volume: &Volume, user: Option<&ContainerId>) -> Result<(), Failure> {
        let result = self.ensure_unsynced(path, volume, user);
        self.sync_catalog();
        result
    }

    fn sync_catalog(&self) {
        if let Err(error) = self.store.lock().catalog.sync() {
            tracing::warn!(%error, "failed to write the volume catalog; will retry");
        }
    }

    /// Like [`Self::ensure`], but changes the catalog only in memory.
    fn ensure_unsynced(&self, path: &Path, volume: &Volume, user: Option<&ContainerId>) -> Result<(), Failure> {
        let mut store = self.store.lock();
        if store.has_left {
            return Ok(());
        }
        let result = self.mount_and_inspect(&mut store, path, volume);
        if let Err(Failure::Lost(loss)) = &result {
            self.set_loss(path, volume, Some(loss.clone()));
            return result;
        }
        self.set_loss(path, volume, None);
        if let Some(user) = user {
            let mut state = self.state.lock();
            if state.users(path).contains(&User::Lease) {
                return Err(Failure::Leased);
            }
            state.add_user(path, User::Container(user.clone()));
        }
        result
    }

    fn mount_and_inspect(&self, store: &mut Store, path: &Path, volume: &Volume) -> Result<(), Failure> {
        // A slow launch may still carry an old size, and must not undo a later resize.
        let newest = store.sizes.entry(path.to_owned()).or_default();
        *newest = (volume.changed_version, volume.bytes).max(*newest);
        let bytes = newest.1;
        let before = self.inspect(store, path, volume).map_err(Failure::Lost)?;
        let is_in_use = self.state.lock().users.contains_key(path);
        let resized = match is_in_use && before.has_files.is_some() {
            true => self.disk.resize_online(path, bytes),
            false => self.create_or_resize(path, bytes),
        };
        // The files of an image are visible only now.
        let after = self.inspect(store, path, volume).map_err(Failure::Lost)?;
        resized.map_err(|error| match error.kind() {
            _ if before.has_image && !after.is_mounted => Failure::Lost(Loss::Unmountable {
                image: after.image,
                cause: error.to_string(),
            }),
            // A disk image reports its usage only while it is mounted.
            io::ErrorKind::StorageFull | io::ErrorKind::ResourceBusy if matches!(self.disk.used(path), Ok(Some(_))) => {
                Failure::GrowthPending(error)
            }
            _ => Failure::Io {
                path: path.to_owned(),
                error,
            },
        })
    }

    fn create_or_resize(&self, path: &Path, bytes: u64) -> io::Result<()> {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        if !path.exists() && Observation::of(&self.layout, path).has_image {
            // The image needs its mount point, whichever back end creates new volumes.
            disk::create_plain(path)?;
        }
        self.disk.ensure(path, bytes)
    }

    /// Preallocates the disk images of volumes that an older agent or a full disk left sparse.
    pub(crate) fn reserve_all(&self) {
        let _store = self.store.lock();
        for path in discovery::list(&self.layout.volumes()).unwrap_or_default() {
            if let Err(error) = self.disk.reserve(&path) {
                tracing::debug!(path = %path.display(), %error, "failed to preallocate a volume");
            }
        }
    }

    /// Removes a volume and its data.
    fn remove(&self, volume: &Volume) -> Result<(), String> {
        let path = self.path(volume)?;
        let describe = |error: io::Error| {
            let path = path.display();
            format!("the volume was destroyed, but its data could not be removed from {path}: {error}")
        };
        // Removing the last image releases the shared mount, on which a concurrent creation would rely. Removing a
        // directory may take long, and needs no lock.
        let lock = Observation::of(&self.layout, &path)
            .has_image
            .then(|| self.store.lock());
        match self.disk.remove_volume(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.exists() => {}
            result => result.map_err(describe)?,
        }
        let mut store = lock.unwrap_or_else(|| self.store.lock());
        store.sizes.remove(&path);
        // Removes the volume's parent directories if they are empty.
        for parent in path.ancestors().skip(1).take(2) {
            if std::fs::remove_dir(parent).is_err() {
                break;
            }
        }
        // Otherwise the volume could return after a power loss, and be adopted.
        Observation::of(&self.layout, &path).sync().map_err(describe)?;
        store.catalog.remove(volume);
        store.catalog.sync().map_err(describe)
    }

    /// Unmounts all volumes and keeps their data, after the agent has left the cluster.
    pub(crate) fn release_mounts(&self) {
        let mut store = self.store.lock();
        store.has_left = true;
        for path in discovery::list(&self.layout.volumes()).unwrap_or_default() {
            if let Err(error) = self.disk.release_mounts(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to unmount a volume");
            }
        }
    }

    /// Prepares a volume for a container, with the owner and mode that its task needs.
    pub(crate) fn mount(
        &self,
        mount: &VolumeMount,
        spec: &ContainerSpec,
    ) -> Result<containerizer::Volume, LaunchFailure> {
        let failed = |message: String| failed(format!("the persistent volume `{}`: {message}", mount.volume.id));
        let target = task_volumes::target(&mount.container_path)?;
        if spec.volumes.iter().any(|other| other.target == target) {
            return Err(invalid(format!(
                "container_path: another volume is mounted at `{}`",
                target.display()
            )));
        }
        let path = self.path(&mount.volume).map_err(failed)?;
        match self.ensure(&path, &mount.volume, Some(&spec.id)) {
            Err(Failure::GrowthPending(error)) => {
                tracing::warn!(path = %path.display(), %error, "failed to grow a volume; using its previous size");
            }
            ensured => ensured.map_err(|failure| failed(failure.to_string()))?,
        }
        let owner_set = ownership::set_owner(&path, &target, spec);
        owner_set.map_err(|error| failed(format!("failed to set the owner of {}: {error}", path.display())))?;
        Ok(containerizer::Volume {
            source: VolumeSource::Persistent { path },
            target,
            read_only: mount.read_only,
        })
    }

    /// Creates and resizes the `desired` volumes. Returns the failures.
    pub(crate) fn create_all(&self, desired: &Volumes) -> Vec<VolumeFailure> {
        let with_path = |volume: &Volume| Some((self.path(volume).ok()?, volume.clone()));
        let listed: HashMap<PathBuf, Volume> = desired.volumes.iter().filter_map(with_path).collect();
        {
            let (_store, mut state) = (self.store.lock(), self.state.lock());
            state.lost.retain(|path, _| listed.contains_key(path));
            state.released.retain(|path| listed.contains_key(path));
            state.listed = listed;
        }
        let failures = desired.volumes.iter().filter_map(|volume| {
            let (role, volume_id) = (&volume.role, &volume.id);
            let message = match self.path(volume).map(|path| self.ensure_unsynced(&path, volume, None)) {
                Ok(Ok(())) => return None,
                Ok(Err(lost @ Failure::Lost(_))) => return Some(failure(volume, lost.to_string())),
                Ok(Err(pending @ Failure::GrowthPending(_))) => {
                    tracing::warn!(
                        role, volume_id, error = %pending,
                        "failed to grow a volume; will retry at the next launch that uses it"
                    );
                    return Some(failure(volume, pending.to_string()));
                }
                Ok(Err(other)) => other.to_string(),
                Err(message) => message,
            };
            tracing::error!(role, volume_id, message, "failed to create or resize a volume");
            Some(failure(volume, message))
        });
        let failures = failures.collect();
        self.sync_catalog();
        failures
    }

    /// Removes the data of the volumes in `desired.destroyed`, and returns the volumes that are gone.
    pub(crate) fn remove_all(&self, desired: &Volumes, failures: &mut Vec<VolumeFailure>) -> Vec<Volume> {
        let mut removed = Vec::new();
        for volume in &desired.destroyed {
            match self.remove(volume) {
                Ok(()) => removed.push(volume.clone()),
                Err(message) => {
                    tracing::error!(
                        role = volume.role,
                        volume_id = volume.id,
                        message,
                        "failed to remove a volume"
                    );
                    failures.push(failure(volume, message));
                }
            }
        }
        removed
    }

    fn path(&self, volume: &Volume) -> Result<PathBuf, String> {
        self.layout.volume(volume).map_err(|error| with_causes(&error))
    }
}

fn failure(volume: &Volume, message: String) -> VolumeFailure {
    VolumeFailure {
        role: volume.role.clone(),
        id: volume.id.clone(),
        version: volume.changed_version,
        message,
    }
}

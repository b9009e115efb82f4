//! Persistent volumes on disk: creation, resizing, mounting and removal.
//!
//! A volume's path includes a version number that the master assigned when it created the volume. A recreated volume
//! can therefore never get the data of an earlier one, even after state was lost. Volume directories that are not in
//! the agent's journal are logged at startup and left alone.
//!
//! A volume stays mounted from the launch of a container that uses it until that container exits. If it cannot grow
//! while it is mounted, the growth is *pending*: the volume keeps its size, and the next launch tries again.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use proffer_errors::with_causes;
use rustix::fs::Mode;

use crate::container::containerizer;
use crate::core::{LaunchFailure, VolumeMount};
use crate::launch::failure::{failed, invalid};
use crate::launch::task_volumes;
use crate::spec::{ContainerId, ContainerSpec, VolumeSource};
use crate::storage::checkpoint::layout::Layout;
use crate::storage::checkpoint::record::{Volume, VolumeFailure, Volumes};
use crate::storage::disk::{BackEndChoice, Disk};

/// The mode of a volume that is mounted by a task without an image.
const MODE: u32 = 0o750;
/// The mode of a new volume before its first use. A volume's parent directory also gets this mode once a container with
/// an image has used the volume.
const ROOT_ONLY: u32 = 0o700;

#[derive(Debug)]
pub(crate) struct PersistentVolumes {
    disk: Disk,
    /// Each volume's latest requested size, as (`changed_version`, bytes). The lock serializes changes.
    change_lock: Mutex<HashMap<PathBuf, (u64, u64)>>,
    /// The volumes of the containers that run or are being launched.
    in_use: Mutex<Vec<(ContainerId, PathBuf)>>,
}

impl PersistentVolumes {
    /// Chooses the quota back end, and logs unknown volumes.
    pub(crate) fn open(layout: &Layout, choice: BackEndChoice, journaled: Option<&Volumes>) -> io::Result<Self> {
        let disk = Disk::open_for_volumes(&layout.volumes(), layout.volume_images(), choice)?;
        let journaled = journaled
            .iter()
            .flat_map(|journaled| journaled.volumes.iter().chain(&journaled.destroyed));
        let journaled: BTreeSet<PathBuf> = journaled
            .filter_map(|volume| volume_path(layout, volume).ok())
            .collect();
        for path in list_volumes(&layout.volumes())? {
            if !journaled.contains(&path) {
                tracing::warn!(
                    path = %path.display(),
                    "found a persistent volume on disk that is not in the agent's journal; its data is kept"
                );
            }
        }
        Ok(PersistentVolumes {
            disk,
            change_lock: Mutex::default(),
            in_use: Mutex::default(),
        })
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Records the volumes of a container that outlived the previous agent process.
    pub(crate) fn recover(&self, layout: &Layout, container: &ContainerId, volumes: &[Volume]) {
        let paths = volumes.iter().filter_map(|volume| volume_path(layout, volume).ok());
        self.in_use.lock().extend(paths.map(|path| (container.clone(), path)));
    }

    /// Records that a container has exited, or has failed to launch.
    pub(crate) fn release(&self, container: &ContainerId) {
        self.in_use.lock().retain(|(user, _)| user != container);
    }

    /// Creates a volume if it is missing, and sets its limit. `user` is a container that is about to mount it.
    fn ensure(&self, path: &Path, volume: &Volume, user: Option<&ContainerId>) -> io::Result<()> {
        let mut sizes = self.change_lock.lock();
        // A slow launch may still carry an old size, and must not undo a later resize.
        let newest = sizes.entry(path.to_owned()).or_default();
        *newest = (volume.changed_version, volume.bytes).max(*newest);
        let bytes = newest.1;
        let mut in_use = self.in_use.lock();
        let is_in_use = in_use.iter().any(|(_, used)| used == path);
        in_use.extend(user.map(|user| (user.clone(), path.to_owned())));
        drop(in_use);
        if is_in_use && path.exists() {
            return self.disk.resize_online(path, bytes);
        }
        let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        created.and_then(|()| self.disk.ensure(path, bytes))
    }

    /// Preallocates the disk images of volumes that an older agent or a full disk left sparse.
    pub(crate) fn reserve_all(&self, layout: &Layout) {
        let _guard = self.change_lock.lock();
        for path in list_volumes(&layout.volumes()).unwrap_or_default() {
            if let Err(error) = self.disk.reserve(&path) {
                tracing::debug!(path = %path.display(), %error, "failed to preallocate a volume");
            }
        }
    }

    /// Removes a volume and its data.
    fn remove(&self, layout: &Layout, volume: &Volume) -> Result<(), String> {
        let path = volume_path(layout, volume)?;
        match self.disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.exists() => {}
            result => result.map_err(|error| {
                let volume_path = path.display();
                format!("the volume was destroyed, but its data could not be removed from {volume_path}: {error}")
            })?,
        }
        // Removes the volume's parent directories if they are empty.
        let mut sizes = self.change_lock.lock();
        sizes.remove(&path);
        for parent in path.ancestors().skip(1).take(2) {
            if std::fs::remove_dir(parent).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Unmounts all volumes and keeps their data, after the agent has left the cluster.
    pub(crate) fn release_mounts(&self, layout: &Layout) {
        let _guard = self.change_lock.lock();
        for path in list_volumes(&layout.volumes()).unwrap_or_default() {
            if let Err(error) = self.disk.release_mounts(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to unmount a volume");
            }
        }
    }

    /// Prepares a volume for a container, with the owner and mode that its task needs.
    pub(crate) fn mount(
        &self,
        layout: &Layout,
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
        let path = volume_path(layout, &mount.volume).map_err(failed)?;
        match self.ensure(&path, &mount.volume, Some(&spec.id)) {
            Err(error) if is_growth_pending(&self.disk, &path, &error) => {
                tracing::warn!(path = %path.display(), %error, "failed to grow a volume; using its previous size");
            }
            created => created.map_err(|error| failed(creation_error(&path, &error)))?,
        }
        let owner_set = set_owner(&path, &target, spec);
        owner_set.map_err(|error| failed(format!("failed to set the owner of {}: {error}", path.display())))?;
        Ok(containerizer::Volume {
            source: VolumeSource::Persistent { path },
            target,
            read_only: mount.read_only,
        })
    }

    /// Creates and resizes the `desired` volumes. Returns the failures.
    pub(crate) fn create_all(&self, layout: &Layout, desired: &Volumes) -> Vec<VolumeFailure> {
        let created = desired.volumes.iter().filter_map(|volume| {
            let message = match volume_path(layout, volume) {
                Ok(path) => {
                    let error = self.ensure(&path, volume, None).err()?;
                    if is_growth_pending(&self.disk, &path, &error) {
                        tracing::warn!(
                            role = volume.role, volume_id = volume.id, %error,
                            "failed to grow a volume; will retry at the next launch that uses it"
                        );
                        let message = format!("growth is pending until the next launch with the volume: {error}");
                        return Some(failure(volume, message));
                    }
                    creation_error(&path, &error)
                }
                Err(message) => message,
            };
            tracing::error!(
                role = volume.role,
                volume_id = volume.id,
                message,
                "failed to create or resize a volume"
            );
            Some(failure(volume, message))
        });
        created.collect()
    }

    /// Removes the data of the volumes in `desired.destroyed`, and returns the volumes that are gone.
    pub(crate) fn remove_all(
        &self,
        layout: &Layout,
        desired: &Volumes,
        failures: &mut Vec<VolumeFailure>,
    ) -> Vec<Volume> {
        let mut removed = Vec::new();
        for volume in &desired.destroyed {
            match self.remove(layout, volume) {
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
}

/// Returns true if the error has left the volume intact, with its previous size.
fn is_growth_pending(disk: &Disk, path: &Path, error: &io::Error) -> bool {
    let is_refusal = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::ResourceBusy);
    // A disk image reports its usage only while it is mounted.
    is_refusal && matches!(disk.used(path), Ok(Some(_)))
}

fn creation_error(path: &Path, error: &io::Error) -> String {
    format!("failed to create or resize {}: {error}", path.display())
}

fn failure(volume: &Volume, message: String) -> VolumeFailure {
    VolumeFailure {
        role: volume.role.clone(),
        id: volume.id.clone(),
        version: volume.changed_version,
        message,
    }
}

fn volume_path(layout: &Layout, volume: &Volume) -> Result<PathBuf, String> {
    let path = layout.volume(&volume.role, &volume.id, volume.admission, volume.created_version);
    path.map_err(|error| with_causes(&error))
}

/// Sets the owner and mode of a new volume, or of one that the task could not use otherwise. Otherwise it keeps the
/// task's own changes and writes nothing, because the disk may be full.
///
/// The IDs on disk are those that the program sees, so a service can switch between running with and without an image.
fn set_owner(path: &Path, target: &Path, spec: &ContainerSpec) -> io::Result<()> {
    let directory = File::open(path)?;
    let status = directory.metadata()?;
    let (owner, mode) = ((status.uid(), status.gid()), status.mode() & 0o7777);
    let used_by_image = spec.image.is_some() && make_parent_private(path)?;
    let is_default = match mode {
        ROOT_ONLY => std::fs::read_dir(path)?.next().is_none(),
        MODE => !used_by_image,
        _ => false,
    };
    let is_new = is_default && owner == (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let is_usable = match spec.ids() {
        Some(ids) if spec.is_image_root() => owner.0 < ids.count && owner.1 < ids.count,
        _ => owner.0 == spec.owner_in_container().0,
    };
    if is_usable && !is_new {
        return Ok(());
    }
    let (new_owner, new_mode) = initial_access(target, spec)?;
    if new_owner != owner && rustix::process::geteuid().is_root() {
        std::os::unix::fs::fchown(&directory, Some(new_owner.0), Some(new_owner.1))?;
    }
    if new_mode != mode && (is_new || spec.image.is_none()) {
        rustix::fs::fchmod(&directory, Mode::from_raw_mode(new_mode))?;
    }
    Ok(())
}

/// Returns the owner and mode of a new volume: those of the container image's directory at the mount point. If the task
/// cannot chown, its user becomes the owner.
fn initial_access(target: &Path, spec: &ContainerSpec) -> io::Result<((u32, u32), u32)> {
    let Some(image) = &spec.image else {
        return Ok((spec.owner_in_container(), MODE));
    };
    let covered = image
        .upper(&spec.sandbox)
        .metadata(&spec.sandbox_in_container().join(target))?;
    Ok(match covered.filter(std::fs::Metadata::is_dir) {
        Some(covered) if spec.is_image_root() => {
            let owner = (image.id_in_image(covered.uid()), image.id_in_image(covered.gid()));
            (owner, covered.mode() & 0o7777)
        }
        Some(covered) => (spec.owner_in_container(), covered.mode() & 0o7777 | 0o700),
        None => (spec.owner_in_container(), 0o755),
    })
}

/// Makes the volume's parent directory root-only, which keeps the host's users out whatever mode the volume has.
/// Returns true if the parent was root-only already.
fn make_parent_private(volume: &Path) -> io::Result<bool> {
    let parent = volume.parent().ok_or(io::ErrorKind::NotFound)?;
    let was_private = std::fs::metadata(parent)?.mode() & 0o777 == ROOT_ONLY;
    if !was_private {
        rustix::fs::chmod(parent, Mode::from_raw_mode(ROOT_ONLY))?;
    }
    Ok(was_private)
}

/// Lists the directories of all volumes.
fn list_volumes(volumes: &Path) -> io::Result<Vec<PathBuf>> {
    let mut level = vec![volumes.to_owned()];
    for _ in 0..3 {
        let mut next = Vec::new();
        for directory in level {
            for entry in std::fs::read_dir(directory)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    next.push(entry.path());
                }
            }
        }
        level = next;
    }
    Ok(level)
}

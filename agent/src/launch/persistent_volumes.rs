//! Persistent volumes on the disk: made, given their limits, mounted, and removed.
//!
//! Where a volume lies is named after the layout that it was made in, so that the data of one volume can never be taken for
//! that of another, whatever has been forgotten. What nobody knows any more is told at start and left alone.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use proffer_errors::with_causes;
use rustix::fs::Mode;

use crate::container::containerizer;
use crate::core::{FailureKind, LaunchFailure, VolumeMount};
use crate::launch::task_volumes;
use crate::spec::{ContainerSpec, VolumeSource};
use crate::storage::checkpoint::layout::Layout;
use crate::storage::checkpoint::record::{Volume, VolumeFailure, Volumes};
use crate::storage::disk::{Choice, Disk};

/// The mode of a volume that is given to a task without an image.
const MODE: u32 = 0o750;
/// The mode with which the disk creates a volume, and which closes its parent.
const ROOT_ONLY: u32 = 0o700;

/// The volumes of one agent.
#[derive(Debug)]
pub(crate) struct Persistent {
    disk: Disk,
    /// One change at a time.
    changing: Mutex<()>,
}

impl Persistent {
    /// Chooses what keeps volumes within their sizes, and tells of what is there but not known.
    ///
    /// # Errors
    /// A back end that is named cannot be used, or a directory cannot be made.
    pub(crate) fn open(layout: &Layout, choice: Choice, known: Option<&Volumes>) -> io::Result<Self> {
        let disk = Disk::open_for_volumes(&layout.volumes(), layout.volume_images(), choice)?;
        let known = known.iter().flat_map(|known| known.volumes.iter().chain(&known.going));
        let known: BTreeSet<PathBuf> = known.filter_map(|volume| place(layout, volume).ok()).collect();
        for path in all(&layout.volumes())? {
            if !known.contains(&path) {
                tracing::warn!(
                    path = %path.display(),
                    "found an unknown persistent volume; its data is kept"
                );
            }
        }
        Ok(Persistent {
            disk,
            changing: Mutex::default(),
        })
    }

    /// What keeps volumes within their sizes.
    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Makes a volume that is not there yet, and gives it its limit.
    fn ensure(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let _changing = self.changing.lock();
        let made = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        made.and_then(|()| self.disk.ensure(path, bytes))
    }

    /// Reserves what could not be reserved before: an older agent did not, or the disk was full.
    pub(crate) fn reserve_all(&self, layout: &Layout) {
        let _changing = self.changing.lock();
        for path in all(&layout.volumes()).unwrap_or_default() {
            if let Err(error) = self.disk.reserve(&path) {
                tracing::debug!(path = %path.display(), %error, "the room of a volume cannot be reserved");
            }
        }
    }

    /// Removes a volume with all that it holds.
    fn remove(&self, layout: &Layout, volume: &Volume) -> Result<(), String> {
        let path = place(layout, volume)?;
        match self.disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.exists() => {}
            result => result.map_err(|error| {
                let place = path.display();
                format!("the volume is no more, but its data cannot be removed from {place}: {error}")
            })?,
        }
        // Its parents go when nothing else is in them.
        let _changing = self.changing.lock();
        for parent in path.ancestors().skip(1).take(2) {
            if std::fs::remove_dir(parent).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// The agent has left, and none of its containers is there any more: the data of volumes stays, their mounts need not.
    pub(crate) fn let_go(&self, layout: &Layout) {
        let _changing = self.changing.lock();
        for path in all(&layout.volumes()).unwrap_or_default() {
            if let Err(error) = self.disk.let_go(&path) {
                tracing::warn!(path = %path.display(), %error, "a volume stays mounted");
            }
        }
    }

    /// What a container mounts, with the owner and mode that its task needs.
    ///
    /// # Errors
    /// The volume cannot be made or given away, or its place makes no sense.
    pub(crate) fn mount(
        &self,
        layout: &Layout,
        mount: &VolumeMount,
        spec: &ContainerSpec,
    ) -> Result<containerizer::Volume, LaunchFailure> {
        let failed = |message: String| LaunchFailure {
            kind: FailureKind::Failed,
            message: format!("the persistent volume `{}`: {message}", mount.volume.id),
        };
        let target = task_volumes::target(&mount.container_path)?;
        if spec.volumes.iter().any(|other| other.target == target) {
            return Err(LaunchFailure {
                kind: FailureKind::Invalid,
                message: format!("container_path: another volume is mounted at `{}`", target.display()),
            });
        }
        let path = place(layout, &mount.volume).map_err(failed)?;
        match self.ensure(&path, mount.volume.bytes) {
            // It could not grow, which was said when it was to. What it holds is there.
            Err(error) if error.kind() == io::ErrorKind::StorageFull && path.exists() => {
                tracing::warn!(path = %path.display(), %error, "a volume is used that is smaller than it should be");
            }
            made => made.map_err(|error| failed(cannot_make(&path, &error)))?,
        }
        let given = give(&path, &target, spec);
        given.map_err(|error| failed(format!("set the owner of {}: {error}", path.display())))?;
        Ok(containerizer::Volume {
            source: VolumeSource::Persistent { path },
            target,
            read_only: mount.read_only,
        })
    }

    /// Makes and resizes what a layout wants.
    pub(crate) fn make_all(&self, layout: &Layout, wanted: &Volumes) -> Vec<VolumeFailure> {
        let made = wanted.volumes.iter().filter_map(|volume| {
            let made = place(layout, volume).and_then(|path| {
                self.ensure(&path, volume.bytes)
                    .map_err(|error| cannot_make(&path, &error))
            });
            let message = made.err()?;
            tracing::error!(
                role = volume.role,
                volume_id = volume.id,
                message,
                "a volume cannot be made"
            );
            Some(failure(volume, message))
        });
        made.collect()
    }

    /// Removes what a layout does not want any more, and says which of it is gone.
    pub(crate) fn remove_all(
        &self,
        layout: &Layout,
        wanted: &Volumes,
        failures: &mut Vec<VolumeFailure>,
    ) -> Vec<Volume> {
        let mut gone = Vec::new();
        for volume in &wanted.going {
            match self.remove(layout, volume) {
                Ok(()) => gone.push(volume.clone()),
                Err(message) => {
                    tracing::error!(
                        role = volume.role,
                        volume_id = volume.id,
                        message,
                        "a volume cannot be removed"
                    );
                    failures.push(failure(volume, message));
                }
            }
        }
        gone
    }
}

fn cannot_make(path: &Path, error: &io::Error) -> String {
    format!("make {}: {error}", path.display())
}

fn failure(volume: &Volume, message: String) -> VolumeFailure {
    VolumeFailure {
        role: volume.role.clone(),
        id: volume.id.clone(),
        version: volume.wanted,
        message,
    }
}

fn place(layout: &Layout, volume: &Volume) -> Result<PathBuf, String> {
    let path = layout.volume(&volume.role, &volume.id, volume.lineage, volume.since);
    path.map_err(|error| with_causes(&error))
}

/// Sets the owner and mode of a new volume, or of one that the task could not use otherwise. A task's own changes are kept, and
/// nothing is written then: the disk may be full.
///
/// The disk holds the ids that the program sees, so that a service can move into an image and out of it.
fn give(path: &Path, target: &Path, spec: &ContainerSpec) -> io::Result<()> {
    let directory = File::open(path)?;
    let status = directory.metadata()?;
    let (owner, mode) = ((status.uid(), status.gid()), status.mode() & 0o7777);
    let used_by_image = spec.image.is_some() && close_parent(path)?;
    let is_default = match mode {
        ROOT_ONLY => std::fs::read_dir(path)?.next().is_none(),
        MODE => !used_by_image,
        _ => false,
    };
    let is_new = is_default && owner == (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let is_usable = match spec.ids() {
        Some(ids) if spec.is_image_root() => owner.0 < ids.count && owner.1 < ids.count,
        _ => owner.0 == spec.inner_owner().0,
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

/// The owner and mode of a new volume: those of the image's directory that it covers. A task that cannot change owners gets it as
/// its own.
fn initial_access(target: &Path, spec: &ContainerSpec) -> io::Result<((u32, u32), u32)> {
    let Some(image) = &spec.image else {
        return Ok((spec.inner_owner(), MODE));
    };
    let covered = image
        .upper(&spec.sandbox)
        .metadata(&spec.inner_sandbox().join(target))?;
    Ok(match covered.filter(std::fs::Metadata::is_dir) {
        Some(covered) if spec.is_image_root() => {
            let owner = (image.inner_id(covered.uid()), image.inner_id(covered.gid()));
            (owner, covered.mode() & 0o7777)
        }
        Some(covered) => (spec.inner_owner(), covered.mode() & 0o7777 | 0o700),
        None => (spec.inner_owner(), 0o755),
    })
}

/// Keeps the host's users out of a volume, whatever mode an image gives it. Returns whether the parent was closed already.
fn close_parent(volume: &Path) -> io::Result<bool> {
    let parent = volume.parent().ok_or(io::ErrorKind::NotFound)?;
    let was_closed = std::fs::metadata(parent)?.mode() & 0o777 == ROOT_ONLY;
    if !was_closed {
        rustix::fs::chmod(parent, Mode::from_raw_mode(ROOT_ONLY))?;
    }
    Ok(was_closed)
}

/// The directories of all volumes below the one that holds them.
fn all(volumes: &Path) -> io::Result<Vec<PathBuf>> {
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

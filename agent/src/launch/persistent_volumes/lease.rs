//! Exclusive access to a persistent volume, for an export or an import.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::integrity::{Loss, Observation};
use super::{Failure, PersistentVolumes, User};
use crate::storage::checkpoint::record::Volume;
use crate::storage::volume_catalog::{Content, Entry};

/// A handle to an agent's volumes.
#[derive(Debug, Clone)]
pub(crate) struct VolumeAccess(pub(crate) Arc<PersistentVolumes>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Export,
    Import,
}

#[derive(Debug)]
pub(crate) enum LeaseError {
    Unknown,
    /// A task or another lease has the volume.
    InUse,
    Unavailable(String),
}

/// The right to read or replace a volume's content. No task starts on the volume meanwhile.
#[derive(Debug)]
pub(crate) struct VolumeLease {
    volumes: Arc<PersistentVolumes>,
    volume: Volume,
    path: PathBuf,
}

impl VolumeAccess {
    /// Mounts and locks a volume. For an import, a missing one is created, as incomplete. Blocks.
    pub(crate) fn lease(&self, role: &str, id: &str, purpose: Purpose) -> Result<VolumeLease, LeaseError> {
        let volumes = &self.0;
        let mut state = volumes.state.lock();
        let found = state.listed.iter().find(|(_, volume)| volume.has_name(role, id));
        let (path, volume) = found.ok_or(LeaseError::Unknown)?;
        let (path, volume) = (path.clone(), volume.clone());
        if state.users.contains_key(&path) {
            return Err(LeaseError::InUse);
        }
        state.add_user(&path, User::Lease);
        drop(state);
        let lease = VolumeLease {
            volumes: Arc::clone(volumes),
            volume,
            path,
        };
        match (volumes.ensure(&lease.path, &lease.volume, None), purpose) {
            (Ok(()) | Err(Failure::GrowthPending(_)), _) => Ok(()),
            (Err(Failure::Lost(loss @ Loss::Unmountable { .. })), _) => {
                Err(format!("{loss}; to import an export, move that file away first"))
            }
            (Err(Failure::Lost(_)), Purpose::Import) => lease.recreate().map_err(|error| error.to_string()),
            // The image was deleted, and this mount is the last chance to save its files.
            (Err(Failure::Lost(Loss::Missing(_))), Purpose::Export) if lease.observe().has_files == Some(true) => {
                Ok(())
            }
            (Err(failure), _) => Err(failure.to_string()),
        }
        .map_err(LeaseError::Unavailable)?;
        Ok(lease)
    }
}

impl VolumeLease {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns true if the volume was lost, or an import has not finished.
    pub(crate) fn is_incomplete(&self) -> bool {
        let store = self.volumes.store.lock();
        store.catalog.get(&self.volume).map(Entry::content) == Some(Content::PartialImport)
    }

    /// Returns the volume's size, unless the kernel enforces it.
    pub(crate) fn bytes_max(&self) -> Option<u64> {
        (!self.volumes.disk.is_limited(&self.path)).then_some(self.volume.bytes)
    }

    /// Marks the volume as incomplete, durably. Launches and exports are refused from now on.
    pub(crate) fn begin_import(&self) -> io::Result<()> {
        self.record(Content::PartialImport)
    }

    /// Syncs the volume, and marks it as complete.
    pub(crate) fn finish_import(&self) -> io::Result<()> {
        super::ownership::mark_imported(self.path())?;
        rustix::fs::syncfs(File::open(&self.path)?)?;
        let observation = self.observe();
        observation.sync()?;
        self.record(if observation.has_files == Some(true) {
            Content::Files
        } else {
            Content::Nothing
        })?;
        self.volumes.set_loss(&self.path, &self.volume, None);
        Ok(())
    }

    fn observe(&self) -> Observation {
        Observation::of(&self.volumes.layout, &self.path)
    }

    fn record(&self, content: Content) -> io::Result<()> {
        let mut store = self.volumes.store.lock();
        if !self.volumes.state.lock().listed.contains_key(&self.path) {
            return Err(io::Error::other("the volume was destroyed"));
        }
        store.catalog.put(Entry {
            volume: self.volume.clone(),
            is_image: self.observe().has_image,
            content: content.into(),
        });
        store.catalog.sync()
    }

    /// Provides a directory for the import into a lost volume.
    fn recreate(&self) -> io::Result<()> {
        self.begin_import()?;
        let (observation, _store) = (self.observe(), self.volumes.store.lock());
        // An empty directory may be the mount point of a missing image, and would have no limit.
        if !observation.has_image && (observation.is_mounted || observation.has_files == Some(false)) {
            self.volumes.disk.remove_volume(&self.path)?;
        }
        self.volumes.create_or_resize(&self.path, self.volume.bytes)
    }
}

impl Drop for VolumeLease {
    fn drop(&mut self) {
        self.volumes.state.lock().users.retain(|path, users| {
            users.retain(|user| *user != User::Lease || *path != self.path);
            !users.is_empty()
        });
    }
}

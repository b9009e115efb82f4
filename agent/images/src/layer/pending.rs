//! The deferred steps of unpacking a layer. Two steps need the lower layers, which may still be downloading. One
//! creates hard links to files of those layers. The other copies the owners and modes of implicit directories (parents
//! that have no entry in the archive).

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::PathBuf;

use rustix::fs::{Mode, Timestamps};

use super::directory::LayerDirectory;
use crate::layer_stack::LayerStack;

/// A layer whose archive is unpacked, but whose deferred steps have not run yet.
#[derive(Debug)]
pub(crate) struct PendingLayer {
    pub(super) directory: LayerDirectory,
    /// The hard links to create, as link path and target. The targets are files of lower layers.
    pub(super) links: Vec<(PathBuf, PathBuf)>,
    pub(super) times: BTreeMap<PathBuf, Timestamps>,
}

impl PendingLayer {
    /// Returns true if the result depends on the lower layers: there are hard links into them, or implicit directories
    /// that inherit their owner.
    pub(crate) fn needs_lower_layers(&self) -> bool {
        !self.links.is_empty() || !self.directory.implicit_directories.is_empty()
    }

    /// Returns a warning for the user if file owners were remapped.
    pub(crate) fn owner_warning(&self) -> Option<String> {
        let (id, nobody) = self.directory.replaced_id.get()?;
        Some(format!(
            "user and group ids beyond --image-uids, such as {id}, are mapped to {nobody} (nobody)"
        ))
    }

    /// Completes the layer from the lower layers.
    pub(crate) fn finish(mut self, lower_layers: &LayerStack) -> io::Result<()> {
        for path in std::mem::take(&mut self.directory.implicit_directories) {
            let Some(entry) = lower_layers
                .find(&path, /* follow */ false)?
                .filter(|entry| entry.metadata.is_dir())
            else {
                continue;
            };
            let directory = self.directory.path.join(&path);
            chown(&directory, Some(entry.metadata.uid()), Some(entry.metadata.gid()))?;
            rustix::fs::chmod(&directory, Mode::from_raw_mode(entry.metadata.mode() & 0o7777))?;
        }
        for (path, target) in &self.links {
            // The target may be a link that was just created.
            if self.directory.create_hard_link(path, target)? {
                continue;
            }
            let entry = lower_layers
                .find(target, /* follow */ false)?
                .filter(|entry| !entry.metadata.is_dir());
            let entry = entry.ok_or_else(|| {
                let (path, target) = (path.display(), target.display());
                io::Error::other(format!("entry `{path}`: hard link target `{target}` does not exist"))
            })?;
            self.directory.link_to_lower_layer(path, &entry.path)?;
        }
        for (path, times) in &self.times {
            self.directory.set_times(path, times)?;
        }
        Ok(())
    }
}

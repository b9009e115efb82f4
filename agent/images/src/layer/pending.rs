//! What a layer leaves open: what it takes from those below it.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::PathBuf;

use rustix::fs::{Mode, Timestamps};

use super::directory::LayerDirectory;
use crate::layer_stack::LayerStack;

/// A layer whose own files are made.
#[derive(Debug)]
pub(crate) struct PendingLayer {
    pub(super) directory: LayerDirectory,
    /// Names of files that layers below have.
    pub(super) links: Vec<(PathBuf, PathBuf)>,
    pub(super) times: BTreeMap<PathBuf, Timestamps>,
}

impl PendingLayer {
    /// Whether it is different on other layers: it has names of their files, or directories of which it does not say the owner.
    pub(crate) fn needs_lower_layers(&self) -> bool {
        !self.links.is_empty() || !self.directory.implicit_directories.is_empty()
    }

    /// Tells the user if the owners of files differ from those in the archive.
    pub(crate) fn note(&self) -> Option<String> {
        let (id, nobody) = self.directory.replaced_id.get()?;
        Some(format!(
            "user and group ids beyond --image-uids, such as {id}, are mapped to {nobody} (nobody)"
        ))
    }

    /// Takes what is missing from the layers below.
    ///
    /// # Errors
    /// They do not have it.
    pub(crate) fn finish(mut self, below: &LayerStack) -> io::Result<()> {
        for path in std::mem::take(&mut self.directory.implicit_directories) {
            let Some(seen) = below.find(&path, false)?.filter(|seen| seen.metadata.is_dir()) else {
                continue;
            };
            let own = self.directory.path.join(&path);
            chown(&own, Some(seen.metadata.uid()), Some(seen.metadata.gid()))?;
            rustix::fs::chmod(&own, Mode::from_raw_mode(seen.metadata.mode() & 0o7777))?;
        }
        for (path, target) in &self.links {
            // Of one that was just made.
            if self.directory.make_link(path, target)? {
                continue;
            }
            let seen = below.find(target, false)?.filter(|seen| !seen.metadata.is_dir());
            let seen = seen.ok_or_else(|| {
                let (path, target) = (path.display(), target.display());
                io::Error::other(format!("entry `{path}`: hard link target `{target}` does not exist"))
            })?;
            self.directory.make_link_to(path, &seen.path)?;
        }
        for (path, times) in &self.times {
            self.directory.set_times(path, times)?;
        }
        Ok(())
    }
}

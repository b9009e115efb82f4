//! The stop of a single master whose address belongs to another group with the same key.
//!
//! That happens if a master loses its work directory, and founds a cluster while the rest of its group is unreachable.
//! Clients trust both clusters, so it would acknowledge changes that the group never sees. A file keeps it from starting
//! again until an operator has chosen one.

use std::path::{Path, PathBuf};

use proffer_files::atomic::write_private;
use tokio::sync::watch;

const FILE: &str = "rival-group";

/// The means to stop this master.
#[derive(Debug, Clone)]
pub struct RivalGroup {
    file: PathBuf,
    restart: watch::Sender<bool>,
}

impl RivalGroup {
    pub fn new(work_directory: &Path, restart: watch::Sender<bool>) -> Self {
        let file = work_directory.join(FILE);
        Self { file, restart }
    }

    /// Checks that the master of this directory may start.
    ///
    /// # Errors
    /// Another group has made contact.
    pub fn check(work_directory: &Path) -> anyhow::Result<()> {
        let file = work_directory.join(FILE);
        let Ok(address) = std::fs::read_to_string(&file) else {
            return Ok(());
        };
        anyhow::bail!(
            "this master leads a cluster of its own, but {address} belongs to another cluster with the same key, and \
             expects one of its masters here. To join that cluster, move everything but `cluster.key` out of {}. To \
             keep this one, stop that cluster or remove this address from it, and delete {}",
            work_directory.display(),
            file.display()
        )
    }

    /// Records the contact, and restarts the master, which then fails [`check`](Self::check). Blocks briefly.
    pub fn record_contact(&self, address: &str) {
        if !self.file.exists()
            && let Err(error) = write_private(&self.file, address)
        {
            tracing::error!(file = %self.file.display(), %error, "failed to record the contact of another cluster");
        }
        self.restart.send_replace(true);
    }
}

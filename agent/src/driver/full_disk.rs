//! Detection of a full disk under the work directory, and the launches that wait for free space.
//!
//! Free space is polled. Waiting for a journal write to fail would detect a full disk too late, because the journal
//! writes to preallocated space.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use crate::core::LaunchRequest;
use crate::spec::ContainerId;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The disk counts as full once its free space or its free inodes fall below these limits, and until twice as much is
/// free again.
const FREE_BYTES_MIN: u64 = 1 << 20;
const FREE_INODES_MIN: u64 = 32;

/// A launch request, and the channel that fires when the launch is in the journal.
pub(super) type Launch = (Box<LaunchRequest>, oneshot::Receiver<()>);

/// The state of the disk, and the launches that wait for free space.
#[derive(Default)]
pub(super) struct FullDisk {
    is_full: bool,
    waiting: Vec<Launch>,
}

impl FullDisk {
    /// Records a change, and returns the launches that may start now.
    pub(super) fn set(&mut self, is_full: bool) -> Vec<Launch> {
        self.is_full = is_full;
        self.waiting.extract_if(.., |_| !is_full).collect()
    }

    /// Returns the launch if it may start now. If the disk is full, queues the launch and returns `None`.
    pub(super) fn admit(&mut self, launch: Launch) -> Option<Launch> {
        if !self.is_full {
            return Some(launch);
        }
        self.waiting.push(launch);
        None
    }

    /// Drops the waiting launch of a container, and returns whether there was one.
    pub(super) fn cancel(&mut self, container: &ContainerId) -> bool {
        let before = self.waiting.len();
        self.waiting.retain(|(request, _)| request.container != *container);
        self.waiting.len() < before
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }
}

/// Polls the disk and sends each change, until the driver stops.
pub(super) async fn watch(work_dir: PathBuf, changes: mpsc::Sender<bool>) {
    let mut was_full = false;
    while !changes.is_closed() {
        let directory = work_dir.clone();
        let polled = tokio::task::spawn_blocking(move || is_full(&directory, was_full)).await;
        if let Some(is_full) = polled.ok().flatten().filter(|is_full| *is_full != was_full) {
            let disk = work_dir.display();
            match is_full {
                true => tracing::error!(%disk, "the disk is full: no task is started until there is free space"),
                false => tracing::warn!(%disk, "the disk has space again: tasks can start"),
            }
            was_full = is_full;
            let _ = changes.send(is_full).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if the disk is full for tasks, which cannot use the space reserved for root. A total of 0 blocks or
/// inodes means that the file system has no such limit.
fn is_full(directory: &Path, was_full: bool) -> Option<bool> {
    let status = rustix::fs::statvfs(directory).ok()?;
    let factor = if was_full { 2 } else { 1 };
    let lacks_space = status.f_blocks > 0 && status.f_bavail.saturating_mul(status.f_frsize) < FREE_BYTES_MIN * factor;
    let lacks_inodes = status.f_files > 0 && status.f_favail < FREE_INODES_MIN * factor;
    Some(lacks_space || lacks_inodes)
}

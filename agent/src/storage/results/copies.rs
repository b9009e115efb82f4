//! The copies of artifacts in a sandbox. They are listed after the fetch, and the unchanged ones are removed after the
//! container has exited.
//!
//! The list is a file named after the container, so that it outlasts the agent process. It is not synced: without it,
//! the copies only stay until garbage collection.

use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_proto::internal::results::Manifest;
use proffer_units::unix_time;
use rustix::fs::{AtFlags, Stat, Timespec, Timestamps, UTIME_OMIT};
use serde::{Deserialize, Serialize};

use super::tree::{self, Entry};
use super::trim::OutputInodes;
use crate::storage::checkpoint::layout::Layout;
use crate::storage::fetcher;

/// A copy's modification time is at least this old when its task starts. Every later write then changes that time, even
/// on a file system with coarse timestamps.
const AGE_MIN_SECONDS: i64 = 2;

/// The age at which the list of a container that is not live is garbage.
const ORPHAN_AGE: Duration = Duration::from_secs(3600);

/// The inode, the size and the modification time of a file.
type Version = (u64, i64, i64, i64);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Copies {
    sandbox: PathBuf,
    files: HashSet<Version>,
    /// Their inodes.
    directories: HashSet<u64>,
}

#[allow(clippy::unnecessary_cast, reason = "the types differ between architectures")]
fn version(status: &Stat) -> Version {
    let (seconds, nanoseconds) = (status.st_mtime as i64, status.st_mtime_nsec as i64);
    (status.st_ino, status.st_size as i64, seconds, nanoseconds)
}

/// Lists the contents of a sandbox in which no process has run yet.
pub(crate) fn record(layout: &Layout, container: &str, sandbox: &Path) -> io::Result<()> {
    let (mut files, mut directories) = (HashSet::new(), HashSet::new());
    let newest = unix_time::milliseconds(unix_time::now()) / 1000 - AGE_MIN_SECONDS;
    let time = |tv_sec, tv_nsec| Timespec { tv_sec, tv_nsec };
    let backdated = Timestamps {
        last_access: time(0, UTIME_OMIT),
        last_modification: time(newest, 0),
    };
    tree::walk(tree::open_root(sandbox)?.as_fd(), Path::new(""), &mut |entry| {
        let (inode, bytes, seconds, nanoseconds) = version(&entry.status);
        if entry.kind().is_dir() {
            directories.insert(inode);
        } else if entry.path == Path::new(fetcher::LOG_FILE) {
            return Ok(());
        } else if seconds < newest {
            files.insert((inode, bytes, seconds, nanoseconds));
        } else {
            rustix::fs::utimensat(entry.parent, entry.name, &backdated, AtFlags::SYMLINK_NOFOLLOW)?;
            files.insert((inode, bytes, newest, 0));
        }
        Ok(())
    })?;
    let copies = Copies {
        sandbox: sandbox.to_owned(),
        files,
        directories,
    };
    std::fs::write(layout.fetched_copies().join(container), serde_json::to_vec(&copies)?)
}

/// Reads and removes the list of a container.
pub(super) fn take(layout: &Layout, container: &str) -> io::Result<Option<Copies>> {
    let path = layout.fetched_copies().join(container);
    let json = match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    std::fs::remove_file(path)?;
    Ok(Some(serde_json::from_slice(&json)?))
}

/// Removes the lists that a crash has left behind. `live` has the IDs of containers and pods.
pub(crate) fn remove_orphans(layout: &Layout, live: &HashSet<String>) {
    for entry in std::fs::read_dir(layout.fetched_copies())
        .into_iter()
        .flatten()
        .flatten()
    {
        let age = entry
            .metadata()
            .ok()
            .and_then(|file| file.modified().ok()?.elapsed().ok());
        let name = entry.file_name().to_string_lossy().into_owned();
        let container_or_pod = name.split('.').next().unwrap_or_default();
        if !live.contains(container_or_pod) && age.is_some_and(|age| age >= ORPHAN_AGE) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

impl Copies {
    /// Removes the unchanged files that are not outputs, and the fetched directories that are then empty.
    pub(super) fn remove(&self, manifest: &Manifest) -> io::Result<()> {
        let root = tree::open_root(&self.sandbox)?;
        let outputs = OutputInodes::find(root.as_fd(), manifest)?;
        let is_copy = |entry: &Entry<'_>| match entry.kind().is_dir() {
            true => self.directories.contains(&entry.status.st_ino),
            false => self.files.contains(&version(&entry.status)),
        };
        tree::walk_within(root.as_fd(), Path::new(""), &is_copy, &mut |entry| match is_copy(entry)
            && !outputs.need(entry)
        {
            true => entry.remove(),
            false => Ok(()),
        })
    }
}

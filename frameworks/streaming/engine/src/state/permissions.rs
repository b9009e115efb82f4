//! File permissions in a snapshot store that is a directory.
//!
//! ```text
//! <store>              1733   any user can add a job, but cannot list, replace or remove other users' jobs
//! <store>/<job id>/    0700   also for its attempt directories
//! <store>/<job id>/**  0600
//! ```
//! Workers of different teams can have the same user id if they run in container images. File permissions do not
//! separate such workers. Their only protection is that no worker can list the store or guess another job's random id.

use std::fs;
use std::io;
use std::path::Path;

use proffer_files::platform::{mode, sync_directory};

use crate::modes::{Mode, PRIVATE};
use crate::platform::check_owner;

/// The mode of a store that several users share.
pub const SHARED_STORE_MODE: u32 = 0o1733;

/// Creates the store directory if it is missing. If its parent is world-writable and sticky, such as `/var/tmp`, the
/// store gets [`SHARED_STORE_MODE`].
pub(super) fn create_store(store: &Path) -> io::Result<()> {
    if store.is_dir() {
        return Ok(());
    }
    let parent = store.parent().unwrap_or(store);
    Mode::Exact(0o755).create_directories(parent)?;
    let is_shared = fs::metadata(parent)
        .and_then(|parent| mode(&parent))
        .is_ok_and(|mode| mode & 0o1002 == 0o1002);
    Mode::Exact(if is_shared { SHARED_STORE_MODE } else { 0o755 }).create_directories(store)
}

/// Creates the private directory of a job or of an attempt (one run of a job), and syncs it to disk.
pub(super) fn create_private(directory: &Path) -> io::Result<()> {
    let missing = directory.ancestors().take_while(|path| !path.is_dir()).count();
    if missing == 0 {
        return Ok(());
    }
    PRIVATE.for_directories().create_directories(directory)?;
    for path in directory.ancestors().take(missing + 1) {
        match sync_directory(path) {
            // A shared store is not readable, so it cannot be opened and synced. Journaling file systems commit its new
            // entry together with the child directory.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Makes the existing snapshots of a job private, and checks that this process can add more.
pub(super) fn protect(job: &Path) -> io::Result<()> {
    match fs::metadata(job) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => check_owner(job, &found?)?,
    }
    protect_tree(job)
}

fn protect_tree(directory: &Path) -> io::Result<()> {
    PRIVATE.for_directories().apply(directory)?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let protected = entry.file_type().and_then(|kind| match kind {
            kind if kind.is_dir() => protect_tree(&entry.path()),
            kind if kind.is_file() => PRIVATE.apply(&entry.path()),
            _ => Ok(()),
        });
        match protected {
            // A worker of an earlier run of the job has removed the entry.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            protected => protected?,
        }
    }
    Ok(())
}

//! Project quotas, shared by the XFS and ext4 back ends.
//!
//! A sandbox's project ID is a hash of its path, incremented while it is taken, because other agents and programs may
//! use projects on the same file system.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use proffer_shim::quota;

use super::{file_system, make_plain, open_directory};

/// The agent's range of project IDs.
const FIRST: u32 = 0x5000_0000;
const COUNT: u32 = 0x1000_0000;
const TRIES_MAX: u32 = 1000;

/// Checks that project quotas are enforced under a directory. The error is empty if it is on a different kind of file
/// system.
pub(super) fn probe(directory: &Path, magic: i64, advice: &str) -> Result<(), String> {
    if file_system(directory) != magic {
        return Err(String::new());
    }
    let enforced = open_directory(directory).and_then(|directory| quota::enforced(directory.as_fd()));
    match enforced {
        Ok(true) => Ok(()),
        Ok(false) => Err(advice.into()),
        Err(error) => Err(format!("{advice}: {error}")),
    }
}

pub(super) fn make(sandbox: &Path, bytes: u64) -> io::Result<()> {
    make_plain(sandbox)?;
    let limited = limit(sandbox, bytes);
    if limited.is_err() {
        let _ = std::fs::remove_dir(sandbox);
    }
    limited
}

fn limit(sandbox: &Path, bytes: u64) -> io::Result<()> {
    let directory = open_directory(sandbox)?;
    let first = crc32c::crc32c(sandbox.as_os_str().as_encoded_bytes());
    for step in 0..TRIES_MAX {
        let project = FIRST + first.wrapping_add(step) % COUNT;
        let taken = quota::get(directory.as_fd(), project)?;
        if taken.is_some_and(|quota| quota.limit_bytes > 0 || quota.used_bytes > 0) {
            continue;
        }
        // Zero would mean unlimited.
        quota::set_limit(directory.as_fd(), project, bytes.max(512))?;
        return quota::set_project(directory.as_fd(), project);
    }
    Err(io::Error::other("no project ID is free on the file system"))
}

pub(super) fn resize(sandbox: &Path, bytes: u64, magic: i64) -> io::Result<()> {
    match of(sandbox, magic) {
        Some(project) => quota::set_limit(open_directory(sandbox)?.as_fd(), project, bytes.max(512)),
        None => Ok(()),
    }
}

/// Returns a sandbox's project ID, if it is in the agent's range and on this kind of file system.
pub(super) fn of(sandbox: &Path, magic: i64) -> Option<u32> {
    if file_system(sandbox) != magic {
        return None;
    }
    let project = quota::project(open_directory(sandbox).ok()?.as_fd()).ok()?;
    (FIRST..FIRST + COUNT).contains(&project).then_some(project)
}

pub(super) fn used(sandbox: &Path, magic: i64) -> io::Result<Option<u64>> {
    let Some(project) = of(sandbox, magic) else {
        return Ok(None);
    };
    let quota = quota::get(open_directory(sandbox)?.as_fd(), project)?;
    Ok(quota.map(|quota| quota.used_bytes))
}

pub(super) fn remove(sandbox: &Path, magic: i64) -> io::Result<()> {
    let project = of(sandbox, magic);
    super::remove::remove(sandbox)?;
    match (project, sandbox.parent()) {
        (Some(project), Some(parent)) => quota::set_limit(open_directory(parent)?.as_fd(), project, 0),
        _ => Ok(()),
    }
}

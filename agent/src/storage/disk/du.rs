//! The `du` back end for disk limits, used where the kernel cannot enforce them. It scans sandboxes and volumes
//! periodically, so that a task beyond its limit can be killed.

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::{BackEnd, Limit, UnusableReason, create_plain, open_directory};
use crate::storage::confined_path;

pub(super) const NAME: &str = "du";
/// The unit of `st_blocks`.
pub(crate) const BLOCK_BYTES: u64 = 512;
/// The interval between scans. It is extended if scans take long.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// A directory tree that is deeper than this counts as exceeding every limit.
const DEPTH_MAX: u32 = 256;

/// An amount of a file system's space and inodes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

#[derive(Debug)]
pub(super) struct Du;

impl BackEnd for Du {
    fn name(&self) -> &'static str {
        NAME
    }

    fn probe(&self, _: &Path) -> Result<String, UnusableReason> {
        Ok(format!(
            "no limit is enforced by the kernel: sandboxes and volumes are scanned every {} seconds, and tasks \
             beyond their limit are killed",
            INTERVAL.as_secs()
        ))
    }

    fn create(&self, sandbox: &Path, _: Limit) -> io::Result<()> {
        create_plain(sandbox)
    }

    fn resize(&self, _: &Path, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn owns(&self, _: &Path) -> bool {
        false
    }

    fn used(&self, _: &Path) -> io::Result<Option<u64>> {
        Ok(None)
    }

    fn remove(&self, sandbox: &Path) -> io::Result<()> {
        super::remove::remove(sandbox)
    }
}

/// Returns the disk usage of a directory tree in bytes. Symlinks are not followed, other file systems are skipped, and
/// hard links count once.
pub(crate) fn measure(directory: &Path) -> io::Result<u64> {
    measure_within(directory, Duration::MAX).map(|(total, _)| total)
}

/// Like [`measure`], with a timeout. Also returns whether the scan completed.
pub(crate) fn measure_within(directory: &Path, timeout: Duration) -> io::Result<(u64, bool)> {
    let mut total = Usage::default();
    let deadline = Instant::now().checked_add(timeout);
    let is_complete = add_usage(
        &open_directory(directory)?,
        0,
        deadline,
        &mut total,
        &mut HashSet::new(),
    )?;
    Ok((total.bytes, is_complete))
}

/// Like [`measure`], and also counts the inodes.
pub(crate) fn usage(directory: &Path) -> io::Result<Usage> {
    let mut total = Usage::default();
    add_usage(&open_directory(directory)?, 0, None, &mut total, &mut HashSet::new())?;
    Ok(total)
}

/// Returns false on a timeout.
fn add_usage(
    directory: &OwnedFd,
    depth: u32,
    deadline: Option<Instant>,
    total: &mut Usage,
    inodes: &mut HashSet<u64>,
) -> io::Result<bool> {
    if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
        return Ok(false);
    }
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let status = match rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            // It was removed meanwhile.
            Err(Errno::NOENT) => continue,
            result => result?,
        };
        if status.st_nlink > 1 && !FileType::from_raw_mode(status.st_mode).is_dir() && !inodes.insert(status.st_ino) {
            continue;
        }
        let bytes = u64::try_from(status.st_blocks).unwrap_or(0).saturating_mul(BLOCK_BYTES);
        total.bytes = total.bytes.saturating_add(bytes);
        total.inodes += 1;
        if FileType::from_raw_mode(status.st_mode).is_dir() {
            if depth >= DEPTH_MAX {
                // Half of the range leaves room for the inodes that are still counted.
                *total = Usage {
                    bytes: u64::MAX,
                    inodes: u64::MAX / 2,
                };
                return Ok(true);
            }
            let path = std::ffi::OsStr::from_bytes(name.to_bytes());
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW;
            // A directory that cannot be opened is a mount point, or was removed.
            if let Ok(subdirectory) = confined_path::resolve(directory.as_fd(), Path::new(path), flags, Mode::empty())
                && !add_usage(&subdirectory, depth + 1, deadline, total, inodes)?
            {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lies_in_a_directory_is_counted_once() {
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        let subdirectory = directory.path().join("a/b");
        std::fs::create_dir_all(&subdirectory).unwrap();
        std::fs::write(subdirectory.join("file"), vec![1; 1 << 20]).unwrap();
        std::fs::hard_link(subdirectory.join("file"), subdirectory.join("again")).unwrap();
        std::os::unix::fs::symlink("/", subdirectory.join("link")).unwrap();
        let used = measure(directory.path()).unwrap();
        assert!((1 << 20..=(1 << 20) + (64 << 10)).contains(&used), "{used}");
    }
}

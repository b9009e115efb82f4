//! The btrfs back end: a subvolume with a quota group limit for each sandbox. Writes beyond the limit fail with
//! `EDQUOT`, even for root.
//!
//! The agent does not enable btrfs quotas itself, because they slow down all users of the file system. The operator
//! must enable them.

use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use proffer_shim::btrfs;
use rustix::fs::Mode;

use super::{BackEnd, Limit, UnusableReason, file_system, open_directory};

/// `BTRFS_SUPER_MAGIC`
const MAGIC: i64 = 0x9123_683e;
/// The name of the subvolume that tests whether limits can be set.
const PROBE: &str = ".probe";

#[derive(Debug)]
pub(super) struct Btrfs;

impl BackEnd for Btrfs {
    fn name(&self) -> &'static str {
        "btrfs"
    }

    fn probe(&self, sandboxes: &Path) -> Result<String, UnusableReason> {
        if file_system(sandboxes) != MAGIC {
            // An empty reason means that the back end is for another file system.
            return Err(String::new());
        }
        let probe = sandboxes.join(format!("{PROBE}-{}", std::process::id()));
        let created = self.create(&probe, Limit::fixed(1 << 20));
        created.map_err(|error| {
            let directory = sandboxes.display();
            format!("btrfs enforces limits after `btrfs quota enable {directory}`: {error}")
        })?;
        self.remove(&probe)
            .map_err(|error| format!("failed to remove {}: {error}", probe.display()))?;
        Ok("a subvolume with a quota group limit for each sandbox, enforced by the kernel".into())
    }

    fn create(&self, sandbox: &Path, limit: Limit) -> io::Result<()> {
        let (parent, name) = parent_and_name(sandbox)?;
        btrfs::create(parent.as_fd(), &name)?;
        let limit_set = open_directory(sandbox).and_then(|directory| {
            rustix::fs::fchmod(&directory, Mode::from_raw_mode(0o700))?;
            let subvolume_id = btrfs::subvolume_id(directory.as_fd())?;
            btrfs::set_limit(directory.as_fd(), subvolume_id, limit.bytes)
        });
        if limit_set.is_err() {
            let _ = btrfs::destroy(parent.as_fd(), &name);
        }
        limit_set
    }

    fn resize(&self, sandbox: &Path, bytes: u64) -> io::Result<()> {
        let directory = open_directory(sandbox)?;
        btrfs::set_limit(directory.as_fd(), btrfs::subvolume_id(directory.as_fd())?, bytes)
    }

    fn owns(&self, sandbox: &Path) -> bool {
        let is_root = std::fs::symlink_metadata(sandbox).is_ok_and(|status| status.ino() == btrfs::ROOT_INODE);
        is_root && file_system(sandbox) == MAGIC
    }

    fn used(&self, sandbox: &Path) -> io::Result<Option<u64>> {
        let directory = open_directory(sandbox)?;
        btrfs::used(directory.as_fd(), btrfs::subvolume_id(directory.as_fd())?)
    }

    fn remove(&self, sandbox: &Path) -> io::Result<()> {
        let (parent, name) = parent_and_name(sandbox)?;
        let subvolume_id = btrfs::subvolume_id(open_directory(sandbox)?.as_fd())?;
        match btrfs::destroy(parent.as_fd(), &name) {
            // The sandbox contains a nested subvolume.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
                super::remove::remove(sandbox)?;
            }
            result => result?,
        }
        // Removes the quota group. Newer kernels do this themselves, and older ones refuse until they have cleaned up
        // the subvolume. A leftover group is harmless.
        let _ = btrfs::remove_qgroup(parent.as_fd(), subvolume_id);
        Ok(())
    }
}

fn parent_and_name(sandbox: &Path) -> io::Result<(std::os::fd::OwnedFd, CString)> {
    let parent = open_directory(sandbox.parent().unwrap_or(Path::new("/")))?;
    let name = CString::new(sandbox.file_name().unwrap_or_default().as_encoded_bytes())?;
    Ok((parent, name))
}

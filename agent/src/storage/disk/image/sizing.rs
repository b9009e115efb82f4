//! The sizing and formatting of a sandbox image, and the reservation that makes its limit exact.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Mode, OFlags};

use super::super::{Limit, program};
use super::BLOCK_BYTES;

/// The usual bytes-per-inode ratio.
const BYTES_PER_INODE: u64 = 16 << 10;
const INODES_MIN: u64 = 1024;
const INODES_MAX: u64 = 16 << 20;
const INODE_BYTES: u64 = 256;

/// The size of an empty root directory.
const ROOT_BYTES: u64 = BLOCK_BYTES;

/// The size class of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ImageSize(pub(super) Limit);

impl ImageSize {
    fn inodes(self) -> u64 {
        (self.0.bytes_max / BYTES_PER_INODE).clamp(INODES_MIN, INODES_MAX)
    }

    /// Returns the image size: the limit plus inode tables, block bitmaps and superblock copies.
    fn length(self) -> u64 {
        let bytes = self.0.bytes_max;
        let metadata_bytes = self.inodes() * INODE_BYTES + bytes / 1024 + (4 << 20);
        (bytes + metadata_bytes).next_multiple_of(BLOCK_BYTES)
    }

    /// Formats the empty file at `path`. There is no journal, because a sandbox need not survive a power loss.
    pub(super) fn create(self, file: &File, path: &Path) -> io::Result<()> {
        file.set_len(self.length())?;
        let output = program("mkfs.ext4")
            .args(["-q", "-F", "-b", "4096", "-m", "0"])
            .args(["-I", &INODE_BYTES.to_string(), "-N", &self.inodes().to_string()])
            .args(["-O", "^has_journal,^resize_inode"])
            .args(["-E", "lazy_itable_init=1,nodiscard,root_owner=0:0"])
            .arg(path)
            .output()?;
        match output.status.success() {
            true => Ok(()),
            false => {
                let text = String::from_utf8_lossy(&output.stderr);
                Err(io::Error::other(format!("mkfs.ext4: {}", text.trim())))
            }
        }
    }
}

/// Empties a new file system and reserves the space beyond the limit.
pub(super) fn limit(mount: BorrowedFd<'_>, device: u32, bytes: u64) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::openat(mount, c".", flags, Mode::empty())?;
    let _ = rustix::fs::unlinkat(&root, c"lost+found", AtFlags::REMOVEDIR);
    rustix::fs::fchmod(&root, Mode::from_raw_mode(0o700))?;
    reserve_surplus(root, Path::new(&format!("loop{device}")), bytes)
}

/// Reserves the space beyond the limit, in the file system with this root and device name.
pub(super) fn reserve_surplus(root: impl AsFd, device: &Path, bytes: u64) -> io::Result<()> {
    let status = rustix::fs::fstatvfs(root)?;
    let available = (status.f_blocks * status.f_frsize).saturating_sub(ROOT_BYTES);
    let surplus = available
        .checked_sub(bytes.next_multiple_of(BLOCK_BYTES))
        .ok_or_else(|| io::Error::other("the limit exceeds the size of the sandbox's file system"))?;
    let control = Path::new("/sys/fs/ext4").join(device).join("reserved_clusters");
    std::fs::write(control, (surplus / BLOCK_BYTES).to_string())
}

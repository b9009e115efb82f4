//! The sizing and formatting of a sandbox's ext4 image. The file system is larger than the sandbox's limit, to hold its
//! own metadata. The surplus is reserved through ext4's `reserved_clusters`, which makes the limit exact.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use crate::storage::disk::Limit;
use crate::storage::disk::ext4::{self, BLOCK_BYTES};

const INODES_MAX: u64 = 16 << 20;

/// The size of an empty root directory.
const ROOT_BYTES: u64 = BLOCK_BYTES;

/// The size class of an image: the disk limit that it is created for. Images with the same limit are interchangeable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ImageSize(pub(super) Limit);

impl ImageSize {
    /// Formats the empty file at `path`. There is no journal, because a running task need not survive a power loss.
    pub(super) fn format(self, file: &File, path: &Path) -> io::Result<()> {
        let inodes = ext4::inodes(self.0.bytes_max).min(INODES_MAX);
        file.set_len(ext4::image_bytes(self.0.bytes_max, inodes))?;
        ext4::format(path, inodes, &["-O", "^has_journal,^resize_inode"])
    }
}

/// Empties a new file system and reserves the space beyond the limit.
pub(super) fn limit(mount: BorrowedFd<'_>, device: u32, bytes: u64) -> io::Result<()> {
    let root = ext4::prepare_root(mount)?;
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

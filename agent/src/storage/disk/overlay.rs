//! Work directories on overlayfs, the usual root file system of a container. It cannot hold the layers of another
//! overlay, so images need a different file system.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, move_mount};

use super::ext4;
use super::image::loop_mount::{self, MountDurability};

pub(crate) const UNSUPPORTED: &str = "the agent's work directory is on overlayfs, which cannot hold images; put \
                                      --work-dir on another file system, such as a volume of the agent's container";

/// Bounds the time that formatting takes.
const IMAGE_BYTES_MAX: u64 = 256 << 30;

pub fn is_on_overlay(path: &Path) -> bool {
    const OVERLAYFS_SUPER_MAGIC: rustix::fs::FsWord = 0x794c_7630;
    rustix::fs::statfs(path).is_ok_and(|status| status.f_type == OVERLAYFS_SUPER_MAGIC)
}

/// Mounts the ext4 file system in the file `image` on a directory. A missing image is created as a sparse file with the
/// size of the free space.
pub fn mount_disk_image(image: &Path, directory: &Path) -> io::Result<()> {
    if !image.exists() {
        ext4::probe(&[], &["mkfs.ext4"]).map_err(io::Error::other)?;
        let status = rustix::fs::statvfs(directory)?;
        let bytes = (status.f_bavail * status.f_frsize).min(IMAGE_BYTES_MAX);
        let staged = image.with_extension("new");
        let file = (File::options().write(true).create(true).truncate(true).mode(0o600)).open(&staged)?;
        file.set_len(bytes)?;
        ext4::format(&staged, ext4::inodes(bytes), &["-J", "size=16", "-O", "^resize_inode"])?;
        std::fs::rename(staged, image)?;
    }

    let file = File::options().read(true).write(true).open(image)?;
    // The loop device keeps the file open and thus locked, so no other mount namespace can mount it a second time.
    file.try_lock()?;
    let (mount, _) = loop_mount::detached(&file, MountDurability::Durable)?;
    Ok(move_mount(
        mount,
        c"",
        CWD,
        directory,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?)
}

//! Formatting, sizing and cleanup of the ext4 disk images that hold sandboxes and persistent volumes.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags};

use super::{UnusableReason, is_mounted};
use crate::storage::file_modes;

pub(super) const BLOCK_BYTES: u64 = 4096;
/// The usual bytes-per-inode ratio.
const BYTES_PER_INODE: u64 = 16 << 10;
const INODES_MIN: u64 = 1024;
const INODE_BYTES: u64 = 256;

/// Creates the directories of images, and checks that the host has the `tools` and loop devices.
pub(super) fn probe(directories: &[&Path], tools: &[&str]) -> Result<(), UnusableReason> {
    for directory in directories {
        let created = file_modes::create_private(directory);
        created.map_err(|error| format!("failed to create {}: {error}", directory.display()))?;
    }
    for name in tools {
        run(tool(name).arg("-V"), &[0])
            .map_err(|error| format!("disk images need {name} (package e2fsprogs): {error}"))?;
    }
    let loop_control = OpenOptions::new().read(true).write(true).open("/dev/loop-control");
    loop_control.map_err(|error| format!("disk images need loop devices: /dev/loop-control: {error}"))?;
    Ok(())
}

pub(super) fn inodes(limit_bytes: u64) -> u64 {
    (limit_bytes / BYTES_PER_INODE).max(INODES_MIN)
}

/// Returns the image size without a journal: the limit plus inode tables, block bitmaps and superblock copies.
pub(super) fn image_bytes(limit_bytes: u64, inodes: u64) -> u64 {
    (limit_bytes + inodes * INODE_BYTES + limit_bytes / 1024 + (4 << 20)).next_multiple_of(BLOCK_BYTES)
}

/// Formats an image. `features` are further arguments of mkfs.ext4(8).
pub(super) fn format(image: &Path, inodes: u64, features: &[&str]) -> io::Result<()> {
    let mut command = tool("mkfs.ext4");
    command.args(["-q", "-F", "-b", "4096", "-m", "0"]).args(features);
    command.args(["-I", &INODE_BYTES.to_string(), "-N", &inodes.to_string()]);
    command.args(["-E", "lazy_itable_init=1,nodiscard,root_owner=0:0"]);
    run(command.arg(image), &[0])
}

/// Empties the root directory of a new file system, makes it private, and returns it.
pub(super) fn prepare_root(mount: impl AsFd) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::openat(mount, c".", flags, Mode::empty())?;
    let _ = rustix::fs::unlinkat(&root, c"lost+found", AtFlags::REMOVEDIR);
    rustix::fs::fchmod(&root, Mode::from_raw_mode(0o700))?;
    Ok(root)
}

/// Returns the used space of the file system on a directory, if one is mounted.
pub(super) fn used(directory: &Path) -> io::Result<Option<u64>> {
    if !is_mounted(directory)? {
        return Ok(None);
    }
    let status = rustix::fs::statvfs(directory)?;
    Ok(Some((status.f_blocks - status.f_bfree) * status.f_frsize))
}

/// Frees an image's space by punching a hole. Deleting the file may not free it, because other containers may still
/// hold a copy of the mount, which keeps the file open.
pub(super) fn free_space(image: &Path) {
    let freed = OpenOptions::new().write(true).open(image).and_then(|file| {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&file, flags, 0, file.metadata()?.len())?)
    });
    if let Err(error) = freed {
        tracing::debug!(image = %image.display(), %error, "failed to free the space of a removed disk image early");
    }
}

/// Returns a command from e2fsprogs, which is not always in a service's `PATH`.
pub(super) fn tool(name: &str) -> Command {
    let mut command = Command::new(name);
    command.env("PATH", "/usr/sbin:/sbin:/usr/local/sbin:/usr/bin:/bin");
    command.stdin(Stdio::null());
    command
}

pub(super) fn run(command: &mut Command, success_codes: &[i32]) -> io::Result<()> {
    let output = command.output()?;
    if output.status.code().is_some_and(|code| success_codes.contains(&code)) {
        return Ok(());
    }
    let (name, text) = (command.get_program().display(), String::from_utf8_lossy(&output.stderr));
    Err(io::Error::other(format!("{name}: {}: {}", output.status, text.trim())))
}

//! Loop mounts of ext4 images.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use proffer_shim::loopback;
use rustix::fs::CWD;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, MountFlags, fsconfig_create, fsconfig_reconfigure,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, fspick,
};

/// Whether a file system must survive a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage::disk) enum MountDurability {
    /// Synced data survives. The space stays reserved (no `discard`), and an error makes the file system read-only.
    Durable,
    /// Nothing needs to survive, so there are no write barriers.
    Volatile,
}

/// Returns a detached mount, which is unmounted when dropped, and the number of its loop device.
pub(in crate::storage::disk) fn detached(image: &File, durability: MountDurability) -> io::Result<(OwnedFd, u32)> {
    let read_only = false;
    let device = loopback::attach(image.as_fd(), read_only)?;
    let mount = detached_device(device.number, durability)?;
    Ok((mount, device.number))
}

/// Returns a detached mount of an existing loop device.
pub(in crate::storage::disk) fn detached_device(number: u32, durability: MountDurability) -> io::Result<OwnedFd> {
    let context = fsopen(c"ext4", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(context.as_fd(), c"source", format!("/dev/loop{number}"))?;
    fsconfig_set_flag(context.as_fd(), c"noinit_itable")?;
    match durability {
        MountDurability::Durable => set_durable_options(&context)?,
        MountDurability::Volatile => {
            fsconfig_set_string(context.as_fd(), c"errors", c"continue")?;
            fsconfig_set_flag(context.as_fd(), c"discard")?;
            fsconfig_set_flag(context.as_fd(), c"nobarrier")?;
        }
    }
    fsconfig_create(context.as_fd())?;
    let attributes =
        MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV | MountAttrFlags::MOUNT_ATTR_NOATIME;
    Ok(fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

/// Remounts a file system with the durable options, which older agents did not set.
pub(in crate::storage::disk) fn remount_durable(directory: &Path) -> io::Result<()> {
    let context = fspick(CWD, directory, FsPickFlags::FSPICK_CLOEXEC)?;
    set_durable_options(&context)?;
    Ok(fsconfig_reconfigure(context.as_fd())?)
}

fn set_durable_options(context: &OwnedFd) -> io::Result<()> {
    fsconfig_set_string(context.as_fd(), c"errors", c"remount-ro")?;
    Ok(fsconfig_set_flag(context.as_fd(), c"nodiscard")?)
}

pub(super) fn mount_read_only(image: &File, directory: &Path) -> io::Result<()> {
    let read_only = true;
    let device = loopback::attach(image.as_fd(), read_only)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOATIME | MountFlags::RDONLY;
    let source = CString::new(format!("/dev/loop{}", device.number))?;
    Ok(rustix::mount::mount(
        &source,
        directory,
        c"ext4",
        flags,
        Some(c"errors=continue"),
    )?)
}

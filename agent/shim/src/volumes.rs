//! Volume mounts, which are cloned from a source and later attached at a target. In between, each mount is held in a
//! numbered *slot*.
//!
//! The kernel resolves both paths beneath a root directory that only the operator or the agent can replace, so a task's
//! symbolic links cannot redirect a mount.

use std::ffi::CStr;

use crate::syscalls::{self, Descriptor, Errno, check};
use proffer_shim::plan::SLOTS;

pub(crate) const COUNT_MAX: usize = SLOTS as usize;

/// The cloned mounts, by slot.
pub(crate) type MountSlots = [Option<Descriptor>; COUNT_MAX];

pub(crate) const EMPTY_SLOTS: MountSlots = [const { None }; COUNT_MAX];

/// Clones the mount at a path recursively into a slot.
pub(crate) fn clone_into_slot(
    slots: &mut MountSlots,
    slot: u32,
    root: &CStr,
    path: &CStr,
    resolve: u64,
) -> Result<(), Errno> {
    let slot = slots.get_mut(slot as usize).ok_or(libc::EBADF)?;
    let path_fd = open(root, path, resolve)?;
    let flags =
        libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | (libc::AT_EMPTY_PATH | libc::AT_RECURSIVE) as libc::c_uint;
    // SAFETY: the path is a C string.
    let tree = check(unsafe { libc::syscall(libc::SYS_open_tree, path_fd.0, c"".as_ptr(), flags) })?;
    syscalls::close(path_fd);
    *slot = Some(Descriptor(tree as libc::c_int));
    Ok(())
}

/// Clears or sets `noexec` on the mount in a slot.
pub(crate) fn set_executable(slots: &MountSlots, slot: u32, is_executable: bool) -> Result<(), Errno> {
    let tree = slots.get(slot as usize).copied().flatten().ok_or(libc::EBADF)?;
    let attributes = libc::mount_attr {
        attr_set: if is_executable { 0 } else { libc::MOUNT_ATTR_NOEXEC },
        attr_clr: if is_executable { libc::MOUNT_ATTR_NOEXEC } else { 0 },
        propagation: 0,
        userns_fd: 0,
    };
    set_attributes(tree, &attributes)
}

fn set_attributes(tree: Descriptor, attributes: &libc::mount_attr) -> Result<(), Errno> {
    // SAFETY: the path is a C string; the attributes and their size belong together and outlive the call.
    check(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.0,
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | libc::AT_RECURSIVE,
            attributes,
            size_of::<libc::mount_attr>(),
        )
    })?;
    Ok(())
}

/// Attaches the mount in a slot with `nodev` and `nosuid`, and optionally read-only. With `user_namespace` it becomes an
/// ID-mapped mount of that namespace (mount_setattr(2)).
pub(crate) fn attach(
    slots: &mut MountSlots,
    slot: u32,
    (root, path, resolve): (&CStr, &CStr, u64),
    read_only: bool,
    user_namespace: Option<Descriptor>,
) -> Result<(), Errno> {
    let slot = slots.get_mut(slot as usize).ok_or(libc::EBADF)?;
    let tree = slot.take().ok_or(libc::EBADF)?;
    let set = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | if read_only { libc::MOUNT_ATTR_RDONLY } else { 0 };
    let attributes = libc::mount_attr {
        attr_set: set
            | if user_namespace.is_some() {
                libc::MOUNT_ATTR_IDMAP
            } else {
                0
            },
        attr_clr: 0,
        // The clone is in the same peer group as the host's mount. Without `MS_SLAVE`, mounts inside the clone would
        // propagate to the host.
        propagation: libc::MS_SLAVE,
        userns_fd: user_namespace.map_or(0, |user_namespace| user_namespace.0 as u64),
    };
    let path_fd = open(root, path, resolve)?;
    set_attributes(tree, &attributes)?;
    // SAFETY: the paths are C strings.
    unsafe {
        let flags = libc::MOVE_MOUNT_F_EMPTY_PATH | libc::MOVE_MOUNT_T_EMPTY_PATH;
        let empty = c"".as_ptr();
        check(libc::syscall(
            libc::SYS_move_mount,
            tree.0,
            empty,
            path_fd.0,
            empty,
            flags,
        ))?;
    }
    syscalls::close(tree);
    syscalls::close(path_fd);
    Ok(())
}

fn open(root: &CStr, path: &CStr, resolve: u64) -> Result<Descriptor, Errno> {
    let root = syscalls::open(root, libc::O_PATH | libc::O_DIRECTORY, 0)?;
    // SAFETY: all zeroes is valid for every field.
    let mut how: libc::open_how = unsafe { std::mem::zeroed() };
    how.flags = (libc::O_PATH | libc::O_CLOEXEC) as u64;
    how.resolve = resolve;
    // SAFETY: the path is a C string; the structure and its size belong together and outlive the call.
    let opened = check(unsafe {
        libc::syscall(
            libc::SYS_openat2,
            root.0,
            path.as_ptr(),
            &how,
            size_of::<libc::open_how>(),
        )
    });
    syscalls::close(root);
    opened.map(|descriptor| Descriptor(descriptor as libc::c_int))
}

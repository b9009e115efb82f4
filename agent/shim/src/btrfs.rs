//! Creation, deletion and size limits of btrfs subvolumes, through the ioctls of `linux/btrfs.h` and
//! `linux/btrfs_tree.h`.
//!
//! A quota group (qgroup) counts and limits the bytes of a subvolume. Both have the same id.

use std::ffi::CStr;
use std::io;
use std::mem::zeroed;
use std::os::fd::{AsRawFd, BorrowedFd};

const CREATE: libc::Ioctl = 0x5000_940e_u32 as libc::Ioctl;
const DESTROY: libc::Ioctl = 0x5000_940f_u32 as libc::Ioctl;
const SEARCH: libc::Ioctl = 0xd000_9411_u32 as libc::Ioctl;
const INODE_LOOKUP: libc::Ioctl = 0xd000_9412_u32 as libc::Ioctl;
const QGROUP_CREATE: libc::Ioctl = 0x4010_942a_u32 as libc::Ioctl;
const QGROUP_LIMIT: libc::Ioctl = 0x8030_942b_u32 as libc::Ioctl;
/// `BTRFS_QGROUP_LIMIT_MAX_RFER`
const LIMIT_REFERENCED: u64 = 1;
/// `BTRFS_FIRST_FREE_OBJECTID`, which is also the inode number of a subvolume's root directory.
pub const ROOT_INODE: u64 = 256;
/// `BTRFS_QUOTA_TREE_OBJECTID`
const QUOTA_TREE: u64 = 8;
/// `BTRFS_QGROUP_INFO_KEY`
const QGROUP_INFO_KEY: u32 = 242;
const NAME_BYTES_MAX: usize = 4087;
const BUFFER_BYTES: usize = 4096 - 104;
/// The size of `struct btrfs_ioctl_search_header`.
const HEADER_BYTES: usize = 32;

/// `struct btrfs_ioctl_vol_args`
#[repr(C)]
struct VolumeArguments {
    descriptor: i64,
    name: [u8; NAME_BYTES_MAX + 1],
}

/// `struct btrfs_ioctl_ino_lookup_args`
#[repr(C)]
struct InodeLookup {
    tree: u64,
    object: u64,
    name: [u8; 4080],
}

/// `struct btrfs_ioctl_qgroup_create_args`
#[repr(C)]
struct QgroupCreate {
    create: u64,
    group: u64,
}

/// `struct btrfs_ioctl_qgroup_limit_args`
#[repr(C)]
struct QgroupLimit {
    group: u64,
    flags: u64,
    referenced: u64,
    exclusive: u64,
    reserved: [u64; 2],
}

/// `struct btrfs_ioctl_search_args`
#[repr(C)]
struct Search {
    tree: u64,
    objects: [u64; 2],
    offsets: [u64; 2],
    transactions: [u64; 2],
    kinds: [u32; 2],
    items: u32,
    unused: [u32; 9],
    buffer: [u8; BUFFER_BYTES],
}

/// Creates an empty subvolume, owned by the caller.
pub fn create(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    let mut arguments = volume_arguments(name)?;
    ioctl(parent, CREATE, &mut arguments)
}

/// Deletes a subvolume and its contents immediately. The kernel frees the space in the background.
pub fn destroy(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    let mut arguments = volume_arguments(name)?;
    ioctl(parent, DESTROY, &mut arguments)
}

/// Returns the id of the subvolume that contains a directory.
pub fn subvolume_id(directory: BorrowedFd<'_>) -> io::Result<u64> {
    // SAFETY: all zeroes is a valid value of this struct.
    let mut arguments: InodeLookup = unsafe { zeroed() };
    arguments.object = ROOT_INODE;
    ioctl(directory, INODE_LOOKUP, &mut arguments)?;
    Ok(arguments.tree)
}

/// Limits the bytes that a subvolume may reference. Fails if quotas are disabled.
pub fn set_limit(directory: BorrowedFd<'_>, subvolume_id: u64, bytes: u64) -> io::Result<()> {
    let mut arguments = QgroupLimit {
        group: subvolume_id,
        flags: LIMIT_REFERENCED,
        referenced: bytes,
        exclusive: 0,
        reserved: [0; 2],
    };
    ioctl(directory, QGROUP_LIMIT, &mut arguments)
}

/// Returns the bytes that a subvolume references as of the last transaction, or `None` if it has no quota group.
pub fn used(directory: BorrowedFd<'_>, subvolume_id: u64) -> io::Result<Option<u64>> {
    // SAFETY: all zeroes is a valid value of this struct.
    let mut arguments: Search = unsafe { zeroed() };
    arguments.tree = QUOTA_TREE;
    arguments.offsets = [subvolume_id, subvolume_id];
    arguments.transactions = [0, u64::MAX];
    arguments.kinds = [QGROUP_INFO_KEY, QGROUP_INFO_KEY];
    arguments.items = 1;
    ioctl(directory, SEARCH, &mut arguments)?;
    if arguments.items == 0 {
        return Ok(None);
    }
    // The item starts with the generation, followed by the referenced bytes.
    let offset = HEADER_BYTES + 8;
    let bytes = arguments.buffer[offset..offset + 8].try_into();
    Ok(bytes.ok().map(u64::from_le_bytes))
}

/// Removes the quota group of a deleted subvolume.
pub fn remove_qgroup(directory: BorrowedFd<'_>, subvolume_id: u64) -> io::Result<()> {
    let mut arguments = QgroupCreate {
        create: 0,
        group: subvolume_id,
    };
    ioctl(directory, QGROUP_CREATE, &mut arguments)
}

fn volume_arguments(name: &CStr) -> io::Result<VolumeArguments> {
    let bytes = name.to_bytes();
    if bytes.len() > NAME_BYTES_MAX {
        return Err(io::Error::from_raw_os_error(libc::ENAMETOOLONG));
    }
    let mut arguments = VolumeArguments {
        descriptor: 0,
        name: [0; NAME_BYTES_MAX + 1],
    };
    arguments.name[..bytes.len()].copy_from_slice(bytes);
    Ok(arguments)
}

fn ioctl<T>(file: BorrowedFd<'_>, request: libc::Ioctl, arguments: &mut T) -> io::Result<()> {
    // SAFETY: each request reads or writes the structure that it is called with here, whose size is a part of its number.
    match unsafe { libc::ioctl(file.as_raw_fd(), request, arguments as *mut T) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structures_are_as_large_as_the_kernel_s() {
        assert_eq!(size_of::<VolumeArguments>(), 4096);
        assert_eq!(size_of::<InodeLookup>(), 4096);
        assert_eq!(size_of::<Search>(), 4096);
        assert_eq!((size_of::<QgroupCreate>(), size_of::<QgroupLimit>()), (16, 48));
    }
}

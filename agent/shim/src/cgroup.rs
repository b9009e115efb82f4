//! Lookup of a cgroup v2 directory by cgroup id.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

/// `FILEID_KERNFS`: the file handle is just the id.
const KERNFS: i32 = 0xfe;

/// `struct file_handle`
#[repr(C)]
struct Handle {
    bytes: u32,
    kind: i32,
    id: u64,
}

/// Opens the directory of a cgroup. `hierarchy` is any directory of the hierarchy. Fails with `ESTALE` for an unknown id.
pub fn open(hierarchy: BorrowedFd<'_>, id: u64) -> io::Result<OwnedFd> {
    let mut handle = Handle {
        bytes: 8,
        kind: KERNFS,
        id,
    };
    // SAFETY: the handle has the length that it declares and outlives the call; the descriptor is open while it is
    // borrowed.
    let descriptor = unsafe {
        libc::syscall(
            libc::SYS_open_by_handle_at,
            hierarchy.as_raw_fd(),
            &raw mut handle,
            libc::O_PATH | libc::O_DIRECTORY | libc::O_CLOEXEC,
        )
    };
    match i32::try_from(descriptor) {
        // SAFETY: the descriptor is new and has no other owner.
        Ok(descriptor) if descriptor >= 0 => Ok(unsafe { OwnedFd::from_raw_fd(descriptor) }),
        _ => Err(io::Error::last_os_error()),
    }
}

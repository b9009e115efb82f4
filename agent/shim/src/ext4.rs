//! The online resize of an ext4 file system (`Documentation/admin-guide/ext4.rst` of Linux).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// `_IOW('f', 16, __u64)`
const RESIZE_FS: libc::Ioctl = 0x4008_6610;

/// Grows the mounted file system that contains `directory` to `blocks`. Needs `CAP_SYS_RESOURCE`.
pub fn grow(directory: BorrowedFd<'_>, blocks: u64) -> io::Result<()> {
    // SAFETY: the kernel reads one `u64`, which outlives the call.
    match unsafe { libc::ioctl(directory.as_raw_fd(), RESIZE_FS, &blocks) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

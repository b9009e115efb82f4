//! A user namespace for containers of images. A process with several threads, as the agent, cannot make one.

use crate::syscalls::{self, Descriptor};

/// Makes it, says so by a byte or by an error number, and ends with its standard input.
pub(crate) fn hold() -> ! {
    let made = syscalls::unshare_users().err().unwrap_or(0);
    let _ = syscalls::write(Descriptor(1), &made.to_le_bytes());
    let _ = syscalls::read(Descriptor(0), &mut [0]);
    syscalls::exit(0)
}

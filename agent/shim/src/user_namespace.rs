//! Creation of the user namespace for image containers. The agent cannot do this itself, because it is multi-threaded.

use crate::syscalls::{self, Descriptor};

/// Creates the namespace, writes the errno or zero to standard output, and exits when standard input closes.
pub(crate) fn create_and_wait() -> ! {
    let errno = syscalls::unshare_user_namespace().err().unwrap_or(0);
    let _ = syscalls::write(Descriptor(1), &errno.to_le_bytes());
    let _ = syscalls::read(Descriptor(0), &mut [0]);
    syscalls::exit(0)
}

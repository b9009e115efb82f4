//! Detection of Landlock support.

use std::io;

/// `LANDLOCK_CREATE_RULESET_VERSION`, the flag that queries the ABI version.
const VERSION: libc::c_int = 1;

/// Returns the kernel's Landlock ABI version. Fails if Landlock is unavailable.
pub fn version() -> io::Result<u32> {
    let none = std::ptr::null::<libc::c_void>();
    // SAFETY: with this flag the kernel reads no attributes.
    let version = unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, none, 0, VERSION) };
    u32::try_from(version).map_err(|_| io::Error::last_os_error())
}

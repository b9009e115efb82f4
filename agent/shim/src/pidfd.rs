//! Signals through a pidfd: real-time signals and process groups, which rustix does not offer.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// `PIDFD_SIGNAL_PROCESS_GROUP`, Linux 6.9.
const SIGNAL_PROCESS_GROUP: libc::c_uint = 1 << 2;

/// Sends a signal to one process. A process that has exited is not an error.
pub fn signal(process: BorrowedFd<'_>, signal: i32) -> io::Result<()> {
    match send(process, signal, 0) {
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        result => result,
    }
}

/// Sends a signal to the process group that the process leads. Before Linux 6.9 this uses the numeric `group`. The
/// process must then be known to be alive, because only its pid prevents reuse of that number.
pub fn signal_group(process: BorrowedFd<'_>, group: u32, signal: i32) -> io::Result<()> {
    let Err(error) = send(process, signal, SIGNAL_PROCESS_GROUP) else {
        return Ok(());
    };
    match (error.raw_os_error(), i32::try_from(group)) {
        (Some(libc::EINVAL), Ok(group)) if group > 1 => {
            // SAFETY: a plain system call with integers. `group > 1` rules out `kill(-1)`, a broadcast.
            match unsafe { libc::kill(-group, signal) } {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            }
        }
        _ => Err(error),
    }
}

fn send(process: BorrowedFd<'_>, signal: i32, flags: libc::c_uint) -> io::Result<()> {
    let info = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: the descriptor is open for as long as it is borrowed; a null `siginfo` is allowed; no memory is touched.
    match unsafe { libc::syscall(libc::SYS_pidfd_send_signal, process.as_raw_fd(), signal, info, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

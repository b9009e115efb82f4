//! The immediate termination of this process, which differs between Unix and Windows.

/// Terminates the process without running destructors or flushing buffers.
#[cfg(unix)]
pub(crate) fn kill_own_process() -> ! {
    use rustix::process::{Signal, getpid, kill_process};

    let _ = kill_process(getpid(), Signal::KILL);
    // SIGKILL cannot be handled, so this thread must never continue.
    loop {
        std::thread::park();
    }
}

/// Terminates the process without running destructors or flushing buffers.
#[cfg(windows)]
pub(crate) fn kill_own_process() -> ! {
    std::process::abort()
}

//! Platform-specific code.

/// Blocks until the writer of a pipe has closed it, even if data is unread. Returns false if that cannot be detected.
#[cfg(unix)]
pub(crate) fn wait_for_hangup(input: impl std::os::fd::AsFd) -> bool {
    use rustix::event::{PollFd, PollFlags, poll};

    let mut descriptors = [PollFd::new(&input, PollFlags::HUP)];
    rustix::io::retry_on_intr(|| poll(&mut descriptors, None)).is_ok()
        && descriptors[0].revents().contains(PollFlags::HUP)
}

#[cfg(not(unix))]
pub(crate) fn wait_for_hangup<T>(_: T) -> bool {
    false
}

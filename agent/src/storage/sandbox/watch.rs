//! An inotify watch that wakes a reader when a followed file changes.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::unix::AsyncFd;

/// The size of the read buffer. Events carry no names, because only files are watched.
const EVENTS_BYTES: usize = 1024;

#[derive(Debug)]
pub(crate) struct Watch(AsyncFd<OwnedFd>);

impl Watch {
    /// Creates an empty watch. Must be called within the Tokio runtime.
    #[allow(
        deprecated,
        reason = "the replacement is unsafe for borrowed descriptors; this one is owned"
    )]
    pub(crate) fn new() -> io::Result<Self> {
        let watch = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        Ok(Watch(AsyncFd::new(watch)?))
    }

    /// Adds a file. Idempotent.
    pub(crate) fn add(&self, file: &File) -> io::Result<()> {
        // The file is named by its descriptor, because a task may have put another file at its path.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        inotify::add_watch(self.0.get_ref(), path, WatchFlags::MODIFY | WatchFlags::MOVE_SELF)?;
        Ok(())
    }

    /// Waits until a watched file has changed since the last call.
    pub(crate) async fn changed(&self) -> io::Result<()> {
        let mut ready = self.0.readable().await?;
        let mut events = [MaybeUninit::<u8>::uninit(); EVENTS_BYTES];
        while rustix::io::read(self.0.get_ref(), &mut events).is_ok() {}
        ready.clear_ready();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test]
    async fn a_change_is_reported_once() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let watch = Watch::new().unwrap();
        watch.add(file.as_file()).unwrap();
        file.write_all(b"one").unwrap();
        file.write_all(b"two").unwrap();
        watch.changed().await.unwrap();
        let again = tokio::time::timeout(std::time::Duration::ZERO, watch.changed()).await;
        assert!(again.is_err(), "nothing was written since");
        file.write_all(b"three").unwrap();
        watch.changed().await.unwrap();
    }
}

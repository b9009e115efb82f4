//! Asynchronous I/O on a pipe or a terminal.

use std::io;
use std::os::fd::OwnedFd;

use rustix::io::{Errno, retry_on_intr};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The agent's end of a pipe or a terminal.
#[derive(Debug)]
pub(crate) struct Channel(AsyncFd<OwnedFd>);

impl Channel {
    /// Makes the descriptor non-blocking. Must be called within the Tokio runtime.
    #[allow(
        deprecated,
        reason = "the replacement is unsafe for borrowed descriptors; this one is owned"
    )]
    pub(crate) fn new(descriptor: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&descriptor, true)?;
        Ok(Channel(AsyncFd::new(descriptor)?))
    }

    /// Reads some bytes, or returns 0 at EOF. A terminal signals EOF by `EIO`.
    pub(crate) async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = |descriptor: &OwnedFd| match retry_on_intr(|| rustix::io::read(descriptor, &mut *buffer)) {
            Err(Errno::IO) => Ok(0),
            result => Ok(result?),
        };
        self.0.async_io(Interest::READABLE, read).await
    }

    pub(crate) async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let write = |descriptor: &OwnedFd| Ok(retry_on_intr(|| rustix::io::write(descriptor, bytes))?);
            let written = self.0.async_io(Interest::WRITABLE, write).await?;
            bytes = &bytes[written..];
        }
        Ok(())
    }
}

//! Reading and writing the standard streams of this process, with errors kept distinct from the end of the data.

use std::fmt;
use std::io::{self, Read as _};
use std::os::fd::{AsFd, BorrowedFd};

use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use tokio::sync::mpsc;

use crate::exit::Failure;

/// The exit code after the reader closed the pipe, as a shell reports SIGPIPE.
pub(crate) const BROKEN_PIPE_CODE: u8 = 141;
/// Size of one chunk of standard input.
const CHUNK_BYTES: usize = 16 << 10;

/// One of the two output streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stream {
    Stdout,
    Stderr,
}

/// The reason that a write failed.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// The reader closed the pipe, as `head` does.
    Closed,
    /// Any other error, such as a full disk.
    Failed(Failure),
}

impl Stream {
    /// Writes all bytes, and blocks while the reader is slow.
    pub(crate) fn write(self, bytes: &[u8]) -> Result<(), WriteError> {
        let written = tokio::task::block_in_place(|| match self {
            Stream::Stdout => write_all(io::stdout().lock().as_fd(), bytes),
            Stream::Stderr => write_all(io::stderr().lock().as_fd(), bytes),
        });
        written.map_err(|errno| match errno {
            Errno::PIPE => WriteError::Closed,
            errno => WriteError::Failed(Failure::failed(format!("cannot write to {self}: {errno}"))),
        })
    }
}

impl fmt::Display for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        })
    }
}

/// Prints a warning without stalling other async tasks if standard error blocks.
pub(crate) fn warn(message: impl fmt::Display) {
    tokio::task::block_in_place(|| eprintln!("proffer: {message}"));
}

/// Reads standard input on a detached thread, until the receiver is dropped. The last item is an empty chunk or an error.
pub(crate) fn read_input() -> mpsc::Receiver<Result<Vec<u8>, Failure>> {
    let (chunks, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let chunk = match io::stdin().read(&mut buffer) {
                Ok(length) => Ok(buffer[..length].to_vec()),
                Err(error) if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {
                    wait(io::stdin().as_fd(), PollFlags::IN);
                    continue;
                }
                Err(error) => Err(Failure::failed(format!("cannot read standard input: {error}"))),
            };
            let has_more = chunk.as_ref().is_ok_and(|chunk| !chunk.is_empty());
            if chunks.blocking_send(chunk).is_err() || !has_more {
                return;
            }
        }
    });
    receiver
}

/// Retries on `EAGAIN`, because the parent process may have made the descriptor non-blocking.
fn write_all(descriptor: BorrowedFd<'_>, mut bytes: &[u8]) -> Result<(), Errno> {
    while !bytes.is_empty() {
        match rustix::io::write(descriptor, bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(Errno::INTR | Errno::AGAIN) => wait(descriptor, PollFlags::OUT),
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

fn wait(descriptor: BorrowedFd<'_>, event: PollFlags) {
    // The next read or write reports any error.
    let _ = rustix::event::poll(&mut [PollFd::from_borrowed_fd(descriptor, event)], None);
}

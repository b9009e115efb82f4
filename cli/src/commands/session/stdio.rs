//! Reading and writing the standard streams of this process, with errors kept distinct from the end of the data.

use std::fmt;
use std::io;

use tokio::sync::mpsc;

use crate::exit::Failure;
use crate::platform;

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
            Stream::Stdout => platform::write_all(io::stdout().lock(), bytes),
            Stream::Stderr => platform::write_all(io::stderr().lock(), bytes),
        });
        written.map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe => WriteError::Closed,
            _ => WriteError::Failed(Failure::failed(format!("cannot write to {self}: {error}"))),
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
            let chunk = match platform::read_input(&mut buffer) {
                Ok(length) => Ok(buffer[..length].to_vec()),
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

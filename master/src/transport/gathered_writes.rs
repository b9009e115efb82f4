//! A connection on which many small messages leave in one write.
//!
//! The HTTP/2 implementation hands every message above 256 bytes to the kernel by itself where several pieces can be written at once,
//! and copies those of up to a kilobyte into one piece where they cannot. It also writes as soon as one stream has something to say,
//! though others of the connection have their turn next. A master that sends thousands of launches and updates a second spends less on
//! a copy and a further turn than on a write.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Takes one piece at a time, when all that are ready to run have had their turn.
#[derive(Debug)]
pub struct Gathered<S> {
    stream: S,
    /// Others had their turn since the last write.
    has_waited: bool,
}

impl<S> Gathered<S> {
    /// Gathers what is written to `stream`.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            has_waited: false,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gathered<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> Gathered<S> {
    fn in_turn(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if !self.has_waited {
            self.has_waited = true;
            // A task that wakes itself goes behind all others that are ready.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let written = write(Pin::new(&mut self.stream), context);
        self.has_waited = written.is_pending();
        written
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathered<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.in_turn(context, |stream, context| stream.poll_write(context, bytes))
    }

    /// For who insists: HTTP/1.1 would copy long answers otherwise.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.in_turn(context, |stream, context| stream.poll_write_vectored(context, pieces))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn all_that_are_ready_have_their_turn_before_each_write() {
        let (near, mut far) = tokio::io::duplex(100);
        let mut gathered = Gathered::new(near);
        for message in [b"one", b"two"] {
            let had_turn = Arc::new(AtomicBool::new(false));
            let other = had_turn.clone();
            tokio::spawn(async move { other.store(true, Ordering::Relaxed) });
            gathered.write_all(message).await.unwrap();
            assert!(had_turn.load(Ordering::Relaxed));
            let mut read = [0; 3];
            far.read_exact(&mut read).await.unwrap();
            assert_eq!(&read, message);
        }
    }
}

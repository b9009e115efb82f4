//! Write coalescing: many small messages on a connection share one system call.
//!
//! With vectored writes, the HTTP/2 implementation writes each message above 256 bytes separately; without them, it
//! copies messages of up to 1 KiB into one buffer. It also writes as soon as one stream has data, even if other streams
//! are about to run. This module therefore disables vectored writes, and yields before each write. At thousands of
//! messages a second, a copy and a yield are cheaper than an extra system call.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that disables vectored writes, and yields to other ready tasks before each write.
#[derive(Debug)]
pub struct CoalescingStream<S> {
    stream: S,
    /// True if it has yielded since the last write.
    has_yielded: bool,
}

impl<S> CoalescingStream<S> {
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            has_yielded: false,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> CoalescingStream<S> {
    fn write_after_yield(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if !self.has_yielded {
            self.has_yielded = true;
            // A Tokio task that wakes itself is queued behind all other ready tasks.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let written = write(Pin::new(&mut self.stream), context);
        self.has_yielded = written.is_pending();
        written
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.write_after_yield(context, |stream, context| stream.poll_write(context, bytes))
    }

    /// Forwards vectored writes for HTTP/1.1. The listener enables them there regardless of `is_write_vectored`, to
    /// avoid copying large responses.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.write_after_yield(context, |stream, context| stream.poll_write_vectored(context, buffers))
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
    async fn other_ready_tasks_run_before_each_write() {
        let (near, mut far) = tokio::io::duplex(100);
        let mut coalescing = CoalescingStream::new(near);
        for message in [b"one", b"two"] {
            let has_run = Arc::new(AtomicBool::new(false));
            let other = has_run.clone();
            tokio::spawn(async move { other.store(true, Ordering::Relaxed) });
            coalescing.write_all(message).await.unwrap();
            assert!(has_run.load(Ordering::Relaxed));
            let mut read = [0; 3];
            far.read_exact(&mut read).await.unwrap();
            assert_eq!(&read, message);
        }
    }
}

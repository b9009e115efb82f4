//! The count of a connection's unanswered calls, from which the SDK derives backpressure.
//!
//! Queueing a call never waits, because handlers queue calls synchronously. Instead, the inputs that cause calls, such
//! as events and messages, are paused while the backlog is full. This cannot deadlock: Tokio tasks send calls and
//! read responses whatever the framework does, and one unread HTTP/2 stream never uses up its connection's flow-control
//! window.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::Notify;

/// The number of unanswered calls at which inputs are paused. It equals the number of unanswered calls that a master
/// accepts on one stream.
pub(crate) const CALLS_MAX: usize = 8192;

/// The number of unanswered calls. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallBacklog(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    length: AtomicUsize,
    /// The number of calls that were ever removed. It wraps around.
    progress: AtomicUsize,
    shrunk: Notify,
}

impl CallBacklog {
    pub(crate) fn add(&self) {
        self.0.length.fetch_add(1, SeqCst);
    }

    pub(crate) fn remove(&self, calls: usize) {
        let before = self.0.length.fetch_sub(calls, SeqCst);
        self.0.progress.fetch_add(calls, SeqCst);
        if before >= CALLS_MAX {
            self.0.shrunk.notify_waiters();
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.length.load(SeqCst) >= CALLS_MAX
    }

    /// Returns a number that changes whenever calls are removed.
    pub(crate) fn progress(&self) -> usize {
        self.0.progress.load(SeqCst)
    }

    /// Waits until the backlog is not full. Cancel safe.
    pub(crate) async fn wait_for_capacity(&self) {
        while self.is_full() {
            // Create the future before checking again. It gets every later `notify_waiters`, so no wake-up is lost.
            let shrunk = pin!(self.0.shrunk.notified());
            if self.is_full() {
                shrunk.await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn room_waits_until_the_backlog_is_below_its_limit() {
        let backlog = CallBacklog::default();
        (0..=CALLS_MAX).for_each(|_| backlog.add());
        let mut room = pin!(backlog.wait_for_capacity());
        for _ in 0..2 {
            assert!(room.as_mut().now_or_never().is_none());
            backlog.remove(1);
        }
        assert!(room.now_or_never().is_some());
    }
}

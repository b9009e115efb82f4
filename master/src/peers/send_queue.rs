//! The queue of raft messages to one other master, bounded in messages and bytes.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use proffer_replication::eraftpb::Message;
use tokio::sync::Notify;

#[derive(Debug, Clone, Copy)]
pub(super) struct QueueLimits {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self {
            messages: 8192,
            bytes: 64 << 20,
        }
    }
}

#[derive(Debug, Default)]
struct State {
    messages: VecDeque<(usize, Message)>,
    bytes: usize,
    /// True while the peer is connected or being connected to. Otherwise messages are dropped, because they would be
    /// stale on delivery.
    open: bool,
    waker: Option<Waker>,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    limits: QueueLimits,
    state: Mutex<State>,
    overflowed: Notify,
}

impl Queue {
    pub(super) fn new(limits: QueueLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Queues a message. On overflow the whole queue is dropped, and raft resends what is still needed.
    pub(super) fn push(&self, message: Message) {
        let size = size(&message);
        let mut state = self.state.lock();
        if !state.open {
            return;
        }
        let full = state.messages.len() >= self.limits.messages
            || (!state.messages.is_empty() && state.bytes + size > self.limits.bytes);
        if full {
            state.messages = VecDeque::new();
            state.bytes = 0;
            self.overflowed.notify_one();
            return;
        }
        state.bytes += size;
        state.messages.push_back((size, message));
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Starts accepting messages.
    pub(super) fn open(&self) {
        self.state.lock().open = true;
    }

    /// Drops all queued messages and stops accepting new ones.
    pub(super) fn close(&self) {
        *self.state.lock() = State::default();
    }

    /// Resolves after messages were dropped because the queue was full.
    pub(super) async fn overflowed(&self) {
        self.overflowed.notified().await;
    }

    /// Takes at least one message, and up to about `bytes`.
    pub(super) fn poll_take(&self, context: &Context<'_>, bytes: usize) -> Poll<Vec<Message>> {
        let mut state = self.state.lock();
        let mut taken = Vec::new();
        let mut budget = bytes;
        while let Some(&(size, _)) = state.messages.front()
            && (taken.is_empty() || size <= budget)
            && let Some((_, message)) = state.messages.pop_front()
        {
            budget = budget.saturating_sub(size);
            state.bytes -= size;
            taken.push(message);
        }
        if taken.is_empty() {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        if state.messages.is_empty() {
            // Release the memory of a burst.
            state.messages.shrink_to(64);
        }
        Poll::Ready(taken)
    }
}

/// Estimates the size of a message.
fn size(message: &Message) -> usize {
    const FIELDS: usize = 64;
    let entries = message.get_entries().iter();
    let entries: usize = entries
        .map(|entry| FIELDS + entry.data.len() + entry.context.len())
        .sum();
    FIELDS + message.context.len() + entries
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures_util::FutureExt as _;
    use proffer_replication::eraftpb::Entry;

    use super::*;

    fn message(index: u64, bytes: usize) -> Message {
        let entry = Entry {
            data: vec![0; bytes].into(),
            ..Entry::default()
        };
        let mut message = Message {
            index,
            ..Message::default()
        };
        message.set_entries(vec![entry].into());
        message
    }

    fn take(queue: &Queue, bytes: usize) -> Vec<u64> {
        match queue.poll_take(&Context::from_waker(Waker::noop()), bytes) {
            Poll::Ready(messages) => messages.iter().map(|message| message.index).collect(),
            Poll::Pending => Vec::new(),
        }
    }

    #[test]
    fn messages_come_out_in_order_and_in_batches() {
        let queue = Queue::new(QueueLimits::default());
        queue.push(message(1, 10));
        assert_eq!(take(&queue, 1000), [0; 0], "nothing is kept before it is open");
        queue.open();
        for index in 1..=5 {
            queue.push(message(index, 1000));
        }
        assert_eq!(take(&queue, 1), [1], "one is taken however large it is");
        assert_eq!(take(&queue, 2500), [2, 3]);
        assert_eq!(take(&queue, 1 << 20), [4, 5]);
        assert!(queue.overflowed().now_or_never().is_none());
    }

    #[test]
    fn a_full_queue_drops_everything_and_tells_once() {
        for limits in [
            QueueLimits {
                messages: 3,
                bytes: 1 << 20,
            },
            QueueLimits {
                messages: 100,
                bytes: 3500,
            },
        ] {
            let queue = Queue::new(limits);
            queue.open();
            for index in 1..=4 {
                queue.push(message(index, 1000));
            }
            assert!(queue.overflowed().now_or_never().is_some());
            assert!(queue.overflowed().now_or_never().is_none());
            queue.push(message(5, 1000));
            assert_eq!(take(&queue, 1 << 20), [5]);
        }
    }

    #[test]
    fn a_closed_queue_keeps_nothing() {
        let queue = Queue::new(QueueLimits::default());
        queue.open();
        queue.push(message(1, 10));
        queue.close();
        queue.push(message(2, 10));
        queue.open();
        queue.push(message(3, 10));
        assert_eq!(take(&queue, 1 << 20), [3]);
    }
}

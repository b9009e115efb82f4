//! A bounded queue from a sink to the background task that delivers its output. The queue counts undelivered items.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use super::ConnectError;
use super::network::LastError;

const QUEUE_CAPACITY: usize = 16;

#[derive(Debug, Default)]
struct State {
    /// The number of items that are queued or being sent.
    undelivered: AtomicU64,
    last_error: LastError,
}

/// The sink's end of the queue.
#[derive(Debug)]
pub(super) struct Outbox<T> {
    queue: mpsc::Sender<T>,
    state: Arc<State>,
}

/// The background task's end of the queue.
#[derive(Debug)]
pub(super) struct OutboxReceiver<T> {
    queue: mpsc::Receiver<T>,
    state: Arc<State>,
}

pub(super) fn outbox<T>() -> (Outbox<T>, OutboxReceiver<T>) {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let state = Arc::<State>::default();
    let outbox = Outbox {
        queue: sender,
        state: Arc::clone(&state),
    };
    (outbox, OutboxReceiver { queue: receiver, state })
}

impl<T> Outbox<T> {
    /// Queues the result of `make_item`, unless the queue is full.
    pub(super) fn push(&self, make_item: impl FnOnce() -> T) -> Result<(), ConnectError> {
        let permit = self.queue.try_reserve().map_err(|_| self.pending_error())?;
        self.state.undelivered.fetch_add(1, Ordering::SeqCst);
        permit.send(make_item());
        Ok(())
    }

    /// Fails unless everything was delivered.
    pub(super) fn check_delivered(&self) -> Result<(), ConnectError> {
        match self.state.undelivered.load(Ordering::SeqCst) {
            0 => Ok(()),
            _ => Err(self.pending_error()),
        }
    }

    /// The reason why delivery is pending: the last error, or backpressure.
    fn pending_error(&self) -> ConnectError {
        self.state.last_error.check().err().unwrap_or(ConnectError::Busy)
    }
}

impl<T> OutboxReceiver<T> {
    /// The next item, or `None` once the sink is dropped.
    pub(super) async fn next(&mut self) -> Option<T> {
        self.queue.recv().await
    }

    pub(super) fn mark_delivered(&self) {
        self.state.last_error.clear();
        self.state.undelivered.fetch_sub(1, Ordering::SeqCst);
    }

    /// Records an error for the current item, which will be retried.
    pub(super) fn record_error(&self, message: String, cause: &dyn std::fmt::Display) {
        self.state.last_error.set(message, cause);
    }
}

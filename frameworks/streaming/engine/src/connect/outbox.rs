//! A bounded queue from a sink to its background sender, which tracks delivery.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::ConnectError;

const QUEUE_CAPACITY: usize = 16;

#[derive(Debug, Default)]
struct State {
    queued: u64,
    delivered: u64,
    error: Option<(String, String)>,
}

/// The sink's end of the queue.
#[derive(Debug)]
pub(super) struct Outbox<T> {
    queue: mpsc::Sender<T>,
    state: Arc<Mutex<State>>,
}

/// The sender's end of the queue.
#[derive(Debug)]
pub(super) struct OutboxReceiver<T> {
    queue: mpsc::Receiver<T>,
    state: Arc<Mutex<State>>,
}

pub(super) fn outbox<T>() -> (Outbox<T>, OutboxReceiver<T>) {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let state = Arc::<Mutex<State>>::default();
    let outbox = Outbox {
        queue: sender,
        state: Arc::clone(&state),
    };
    (outbox, OutboxReceiver { queue: receiver, state })
}

impl<T> Outbox<T> {
    /// Queues the result of `make_item`, unless the queue is full.
    pub(super) fn push(&self, make_item: impl FnOnce() -> T) -> Result<(), ConnectError> {
        let Ok(permit) = self.queue.try_reserve() else {
            return Err(self.pending_error());
        };
        self.state.lock().queued += 1;
        permit.send(make_item());
        Ok(())
    }

    /// Fails unless everything was delivered.
    pub(super) fn check_delivered(&self) -> Result<(), ConnectError> {
        let state = self.state.lock();
        let all_delivered = state.delivered == state.queued;
        drop(state);
        if all_delivered {
            Ok(())
        } else {
            Err(self.pending_error())
        }
    }

    /// The reason why delivery is pending: the last error, or backpressure.
    fn pending_error(&self) -> ConnectError {
        match &self.state.lock().error {
            Some((message, cause)) => ConnectError::retriable(message.clone(), io::Error::other(cause.clone())),
            None => ConnectError::Busy,
        }
    }
}

impl<T> OutboxReceiver<T> {
    /// The next item, or `None` once the sink is dropped.
    pub(super) async fn next(&mut self) -> Option<T> {
        self.queue.recv().await
    }

    pub(super) fn delivered(&self) {
        let mut state = self.state.lock();
        state.delivered += 1;
        state.error = None;
    }

    /// Records an error for the current item, which will be retried.
    pub(super) fn record_error(&self, message: String, cause: &dyn std::fmt::Display) {
        let mut state = self.state.lock();
        state.error = Some((message, cause.to_string()));
    }
}

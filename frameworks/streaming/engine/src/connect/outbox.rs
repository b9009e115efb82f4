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
pub(super) struct Outgoing<T> {
    queue: mpsc::Receiver<T>,
    state: Arc<Mutex<State>>,
}

pub(super) fn outbox<T>() -> (Outbox<T>, Outgoing<T>) {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let state = Arc::<Mutex<State>>::default();
    let outbox = Outbox {
        queue: sender,
        state: Arc::clone(&state),
    };
    (outbox, Outgoing { queue: receiver, state })
}

impl<T> Outbox<T> {
    /// Queues the result of `make`, unless the queue is full.
    pub(super) fn push(&self, make: impl FnOnce() -> T) -> Result<(), ConnectError> {
        let Ok(place) = self.queue.try_reserve() else {
            return Err(self.pending_error());
        };
        self.state.lock().queued += 1;
        place.send(make());
        Ok(())
    }

    /// Fails unless everything was delivered.
    pub(super) fn check_delivered(&self) -> Result<(), ConnectError> {
        let state = self.state.lock();
        let settled = state.delivered == state.queued;
        drop(state);
        if settled { Ok(()) } else { Err(self.pending_error()) }
    }

    /// The reason why delivery is pending: the last error, or backpressure.
    fn pending_error(&self) -> ConnectError {
        match &self.state.lock().error {
            Some((what, why)) => ConnectError::again(what.clone(), io::Error::other(why.clone())),
            None => ConnectError::Busy,
        }
    }
}

impl<T> Outgoing<T> {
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
    pub(super) fn record_error(&self, what: String, why: &dyn std::fmt::Display) {
        let mut state = self.state.lock();
        state.error = Some((what, why.to_string()));
    }
}

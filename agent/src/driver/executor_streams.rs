//! The open event streams of custom executors.

use std::collections::HashMap;

use proffer_proto::v1::executor::Event;
use tokio::sync::{mpsc, oneshot};

/// The sender of each stream by its ID, with a guard that stops the stream's watcher when it is dropped.
#[derive(Default)]
pub(super) struct ExecutorStreams(HashMap<u64, (mpsc::Sender<Event>, oneshot::Sender<()>)>);

impl ExecutorStreams {
    /// Adds a stream. Returns its watcher, which completes when either side closes the stream.
    pub(super) fn open(&mut self, id: u64, events: mpsc::Sender<Event>) -> impl Future<Output = ()> + use<> {
        let (guard, removed) = oneshot::channel();
        self.0.insert(id, (events.clone(), guard));
        async move {
            tokio::select! {
                () = events.closed() => {}
                _ = removed => {}
            }
        }
    }

    /// Sends an event. Closes the stream of an executor that reads too slowly, which gets the missed events when it
    /// resubscribes.
    pub(super) fn send(&mut self, id: u64, event: Event) {
        if self
            .0
            .get(&id)
            .is_some_and(|(events, _)| events.try_send(event).is_err())
        {
            self.close(id);
        }
    }

    pub(super) fn close(&mut self, id: u64) {
        self.0.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_reader_gets_its_queued_events_and_then_the_end_of_the_stream() {
        let mut streams = ExecutorStreams::default();
        let (sender, mut receiver) = mpsc::channel(1);
        let watcher = streams.open(1, sender);
        streams.send(1, Event::default());
        streams.send(1, Event::default());
        assert!(streams.0.is_empty());
        watcher.await;
        assert_eq!(receiver.recv().await, Some(Event::default()));
        assert_eq!(receiver.recv().await, None);
    }

    #[tokio::test]
    async fn nothing_is_kept_for_an_executor_that_disconnected() {
        let mut streams = ExecutorStreams::default();
        let (sender, receiver) = mpsc::channel(1);
        let watcher = streams.open(1, sender);
        drop(receiver);
        watcher.await;
        streams.close(1);
        assert!(streams.0.is_empty());
    }
}

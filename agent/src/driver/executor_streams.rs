//! The open event streams of custom executors.

use std::collections::HashMap;

use proffer_http::internal::stream_queue::Outbox;
use proffer_proto::v1::executor::Event;
use tokio::sync::oneshot;

use crate::event::ExecutorStream;

/// The queue of each stream by its ID, with a guard that stops the stream's watcher when it is dropped.
#[derive(Default)]
pub(super) struct ExecutorStreams(HashMap<u64, (Outbox<Event>, oneshot::Sender<()>)>);

impl ExecutorStreams {
    /// Adds a stream. Returns its watcher, which completes when either side closes the stream.
    pub(super) fn open(&mut self, id: u64, stream: ExecutorStream) -> impl Future<Output = ()> + use<> {
        let ExecutorStream { events, disconnected } = stream;
        let (guard, removed) = oneshot::channel();
        self.0.insert(id, (events, guard));
        async move {
            tokio::select! {
                _ = disconnected => {}
                _ = removed => {}
            }
        }
    }

    /// Sends an event. Closes the stream of an executor that reads too slowly, which gets the missed events when it
    /// resubscribes.
    pub(super) fn send(&mut self, id: u64, event: Event) {
        let stream = self.0.get(&id);
        if stream.is_some_and(|(events, _)| events.side_sender().send(event).is_err()) {
            self.close(id);
        }
    }

    pub(super) fn close(&mut self, id: u64) {
        self.0.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::executor::event::Message;

    use super::*;

    #[tokio::test]
    async fn large_messages_for_a_slow_reader_close_its_stream_and_are_freed() {
        let mut streams = ExecutorStreams::default();
        let (stream, reader) = ExecutorStream::new();
        let watcher = streams.open(1, stream);
        let event = || Event {
            message: Some(Message {
                data: vec![0; 15 << 20],
            }),
            ..Event::default()
        };
        (0..4).for_each(|_| streams.send(1, event()));
        assert!(streams.0.contains_key(&1) && reader.queued_bytes() > 60 << 20);
        streams.send(1, event());
        assert_eq!((streams.0.len(), reader.queued_bytes()), (0, 0));
        watcher.await;
    }

    #[tokio::test]
    async fn nothing_is_kept_for_an_executor_that_disconnected() {
        let mut streams = ExecutorStreams::default();
        let (stream, reader) = ExecutorStream::new();
        let watcher = streams.open(1, stream);
        drop(reader);
        watcher.await;
        streams.close(1);
        assert!(streams.0.is_empty());
    }
}

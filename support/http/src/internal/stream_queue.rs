//! A bounded queue from an event loop to one outgoing stream. The event loop never blocks: a reader that lets
//! the queue fill up is disconnected, and its messages are freed immediately, even if its connection is never read
//! again.
//!
//! The stream is the connection of one agent, scheduler, executor or operator, and its reader is the Tokio task that
//! writes to that connection.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::Stream;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

/// The limits of a queue.
#[derive(Debug, Clone, Copy)]
pub struct QueueLimits {
    pub messages: usize,
    /// The total encoded size. A single message may exceed it.
    pub bytes: usize,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self {
            // A framework may reconcile all its tasks at once.
            messages: 1 << 18,
            bytes: 64 << 20,
        }
    }
}

/// A message whose size counts against the byte limit.
pub trait QueuedSize {
    /// Returns the size in bytes.
    fn size_bytes(&self) -> usize;
}

impl<T: Message> QueuedSize for T {
    fn size_bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// The result of queueing a message.
#[derive(Debug)]
pub struct Sent {
    /// The waker of an idle reader. The caller wakes it after a batch, so that messages are sent together.
    pub waker: Option<Waker>,
    /// The queue length, including this message.
    pub waiting: usize,
}

/// The reason why a message was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendError {
    /// The reader had disconnected.
    Disconnected,
    /// The queue overflowed, and the reader is now disconnected.
    TooSlow,
}

/// The sending end.
#[derive(Debug)]
pub struct Outbox<T>(Arc<Mutex<State<T>>>);

/// A second sending end. Dropping it does not close the stream.
#[derive(Debug)]
pub struct SideSender<T>(Arc<Mutex<State<T>>>);

/// The receiving end.
pub struct Reader<T> {
    state: Arc<Mutex<State<T>>>,
    on_drop: Option<Box<dyn FnOnce() + Send>>,
}

struct State<T> {
    /// The messages with their sizes.
    queue: VecDeque<(usize, T)>,
    bytes: usize,
    limits: QueueLimits,
    end: Option<End>,
    is_reader_dropped: bool,
    waker: Option<Waker>,
    /// A callback for when the queue length drops to the given value.
    on_low_watermark: Option<(usize, Callback)>,
    on_overflow: Option<Callback>,
}

type Callback = Box<dyn FnOnce() + Send>;

impl<T> std::fmt::Debug for State<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State")
            .field("messages", &self.queue.len())
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}
#[derive(Debug)]
enum End {
    Closed,
    Failed(Status),
}

/// Creates a queue. `on_drop` runs when the reader is dropped.
pub fn outbox<T>(limits: QueueLimits, on_drop: impl FnOnce() + Send + 'static) -> (Outbox<T>, Reader<T>) {
    let state = Arc::new(Mutex::new(State {
        queue: VecDeque::new(),
        bytes: 0,
        limits,
        end: None,
        is_reader_dropped: false,
        waker: None,
        on_low_watermark: None,
        on_overflow: None,
    }));
    let reader = Reader {
        state: state.clone(),
        on_drop: Some(Box::new(on_drop)),
    };
    (Outbox(state), reader)
}

impl<T: QueuedSize + Send + 'static> Outbox<T> {
    /// Queues a message.
    ///
    /// # Errors
    /// The reader disconnected or was too slow.
    pub fn send(&self, message: T) -> Result<Sent, SendError> {
        State::send(&self.0, message)
    }

    /// Returns a second sending end.
    pub fn side_sender(&self) -> SideSender<T> {
        SideSender(self.0.clone())
    }
}

impl<T: QueuedSize + Send + 'static> SideSender<T> {
    /// Queues a message, and wakes the reader.
    ///
    /// # Errors
    /// The reader disconnected or was too slow.
    pub fn send(&self, message: T) -> Result<(), SendError> {
        State::send(&self.0, message).map(|sent| sent.waker.into_iter().for_each(Waker::wake))
    }
}

impl<T: QueuedSize + Send + 'static> State<T> {
    fn send(state: &Mutex<Self>, message: T) -> Result<Sent, SendError> {
        let mut state = state.lock();
        if state.is_reader_dropped || state.end.is_some() {
            return Err(SendError::Disconnected);
        }
        let size = message.size_bytes();
        let full = state.queue.len() >= state.limits.messages
            || (!state.queue.is_empty() && state.bytes + size > state.limits.bytes);
        if full {
            drop_in_background(std::mem::take(&mut state.queue));
            state.bytes = 0;
            let message = "the stream was read too slowly and its queued messages were dropped; reconnect";
            state.finish(End::Failed(Status::resource_exhausted(message)));
            let callback = state.on_overflow.take();
            drop(state);
            if let Some(callback) = callback {
                callback();
            }
            return Err(SendError::TooSlow);
        }
        state.bytes += size;
        state.queue.push_back((size, message));
        Ok(Sent {
            waker: state.waker.take(),
            waiting: state.queue.len(),
        })
    }
}

impl<T> Outbox<T> {
    /// Ends the stream after the queued messages.
    pub fn close(&self) {
        self.0.lock().finish(End::Closed);
    }

    /// Ends the stream with an error after the queued messages.
    pub fn fail(&self, status: Status) {
        self.0.lock().finish(End::Failed(status));
    }

    /// Calls `callback` once at most `watermark` messages are queued, unless the stream ends first.
    pub fn on_low_watermark(&self, watermark: usize, callback: impl FnOnce() + Send + 'static) {
        {
            let mut state = self.0.lock();
            if state.queue.len() > watermark {
                state.on_low_watermark = Some((watermark, Box::new(callback)));
                return;
            }
        }
        callback();
    }

    /// Calls `callback` on overflow, because a stalled reader may never poll the stream's end.
    pub fn on_overflow(&self, callback: impl FnOnce() + Send + 'static) {
        self.0.lock().on_overflow = Some(Box::new(callback));
    }

    /// Returns the queue length.
    pub fn queue_length(&self) -> usize {
        self.0.lock().queue.len()
    }

    /// Returns true if the reader was dropped.
    pub fn is_reader_dropped(&self) -> bool {
        self.0.lock().is_reader_dropped
    }
}

impl<T> Drop for Outbox<T> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<T> Reader<T> {
    /// Returns the total size of the queued messages.
    pub fn queued_bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

impl<T> Stream for Reader<T> {
    type Item = Result<T, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.state.lock();
        if let Some((size, message)) = state.queue.pop_front() {
            state.bytes -= size;
            if state.queue.is_empty() {
                // Release the memory of a burst.
                state.queue.shrink_to(64);
            }
            let waiting = state.queue.len();
            let callback = state.on_low_watermark.take_if(|(watermark, _)| waiting <= *watermark);
            drop(state);
            if let Some((_, callback)) = callback {
                callback();
            }
            return Poll::Ready(Some(Ok(message)));
        }
        match state.end.as_mut().map(|end| std::mem::replace(end, End::Closed)) {
            Some(End::Closed) => Poll::Ready(None),
            Some(End::Failed(status)) => Poll::Ready(Some(Err(status))),
            None => {
                state.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<T> Drop for Reader<T> {
    fn drop(&mut self) {
        {
            let mut state = self.state.lock();
            state.is_reader_dropped = true;
            state.queue = VecDeque::new();
            state.on_low_watermark = None;
        }
        if let Some(on_drop) = self.on_drop.take() {
            on_drop();
        }
    }
}

impl<T> std::fmt::Debug for Reader<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}

/// Frees a long queue on another thread, so that it does not delay the event loop.
fn drop_in_background<T: Send + 'static>(queue: VecDeque<(usize, T)>) {
    if queue.len() > 1000 {
        // If spawning fails, the queue is dropped here.
        let _ = std::thread::Builder::new().spawn(move || drop(queue));
    }
}

impl<T> State<T> {
    /// Ends the stream, unless it has ended already.
    fn finish(&mut self, end: End) {
        self.end.get_or_insert(end);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::StreamExt as _;

    use super::*;

    fn small(messages: usize, bytes: usize) -> (Outbox<String>, Reader<String>, mpsc::Receiver<()>) {
        let (left, is_disconnected) = mpsc::channel();
        let (outbox, reader) = outbox(QueueLimits { messages, bytes }, move || {
            let _ = left.send(());
        });
        (outbox, reader, is_disconnected)
    }

    #[tokio::test]
    async fn what_was_sent_before_the_end_is_read() {
        let (outbox, reader, _) = small(10, 1000);
        outbox.send("a".to_owned()).unwrap();
        outbox.send("b".to_owned()).unwrap();
        outbox.close();
        assert_eq!(outbox.send("c".to_owned()).unwrap_err(), SendError::Disconnected);
        let read: Vec<String> = reader.map(Result::unwrap).collect().await;
        assert_eq!(read, ["a", "b"]);
    }

    #[tokio::test]
    async fn a_slow_reader_is_cut_off_and_its_queue_freed() {
        for (messages, bytes) in [(2, 1000), (100, 250)] {
            let (outbox, mut reader, _) = small(messages, bytes);
            let message = "x".repeat(100);
            outbox.send(message.clone()).unwrap();
            outbox.send(message.clone()).unwrap();
            assert_eq!(outbox.send(message).unwrap_err(), SendError::TooSlow);
            assert_eq!(outbox.0.lock().queue.capacity(), 0);
            let first = reader.next().await.unwrap();
            assert_eq!(first.unwrap_err().code(), tonic::Code::ResourceExhausted);
            assert!(reader.next().await.is_none());
        }
    }

    #[tokio::test]
    async fn who_waits_for_room_hears_of_it_once_the_reader_has_taken_most() {
        let (outbox, mut reader, _) = small(10, 1000);
        let (watermark, is_low) = mpsc::channel();
        let tell = |what: &'static str| {
            let watermark = watermark.clone();
            move || watermark.send(what).unwrap()
        };
        outbox.on_low_watermark(2, tell("empty"));
        assert_eq!(is_low.try_recv(), Ok("empty"));
        for message in ["a", "b", "c", "d"] {
            outbox.send(message.to_owned()).unwrap();
        }
        outbox.on_low_watermark(2, tell("read"));
        reader.next().await.unwrap().unwrap();
        assert!(is_low.try_recv().is_err());
        reader.next().await.unwrap().unwrap();
        assert_eq!(is_low.try_recv(), Ok("read"));
        outbox.on_low_watermark(0, tell("never"));
        drop(reader);
        assert!(is_low.try_recv().is_err());
    }

    #[tokio::test]
    async fn the_driver_hears_of_a_reader_that_left() {
        let (outbox, reader, is_disconnected) = small(10, 1000);
        drop(reader);
        assert!(outbox.is_reader_dropped());
        is_disconnected.recv().unwrap();
        assert_eq!(outbox.send("a".to_owned()).unwrap_err(), SendError::Disconnected);
    }
}

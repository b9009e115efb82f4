//! The sink for a scheduler's events.
//!
//! The driver, which runs the master's state machine, sends events through this trait. The gRPC transport queues them
//! unchanged, and the HTTP transport adapts them to Mesos clients first.

use std::fmt;

use proffer_proto::v1::scheduler::Event;

use crate::encoded_event::EncodedEvent;
use crate::stream_queue::{Outbox, SendError, Sent};

/// The sending end of a scheduler's stream. Dropping it closes the stream.
pub trait Subscriber: fmt::Debug + Send {
    /// Queues an event.
    ///
    /// # Errors
    /// The reader disconnected or was too slow.
    fn send(&self, event: Box<Event>) -> Result<Sent, SendError>;

    /// Calls `callback` once at most `watermark` events are queued, unless the stream closes first.
    fn when_low(&self, watermark: usize, callback: Box<dyn FnOnce() + Send>);

    /// Returns the queue length.
    fn waiting(&self) -> usize;

    /// Returns true if the reader has disconnected.
    fn has_left(&self) -> bool;
}

impl Subscriber for Outbox<EncodedEvent> {
    fn send(&self, event: Box<Event>) -> Result<Sent, SendError> {
        Outbox::send(self, EncodedEvent::new(&*event))
    }

    fn when_low(&self, watermark: usize, callback: Box<dyn FnOnce() + Send>) {
        Outbox::when_low(self, watermark, callback);
    }

    fn waiting(&self) -> usize {
        Outbox::waiting(self)
    }

    fn has_left(&self) -> bool {
        self.reader_left()
    }
}

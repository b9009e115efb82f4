//! The sink for a scheduler's events.
//!
//! The driver, which runs the master's state machine, sends events through this trait. The gRPC transport queues them
//! unchanged, and the HTTP transport adapts them to Mesos clients first.

use std::fmt;

use proffer_proto::v1::scheduler::Event;

use crate::encoded_event::EncodedEvent;
use proffer_http::internal::stream_queue::{Outbox, SendError, Sent};

/// The sending end of a scheduler's stream. Dropping it closes the stream.
pub trait Subscriber: fmt::Debug + Send {
    /// Queues an event.
    ///
    /// # Errors
    /// The reader disconnected or was too slow.
    fn send(&self, event: Box<Event>) -> Result<Sent, SendError>;

    /// Calls `callback` once at most `watermark` events are queued, unless the stream closes first.
    fn on_low_watermark(&self, watermark: usize, callback: Box<dyn FnOnce() + Send>);

    /// Returns the queue length.
    fn queue_length(&self) -> usize;

    /// Returns true if the reader has disconnected.
    fn is_disconnected(&self) -> bool;
}

impl Subscriber for Outbox<EncodedEvent> {
    fn send(&self, event: Box<Event>) -> Result<Sent, SendError> {
        Outbox::send(self, EncodedEvent::new(&*event))
    }

    fn on_low_watermark(&self, watermark: usize, callback: Box<dyn FnOnce() + Send>) {
        Outbox::on_low_watermark(self, watermark, callback);
    }

    fn queue_length(&self) -> usize {
        Outbox::queue_length(self)
    }

    fn is_disconnected(&self) -> bool {
        self.is_reader_dropped()
    }
}

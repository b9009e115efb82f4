//! Encoded events, as queued for schedulers, agents and operators. Protobuf takes a fifth of the memory of the decoded
//! form; JSON is produced only when an event is sent.

use proffer_proto::compiled::Compiled;

use proffer_http::internal::stream_queue::QueuedSize;

/// The size limit of one subscriber's event queue. A stalled subscriber costs 16 MiB: this queue, the event being
/// written, and the connection's buffers.
pub const QUEUED_BYTES_MAX: usize = 15 << 20;

/// The overhead of a queued event: its queue slot and allocator padding.
const EVENT_OVERHEAD_BYTES: usize = 80;

/// A protobuf-encoded event.
#[derive(Debug)]
pub struct EncodedEvent(pub Vec<u8>);

impl EncodedEvent {
    pub fn new(event: &impl Compiled) -> Self {
        EncodedEvent(event.encoded())
    }
}

impl QueuedSize for EncodedEvent {
    fn size_bytes(&self) -> usize {
        self.0.len() + EVENT_OVERHEAD_BYTES
    }
}

//! Events as they wait for those who read them over HTTP, and for operators: encoded, which takes a fifth of the memory. They are
//! written as JSON only when they leave.

use proffer_proto::compiled::Compiled;

use crate::stream_queue::Weigh;

/// A reader that does not read costs 16 MiB: what waits for it, the event that is being written, and what the connection holds.
pub const WAITING_BYTES_MAX: usize = 15 << 20;

/// What an event costs beside its bytes: its place in the queue, and what the allocator adds.
const EVENT_BYTES: usize = 80;

/// An event as protobuf.
#[derive(Debug)]
pub struct Encoded(pub Vec<u8>);

impl Encoded {
    /// Encodes an event.
    pub fn new(event: &impl Compiled) -> Self {
        Encoded(event.encoded())
    }
}

impl Weigh for Encoded {
    fn weight(&self) -> usize {
        self.0.len() + EVENT_BYTES
    }
}

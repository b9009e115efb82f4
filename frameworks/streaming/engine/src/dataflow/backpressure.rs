//! Credit-based backpressure between workers. Timely's own queues are unbounded.
//!
//! Bytes sent to another worker are in flight until it acknowledges them. Sources read only while their worker has
//! credit. This bounds the queues in front of the slowest operator, except for rows that operators multiply.

use std::cell::Cell;

/// The bytes that one worker has in flight to others.
#[derive(Debug)]
pub(super) struct Credit {
    bytes_max: u64,
    in_flight: Cell<u64>,
}

impl Credit {
    pub(super) fn new(bytes_max: u64) -> Credit {
        Credit {
            bytes_max,
            in_flight: Cell::new(0),
        }
    }

    pub(super) fn sent(&self, bytes: u64) {
        self.in_flight.set(self.in_flight.get() + bytes);
    }

    pub(super) fn acknowledged(&self, bytes: u64) {
        self.in_flight.set(self.in_flight.get().saturating_sub(bytes));
    }

    pub(super) fn is_available(&self) -> bool {
        self.in_flight.get() < self.bytes_max
    }
}

//! Credit-based backpressure between workers. The queues of timely, the dataflow library, are unbounded.
//!
//! Bytes sent to another worker are *in flight* until that worker acknowledges them. A worker has *credit* while its
//! bytes in flight are below a limit, and its sources read only then. This bounds the queues in front of the slowest
//! operator, except where operators emit more rows than they receive.

use std::cell::Cell;

/// The bytes that one worker has in flight to the others, and their limit.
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

//! Backpressure between workers, and from asynchronous operators. The queues of timely, the dataflow library, are unbounded.
//!
//! Bytes sent to another worker are *in flight* until that worker acknowledges them. A worker has *credit* while its
//! bytes in flight are below a limit, and its sources pause while it has no credit. This bounds the queues in front of
//! the slowest operator, except where operators emit more rows than they receive.

use std::cell::{Cell, RefCell};

use timely::scheduling::Activator;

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

/// The backpressure of an asynchronous operator. While its gate is closed, the vertices upstream of it on this worker
/// pause. Those downstream keep running, because they must take its output.
#[derive(Debug, Default)]
pub(super) struct Gate {
    is_closed: Cell<bool>,
    upstream: RefCell<Vec<Activator>>,
}

impl Gate {
    /// Registers a vertex to be activated whenever the gate opens.
    pub(super) fn subscribe(&self, vertex: &Activator) {
        self.upstream.borrow_mut().push(vertex.clone());
    }

    pub(super) fn set_open(&self, is_open: bool) {
        if self.is_closed.replace(!is_open) && is_open {
            self.upstream.borrow().iter().for_each(Activator::activate);
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }
}

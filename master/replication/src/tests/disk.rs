//! A simulated disk. It completes whole writes in order on request, and loses pending ones in a crash.

use std::collections::VecDeque;

use raft::eraftpb::Snapshot;

use crate::{Start, Write};

/// The disk of a member.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    pub(crate) start: Start,
    /// Writes that are not durable yet.
    pub(crate) pending: VecDeque<Pending>,
    /// True if writes complete immediately.
    pub(crate) is_fast: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum Pending {
    Write(Write),
    Compact(Snapshot),
}

impl Disk {
    /// Makes a pending item durable. Returns its number if it is a write.
    pub(crate) fn done(&mut self, pending: Pending) -> Option<u64> {
        match pending {
            Pending::Write(write) => {
                let number = write.number;
                self.write(write);
                Some(number)
            }
            Pending::Compact(snapshot) => {
                // Keep the entries: a disk may delete any number of them.
                self.start.snapshot = snapshot;
                None
            }
        }
    }

    fn write(&mut self, write: Write) {
        if let Some(snapshot) = write.snapshot {
            self.start.snapshot = snapshot;
            self.start.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            let from = first.index;
            self.start.entries.retain(|entry| entry.index < from);
        }
        self.start.entries.extend(write.entries);
        if let Some(state) = write.hard_state {
            self.start.hard_state = state;
        }
    }
}

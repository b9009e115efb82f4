//! Tracks pending disk writes, and the messages and snapshots that wait for them.
//!
//! A change of only the commit index is not written immediately. It is merged into the next write, or written alone
//! after two ticks, and nothing waits for it.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::Ready;
use raft::eraftpb::{HardState, Message};

use crate::output::Write;

/// The pending writes, in order.
#[derive(Debug, Default)]
pub(crate) struct PendingWrites {
    /// The sequence number of the newest write.
    last_number: u64,
    /// Writes that must be synced and are not durable yet.
    waiting: VecDeque<PendingWrite>,
    /// Batches of messages, each with the write that it waits for.
    held: VecDeque<(u64, Vec<Message>)>,
    /// Snapshots from the leader, which are reported once they are durable.
    restoring: VecDeque<(u64, Restored)>,
    /// The sequence number of the newest write that changes the term or the vote.
    term_or_vote_write: u64,
    hard_state: HardState,
    /// The number of ticks since the commit index changed, while that change is not yet written.
    unwritten_commit_ticks: Option<u32>,
    /// The ticks for which writes have been pending, and none has completed.
    stalled_ticks: usize,
}

#[derive(Debug)]
struct PendingWrite {
    number: u64,
    /// The number of raft's `Ready`.
    ready: u64,
    /// True if the write changes the log.
    changes_log: bool,
}

/// A snapshot from the leader.
#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) index: u64,
    pub(crate) data: Bytes,
}

/// The messages and snapshots that were waiting for a write that is now durable.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    /// The newest `Ready` that became durable, if any.
    pub(crate) ready: Option<u64>,
    pub(crate) messages: Vec<Message>,
    pub(crate) restored: Vec<Restored>,
}

impl PendingWrites {
    pub(crate) fn new(hard_state: HardState) -> Self {
        Self {
            hard_state,
            ..Self::default()
        }
    }

    /// Builds the write that a `Ready` requires, taking its entries.
    pub(crate) fn write(&mut self, ready: &mut Ready) -> Option<Write> {
        if let Some(state) = ready.hs() {
            if (state.term, state.vote) != (self.hard_state.term, self.hard_state.vote) {
                self.term_or_vote_write = self.last_number + 1;
            }
            self.hard_state = state.clone();
            self.unwritten_commit_ticks.get_or_insert(0);
        }
        if !ready.must_sync() {
            return None;
        }
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().clone());
        self.last_number += 1;
        self.waiting.push_back(PendingWrite {
            number: self.last_number,
            ready: ready.number(),
            changes_log: snapshot.is_some() || !ready.entries().is_empty(),
        });
        if let Some(snapshot) = &snapshot {
            let index = snapshot.get_metadata().index;
            let data = snapshot.data.clone();
            self.restoring.push_back((self.last_number, Restored { index, data }));
        }
        Some(Write {
            number: self.last_number,
            snapshot,
            entries: ready.take_entries(),
            hard_state: self.unwritten_commit_ticks.take().map(|_| self.hard_state.clone()),
            must_sync: true,
        })
    }

    /// Advances one tick. Returns the write of a commit index that has waited long enough.
    pub(crate) fn tick(&mut self) -> Option<Write> {
        self.stalled_ticks += usize::from(self.is_busy());
        let unwritten_commit_ticks = self.unwritten_commit_ticks.as_mut()?;
        *unwritten_commit_ticks += 1;
        if *unwritten_commit_ticks < 2 {
            return None;
        }
        self.unwritten_commit_ticks = None;
        self.last_number += 1;
        Some(Write {
            number: self.last_number,
            hard_state: Some(self.hard_state.clone()),
            ..Write::default()
        })
    }

    /// Marks all writes up to `number` as durable.
    pub(crate) fn written(&mut self, number: u64) -> Durable {
        let mut durable = Durable::default();
        let writes = self.waiting.partition_point(|write| write.number <= number);
        if writes > 0 {
            self.stalled_ticks = 0;
        }
        durable.ready = self.waiting.drain(..writes).next_back().map(|write| write.ready);
        let held = self.held.partition_point(|(write, _)| *write <= number);
        durable.messages = self.held.drain(..held).flat_map(|(_, messages)| messages).collect();
        let restored = self.restoring.partition_point(|(write, _)| *write <= number);
        let restored = self.restoring.drain(..restored);
        durable.restored = restored.map(|(_, restored)| restored).collect();
        durable
    }

    /// Returns the messages that may be sent now, and holds the others until the disk catches up. A leader's messages
    /// depend only on its term being durable. A sole voter wins before its vote is durable, and after a crash could
    /// otherwise lead twice in one term.
    pub(crate) fn hold(&mut self, messages: Vec<Message>, is_leader: bool) -> Vec<Message> {
        let newest = self.waiting.back().map(|write| write.number);
        let oldest = self.waiting.front().map(|write| write.number);
        let wait_for = match (oldest, newest) {
            (Some(oldest), _) if is_leader && oldest <= self.term_or_vote_write => Some(self.term_or_vote_write),
            (_, newest) if !is_leader => newest,
            _ => None,
        };
        let Some(write) = wait_for else { return messages };
        if !messages.is_empty() {
            self.held.push_back((write, messages));
        }
        Vec::new()
    }

    /// Drops everything pending, and returns a final write.
    pub(crate) fn last_write(&mut self, hard_state: HardState) -> Write {
        *self = Self {
            last_number: self.last_number + 1,
            ..Self::default()
        };
        Write {
            number: self.last_number,
            hard_state: Some(hard_state),
            must_sync: true,
            ..Write::default()
        }
    }

    /// Returns true if a write is pending.
    pub(crate) fn is_busy(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the ticks for which writes have been pending, and none has completed.
    pub(crate) fn stalled_ticks(&self) -> usize {
        self.stalled_ticks
    }

    /// Returns true if entries or a snapshot are pending.
    pub(crate) fn has_pending_log_write(&self) -> bool {
        self.waiting.iter().any(|write| write.changes_log)
    }

    /// Returns true if a snapshot from the leader is pending.
    pub(crate) fn is_restoring(&self) -> bool {
        !self.restoring.is_empty()
    }
}

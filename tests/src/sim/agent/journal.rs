//! A simulated agent journal that tracks which records would survive a crash.
//!
//! It mirrors the real agent's checkpointing. Written records survive a process crash. After a power failure, only
//! synced records and a prefix of the others remain.

use proffer_agent::storage::checkpoint::Durability;
use proffer_agent::storage::checkpoint::record::Record;
use proffer_agent::storage::checkpoint::state::SavedState;

use crate::sim::rng::Rng;

#[derive(Debug, Default)]
pub(super) struct Journal {
    /// The state that the synced records produce.
    durable: SavedState,
    /// In the page cache, oldest first.
    written: Vec<Record>,
    /// Batches queued for the writer thread.
    queued: Vec<Batch>,
    syncing: Option<Syncing>,
}

#[derive(Debug)]
struct Batch {
    records: Vec<Record>,
    need: Durability,
    ticket: u64,
}

/// The write in progress.
#[derive(Debug)]
struct Syncing {
    tickets: Vec<u64>,
    /// The number of written records that are durable afterwards.
    count: usize,
}

impl Journal {
    /// Appends records. Returns true if their durability requirement is already met; otherwise [`Journal::finish`]
    /// returns the ticket later.
    pub(super) fn append(&mut self, records: Vec<Record>, need: Durability, ticket: u64) -> bool {
        if need < Durability::Durable && self.queued.is_empty() {
            self.written.extend(records);
            return true;
        }
        self.queued.push(Batch { records, need, ticket });
        false
    }

    /// Returns true if there are unsynced records and no sync is pending.
    pub(super) fn must_flush(&self) -> bool {
        !self.written.is_empty() && self.queued.is_empty() && self.syncing.is_none()
    }

    /// Starts writing the queued batches. Returns the duration, or `None` if there is nothing to start.
    pub(super) fn begin(&mut self, rng: &mut Rng) -> Option<u64> {
        if self.syncing.is_some() || self.queued.is_empty() {
            return None;
        }
        let (mut tickets, mut is_synced) = (Vec::new(), false);
        for batch in self.queued.drain(..) {
            self.written.extend(batch.records);
            is_synced |= batch.need == Durability::Durable;
            if batch.need > Durability::Nothing {
                tickets.push(batch.ticket);
            }
        }
        let count = if is_synced { self.written.len() } else { 0 };
        self.syncing = Some(Syncing { tickets, count });
        Some(match rng.one_in(40) {
            true => rng.range(10, 500),
            false => rng.range(0, 4),
        })
    }

    /// Completes the write in progress, and returns its tickets, oldest first.
    pub(super) fn finish(&mut self) -> Vec<u64> {
        let Some(syncing) = self.syncing.take() else {
            return Vec::new();
        };
        self.sync(syncing.count);
        syncing.tickets
    }

    fn sync(&mut self, count: usize) {
        for record in self.written.drain(..count) {
            self.durable.apply(record);
        }
    }

    /// Simulates a process crash. Returns the lost records.
    pub(super) fn killed(&mut self) -> Vec<Record> {
        self.syncing = None;
        self.queued.drain(..).flat_map(|batch| batch.records).collect()
    }

    /// Simulates a power failure. Returns the lost records.
    pub(super) fn power_lost(&mut self, rng: &mut Rng) -> Vec<Record> {
        let count = rng.range(0, self.written.len() as u64) as usize;
        self.sync(count);
        let lost = std::mem::take(&mut self.written);
        lost.into_iter().chain(self.killed()).collect()
    }

    /// The compacted state that the next agent process recovers.
    pub(super) fn open(&self) -> SavedState {
        let mut found = SavedState::default();
        let compacted = self.durable.records().into_iter();
        compacted
            .chain(self.written.iter().cloned())
            .for_each(|record| found.apply(record));
        found
    }
}

//! The journal of an agent: what of it is on the disk, and what would be after a crash.
//!
//! It does what `checkpoint` of the real agent does. A process that is killed leaves behind what was written; a machine that loses
//! its power leaves behind what was synced, and a beginning of the rest.

use proffer_agent::storage::checkpoint::Need;
use proffer_agent::storage::checkpoint::record::Record;
use proffer_agent::storage::checkpoint::state::SavedState;

use crate::sim::rng::Rng;

#[derive(Debug, Default)]
pub(super) struct Journal {
    /// What the records that were synced amount to.
    durable: SavedState,
    /// In the page cache, oldest first.
    written: Vec<Record>,
    /// Waits for the thread that writes.
    queued: Vec<Batch>,
    syncing: Option<Syncing>,
}

#[derive(Debug)]
struct Batch {
    records: Vec<Record>,
    need: Need,
    ticket: u64,
}

/// What the thread has taken up.
#[derive(Debug)]
struct Syncing {
    tickets: Vec<u64>,
    /// So many of the written records are on the disk then.
    count: usize,
}

impl Journal {
    /// Takes records. True when what they need is so already; otherwise [`Journal::finish`] returns the ticket.
    pub(super) fn append(&mut self, records: Vec<Record>, need: Need, ticket: u64) -> bool {
        if need < Need::Durable && self.queued.is_empty() {
            self.written.extend(records);
            return true;
        }
        self.queued.push(Batch { records, need, ticket });
        false
    }

    /// Whether something would be lost with the machine, and nobody sees to it.
    pub(super) fn must_flush(&self) -> bool {
        !self.written.is_empty() && self.queued.is_empty() && self.syncing.is_none()
    }

    /// Begins to write what waits. How long that takes, or nothing if there is nothing to do now.
    pub(super) fn begin(&mut self, rng: &mut Rng) -> Option<u64> {
        if self.syncing.is_some() || self.queued.is_empty() {
            return None;
        }
        let (mut tickets, mut is_synced) = (Vec::new(), false);
        for batch in self.queued.drain(..) {
            self.written.extend(batch.records);
            is_synced |= batch.need == Need::Durable;
            if batch.need > Need::Nothing {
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

    /// What was taken up is as safe as it had to be: the tickets, oldest first.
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

    /// The process was killed. Returns the records that are lost.
    pub(super) fn killed(&mut self) -> Vec<Record> {
        self.syncing = None;
        self.queued.drain(..).flat_map(|batch| batch.records).collect()
    }

    /// The machine has lost its power. Returns the records that are lost.
    pub(super) fn power_lost(&mut self, rng: &mut Rng) -> Vec<Record> {
        let count = rng.range(0, self.written.len() as u64) as usize;
        self.sync(count);
        let lost = std::mem::take(&mut self.written);
        lost.into_iter().chain(self.killed()).collect()
    }

    /// What the next process finds. The journal was compacted meanwhile.
    pub(super) fn open(&self) -> SavedState {
        let mut found = SavedState::default();
        let compacted = self.durable.records().into_iter();
        compacted
            .chain(self.written.iter().cloned())
            .for_each(|record| found.apply(record));
        found
    }
}

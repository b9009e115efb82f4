//! Incremental snapshots of the accumulators that store a collection of values for each group. A *slot* is the index
//! of one GROUP BY group.
//!
//! ```text
//! whole collection: number of entries u32 · entries
//! changes:          0xffffffff · number of entries u32 · entries
//! ```
//!
//! Changes are added to the state that earlier parts of the snapshot have restored. A release without them reads the
//! marker as a number of entries that no block can hold, and so rejects the snapshot.

use crate::state::codec::Reader;

const CHANGES: u32 = u32::MAX;
/// A smaller collection is always written whole.
const ENTRIES_MIN: usize = 16;

/// The entries that were added to each large collection since its last snapshot.
#[derive(Debug, Default)]
pub(super) struct ChangeLogs {
    /// By slot. A group without a log is written whole.
    logs: Vec<Option<Box<ChangeLog>>>,
}

#[derive(Debug)]
struct ChangeLog {
    entries: Vec<u8>,
    count: u32,
    /// The size of the collection in the last snapshot. A longer log saves too little, and is dropped.
    count_max: usize,
}

impl ChangeLogs {
    /// Logs the entry that `write` encodes.
    #[inline]
    pub(super) fn record(&mut self, slot: usize, write: impl FnOnce(&mut Vec<u8>)) {
        match self.logs.get_mut(slot) {
            Some(Some(log)) if (log.count as usize) < log.count_max => {
                log.count += 1;
                write(&mut log.entries);
            }
            Some(log) => *log = None,
            None => {}
        }
    }

    /// Writes the changes of a collection that has `len` entries now, and starts a new log. Returns false if the caller
    /// must write the whole collection instead.
    pub(super) fn snapshot(&mut self, slot: usize, len: usize, is_base: bool, bytes: &mut Vec<u8>) -> bool {
        let log = self.logs.get_mut(slot).and_then(Option::take);
        if len < ENTRIES_MIN {
            return false;
        }
        self.logs.resize_with(self.logs.len().max(slot + 1), || None);
        self.logs[slot] = Some(Box::new(ChangeLog {
            entries: Vec::new(),
            count: 0,
            count_max: len,
        }));
        let Some(log) = log.filter(|_| !is_base) else {
            return false;
        };
        bytes.extend_from_slice(&CHANGES.to_le_bytes());
        bytes.extend_from_slice(&log.count.to_le_bytes());
        bytes.extend_from_slice(&log.entries);
        true
    }

    /// Reads the number of entries that follow, and calls `clear` if they replace the collection.
    pub(super) fn restore(&mut self, slot: usize, reader: &mut Reader<'_>, clear: impl FnOnce()) -> Option<u32> {
        self.logs.get_mut(slot).and_then(Option::take);
        match reader.u32()? {
            CHANGES => reader.u32(),
            count => {
                clear();
                Some(count)
            }
        }
    }

    pub(super) fn truncate(&mut self, groups: usize) {
        self.logs.truncate(groups);
    }

    pub(super) fn bytes(&self) -> usize {
        let logs = self.logs.iter().flatten();
        let logs = logs.map(|log| size_of::<ChangeLog>() + log.entries.capacity());
        self.logs.capacity() * size_of::<usize>() + logs.sum::<usize>()
    }
}

//! A columnar store of the last row of each key. A record is an input row that either replaces or deletes the row of
//! its key. Records are numbered in arrival order, and each key has an index (0, 1, 2, …), its *slot*.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};

use super::{RowStore, StoredColumns, Upserts};
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::key::{self, KeyGroup};
use crate::operators::batches::{columns_of, types_of};
use crate::operators::groups::{Groups, NO_SLOT};
use crate::operators::row_buffer::RowBuffer;
use crate::operators::{OperatorError, Output};
use crate::state::codec::Reader;

/// The last row of each key. Slots and record numbers are valid until the next [`LastRows::compact`].
#[derive(Debug)]
pub(crate) struct LastRows {
    schema: SchemaRef,
    key_columns: Vec<usize>,
    keys: Groups,
    /// The last record of each key.
    entries: Vec<Entry>,
    /// All records, including replaced ones.
    records: RowBuffer,
    deleted: usize,
    /// The number of deleted keys that compaction may drop, because no deletion remains to be written to a snapshot.
    evictable: usize,
    hashes: Vec<u64>,
    slots: Vec<u32>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    record: u32,
    is_deleted: bool,
    /// True if the record has not been written to a snapshot.
    is_dirty: bool,
}

impl Entry {
    const NONE: Entry = Entry {
        record: 0,
        is_deleted: true,
        is_dirty: false,
    };

    fn is_evictable(self) -> bool {
        self.is_deleted && !self.is_dirty
    }
}

impl LastRows {
    pub(crate) fn new(schema: &SchemaRef, key_columns: &[usize]) -> LastRows {
        LastRows {
            schema: Arc::clone(schema),
            key_columns: key_columns.to_vec(),
            keys: Groups::new(&types_of(schema, key_columns)),
            entries: Vec::new(),
            records: RowBuffer::new(0),
            deleted: 0,
            evictable: 0,
            hashes: Vec::new(),
            slots: Vec::new(),
        }
    }

    /// Applies a batch of records. For each record, calls `on_previous` with the slot of its key and the number of the
    /// record that the key had before the batch.
    pub(crate) fn apply(
        &mut self,
        mut records: Upserts,
        output: &mut Output,
        mut on_previous: impl FnMut(u32, Option<u32>),
    ) -> Result<(), OperatorError> {
        if records.rows.num_rows() == 0 {
            return Ok(());
        }
        self.locate(&records.rows);
        records.resolve(&self.key_columns, &self.slots, self, output)?;
        self.slots.iter().for_each(|&slot| on_previous(slot, self.row_of(slot)));
        self.store(records.rows.clone(), |row| records.is_deletion(row));
        Ok(())
    }

    /// Restores rows or deletions from a snapshot.
    pub(crate) fn restore(
        &mut self,
        stored: &StoredColumns,
        columns: &[ArrayRef],
        are_deletions: bool,
    ) -> Result<(), OperatorError> {
        let rows = stored.select(columns, &self.schema)?;
        self.locate(&rows);
        self.store(rows, |_| are_deletions);
        Ok(())
    }

    /// Deletes all rows.
    pub(crate) fn truncate(&mut self) {
        for entry in self.entries.iter_mut().filter(|entry| !entry.is_deleted) {
            (entry.is_deleted, entry.is_dirty) = (true, true);
        }
        self.deleted = self.entries.len();
    }

    /// The number of rows.
    pub(super) fn count(&self) -> usize {
        self.entries.len() - self.deleted
    }

    /// Reads a key that [`Groups::serialize`] wrote, and removes its row.
    pub(super) fn restore_key(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.keys.deserialize(reader)?;
        self.grow();
        self.evict(slot);
        Some(())
    }

    /// Removes the row of a key without recording a deletion in the next snapshot.
    pub(super) fn evict(&mut self, slot: u32) {
        self.set(slot, Entry::NONE);
    }

    pub(super) fn clear(&mut self) {
        *self = LastRows::new(&self.schema, &self.key_columns);
    }

    fn locate(&mut self, rows: &RecordBatch) {
        key::hashes(rows, &self.key_columns, &mut self.hashes);
        let keys = columns_of(rows, &self.key_columns);
        self.keys.slots(&keys, &self.hashes, &mut self.slots);
        self.grow();
    }

    fn grow(&mut self) {
        let added = self.keys.len() - self.entries.len();
        self.entries.resize(self.keys.len(), Entry::NONE);
        self.deleted += added;
        self.evictable += added;
    }

    fn store(&mut self, rows: RecordBatch, is_deletion: impl Fn(usize) -> bool) {
        for (row, record) in (0..rows.num_rows()).zip(self.records.end()..) {
            let entry = Entry {
                record,
                is_deleted: is_deletion(row),
                is_dirty: true,
            };
            self.set(self.slots[row], entry);
        }
        self.records.push(rows);
    }

    fn set(&mut self, slot: u32, entry: Entry) {
        let old = std::mem::replace(&mut self.entries[slot as usize], entry);
        self.deleted = self.deleted + usize::from(entry.is_deleted) - usize::from(old.is_deleted);
        self.evictable = self.evictable + usize::from(entry.is_evictable()) - usize::from(old.is_evictable());
    }

    /// Frees replaced records and deleted keys, once they outnumber the rest.
    pub(crate) fn compact(&mut self) -> Result<(), OperatorError> {
        self.compact_beyond(4 * ROWS_MAX)
    }

    /// Compacts if the garbage exceeds the rest by more than `slack` records or keys.
    fn compact_beyond(&mut self, slack: usize) -> Result<(), OperatorError> {
        let stored = self.entries.len().max(self.records.end() as usize);
        if stored <= 2 * (self.entries.len() - self.evictable) + slack {
            return Ok(());
        }
        let mut slots: Vec<u32> = self.all_slots().collect();
        slots.retain(|slot| !self.entries[*slot as usize].is_evictable());
        let mut compacted = LastRows::new(&self.schema, &self.key_columns);
        for slots in slots.chunks(ROWS_MAX) {
            let rows = self.batch(slots)?;
            compacted.locate(&rows);
            for (row, record) in (0..slots.len()).zip(compacted.records.end()..) {
                let entry = self.entries[slots[row] as usize];
                compacted.set(compacted.slots[row], Entry { record, ..entry });
            }
            compacted.records.push(rows);
        }
        *self = compacted;
        Ok(())
    }

    pub(crate) fn keys(&self) -> &Groups {
        &self.keys
    }

    pub(super) fn all_slots(&self) -> std::ops::Range<u32> {
        0..self.entries.len() as u32
    }

    /// The slots of these keys, or [`NO_SLOT`] for those without a row.
    pub(crate) fn find(&self, keys: &[ArrayRef], hashes: &[u64], slots: &mut Vec<u32>) {
        self.keys.find(keys, hashes, slots);
        if self.deleted > 0 {
            let is_deleted = |slot: &&mut u32| **slot != NO_SLOT && !self.has_row(**slot);
            slots.iter_mut().filter(is_deleted).for_each(|slot| *slot = NO_SLOT);
        }
    }

    /// The current record number of a key.
    pub(super) fn row_of(&self, slot: u32) -> Option<u32> {
        let entry = self.entries[slot as usize];
        (!entry.is_deleted).then_some(entry.record)
    }

    /// Gathers the columns of `records`, which must not be empty.
    pub(super) fn columns(&self, records: impl Iterator<Item = u32>) -> Vec<ArrayRef> {
        let locations: Vec<(u32, u32)> = records.map(|record| (self.records.chunk_of(record), record)).collect();
        self.records.columns(&locations)
    }

    /// The last records of `slots`: rows, or deletions that no snapshot has yet.
    pub(crate) fn batch(&self, slots: &[u32]) -> Result<RecordBatch, OperatorError> {
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), self.newest(slots))?)
    }

    /// The keys that a snapshot must write, ordered by key group.
    pub(crate) fn slots_to_snapshot(&self, is_base: bool) -> Vec<(KeyGroup, u32)> {
        let entries = self.all_slots().zip(&self.entries);
        let wanted = entries.filter(|(_, entry)| if is_base { !entry.is_deleted } else { entry.is_dirty });
        self.keys.by_key_group(wanted.map(|(slot, _)| slot))
    }

    /// Marks all records as written, and compacts.
    pub(crate) fn finish_snapshot(&mut self) -> Result<(), OperatorError> {
        self.entries.iter_mut().for_each(|entry| entry.is_dirty = false);
        self.evictable = self.deleted;
        self.compact_beyond(0)
    }

    /// The number of keys and records, including deleted and replaced ones.
    pub(crate) fn entries(&self) -> usize {
        self.entries.len() + self.records.end() as usize
    }

    /// The approximate memory size.
    pub(crate) fn bytes(&self) -> usize {
        self.keys.bytes() + self.records.bytes() + self.entries.capacity() * size_of::<Entry>()
    }
}

impl RowStore for LastRows {
    fn has_row(&self, slot: u32) -> bool {
        !self.entries[slot as usize].is_deleted
    }

    fn newest(&self, slots: &[u32]) -> Vec<ArrayRef> {
        self.columns(slots.iter().map(|slot| self.entries[*slot as usize].record))
    }
}

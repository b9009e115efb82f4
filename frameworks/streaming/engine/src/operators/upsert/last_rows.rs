//! A columnar store of the last row of each key. A record is an input row that either replaces or deletes the row of
//! its key. Records are numbered in arrival order, and each key has an index (0, 1, 2, …), its *slot*.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};

use super::{RowStore, StoredColumns, Upserts};
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::operators::batches::types_of;
use crate::operators::groups::{Groups, NO_SLOT};
use crate::operators::keyed::Keyed;
use crate::operators::row_buffer::RowBuffer;
use crate::operators::{OperatorError, Output};
use crate::state::Writer;
use crate::state::codec::Reader;

/// The last row of each key. Slots and record numbers are valid until the next [`LastRows::compact`].
#[derive(Debug)]
pub(crate) struct LastRows {
    schema: SchemaRef,
    key_columns: Vec<usize>,
    /// The last record of each key.
    entries: Keyed<Entry>,
    /// All records, including replaced ones.
    records: RowBuffer,
    row_count: usize,
    /// The number of deleted keys that compaction must keep until a snapshot has their deletion.
    unwritten_deletions: usize,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    record: u32,
    /// False if the record is a deletion, or the key has none.
    is_row: bool,
}

impl LastRows {
    pub(crate) fn new(schema: &SchemaRef, key_columns: &[usize]) -> LastRows {
        LastRows {
            schema: Arc::clone(schema),
            key_columns: key_columns.to_vec(),
            entries: Keyed::new(&types_of(schema, key_columns)),
            records: RowBuffer::new(0),
            row_count: 0,
            unwritten_deletions: 0,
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
        let slots = self.entries.locate(&records.rows, &self.key_columns);
        records.resolve(&self.key_columns, &slots, self, output)?;
        slots.iter().for_each(|&slot| on_previous(slot, self.row_of(slot)));
        slots.iter().for_each(|&slot| self.mark(slot));
        self.store(records.rows.clone(), &slots, |row| !records.is_deletion(row));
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
        let slots = self.entries.locate(&rows, &self.key_columns);
        self.store(rows, &slots, |_| !are_deletions);
        Ok(())
    }

    /// Deletes all rows.
    pub(crate) fn truncate(&mut self) {
        for slot in self.all_slots() {
            if let Some(record) = self.row_of(slot) {
                self.mark(slot);
                self.set(slot, Entry { record, is_row: false });
            }
        }
    }

    /// The number of rows.
    pub(super) fn count(&self) -> usize {
        self.row_count
    }

    /// Reads a key that [`Groups::serialize`] wrote, and removes its row.
    pub(super) fn restore_key(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.entries.restore_key(reader)?;
        self.evict(slot);
        Some(())
    }

    /// Removes the row of a key without recording a deletion in the next snapshot.
    pub(super) fn evict(&mut self, slot: u32) {
        self.set(slot, Entry::default());
    }

    pub(super) fn clear(&mut self) {
        *self = LastRows::new(&self.schema, &self.key_columns);
    }

    fn mark(&mut self, slot: u32) {
        self.unwritten_deletions += usize::from(self.entries.mark(slot) && !self.has_row(slot));
    }

    fn store(&mut self, rows: RecordBatch, slots: &[u32], is_row: impl Fn(usize) -> bool) {
        for (row, record) in (0..rows.num_rows()).zip(self.records.end()..) {
            let is_row = is_row(row);
            self.set(slots[row], Entry { record, is_row });
        }
        self.records.push(rows);
    }

    fn set(&mut self, slot: u32, entry: Entry) {
        let old = std::mem::replace(&mut self.entries[slot as usize], entry);
        self.row_count = self.row_count + usize::from(entry.is_row) - usize::from(old.is_row);
        if self.entries.is_changed(slot) {
            self.unwritten_deletions = self.unwritten_deletions + usize::from(old.is_row) - usize::from(entry.is_row);
        }
    }

    /// Frees replaced records and deleted keys, once they outnumber the rest.
    pub(crate) fn compact(&mut self) -> Result<(), OperatorError> {
        self.compact_beyond(4 * ROWS_MAX)
    }

    /// Compacts if the garbage exceeds the rest by more than `slack` records or keys.
    fn compact_beyond(&mut self, slack: usize) -> Result<(), OperatorError> {
        let stored = self.entries.len().max(self.records.end() as usize);
        if stored <= 2 * (self.row_count + self.unwritten_deletions) + slack {
            return Ok(());
        }
        let mut slots: Vec<u32> = self.all_slots().collect();
        slots.retain(|slot| self.has_row(*slot) || self.entries.is_changed(*slot));
        let mut compacted = LastRows::new(&self.schema, &self.key_columns);
        for slots in slots.chunks(ROWS_MAX) {
            let rows = self.batch(slots)?;
            let new_slots = compacted.entries.locate(&rows, &self.key_columns);
            compacted.store(rows, &new_slots, |row| self.has_row(slots[row]));
            let changed = slots
                .iter()
                .zip(new_slots)
                .filter(|(old, _)| self.entries.is_changed(**old));
            changed.for_each(|(_, new)| compacted.mark(new));
        }
        *self = compacted;
        Ok(())
    }

    pub(crate) fn keys(&self) -> &Groups {
        self.entries.keys()
    }

    pub(super) fn all_slots(&self) -> std::ops::Range<u32> {
        0..self.entries.len() as u32
    }

    /// The slots of these keys, or [`NO_SLOT`] for those without a row.
    pub(crate) fn find(&self, keys: &[ArrayRef], hashes: &[u64], slots: &mut Vec<u32>) {
        self.keys().find(keys, hashes, slots);
        if self.row_count < self.entries.len() {
            let is_deleted = |slot: &&mut u32| **slot != NO_SLOT && !self.has_row(**slot);
            slots.iter_mut().filter(is_deleted).for_each(|slot| *slot = NO_SLOT);
        }
    }

    /// The current record number of a key.
    pub(super) fn row_of(&self, slot: u32) -> Option<u32> {
        let entry = self.entries[slot as usize];
        entry.is_row.then_some(entry.record)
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

    /// The keys that a snapshot must write, ordered by key group. They count as written.
    pub(crate) fn slots_to_snapshot(&mut self, is_base: bool) -> Vec<u32> {
        self.unwritten_deletions = 0;
        self.entries
            .slots_to_write(is_base, |entries, slot| entries[slot as usize].is_row)
    }

    /// Writes keys, each followed by what `encode` appends. It is told if the key has a row.
    pub(super) fn write(&mut self, writer: &mut Writer, slots: &[u32], mut encode: impl FnMut(bool, &mut Vec<u8>)) {
        self.entries.write(writer, slots, &[], |entries, slot, bytes| {
            encode(entries[slot as usize].is_row, bytes)
        });
    }

    /// Compacts, now that the deletions are written.
    pub(crate) fn finish_snapshot(&mut self) -> Result<(), OperatorError> {
        self.compact_beyond(0)
    }

    /// The number of keys and records, including deleted and replaced ones.
    pub(crate) fn entries(&self) -> usize {
        self.entries.len() + self.records.end() as usize
    }

    /// The approximate memory size.
    pub(crate) fn bytes(&self) -> usize {
        self.entries.bytes() + self.records.bytes()
    }
}

impl RowStore for LastRows {
    fn has_row(&self, slot: u32) -> bool {
        self.entries[slot as usize].is_row
    }

    fn newest(&self, slots: &[u32]) -> Vec<ArrayRef> {
        self.columns(slots.iter().map(|slot| self.entries[*slot as usize].record))
    }
}

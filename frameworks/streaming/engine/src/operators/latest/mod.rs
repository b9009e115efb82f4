//! The last row of each key.
//!
//! [`Upserts`] has the rules for deletions and unchanged values, and [`LastRows`] stores the rows. [`Latest`] gives them to other
//! steps. Lookup joins read the same store, and versioned joins follow the same rules.
//!
//! ```text
//! common block of a part: 1 u8
//! block of a key group:   key · unused u32 · count u32 · row     for each key; count is 0 for a deleted one
//! ```
//! A part with another common block is in the format of [`super::top::TopN`], which earlier releases wrote for bounded tables.

mod key_changes;
mod rows;
#[cfg(test)]
mod tests;
mod upserts;

use arrow_array::RecordBatch;
use arrow_select::filter::filter_record_batch;

pub(crate) use self::key_changes::KeyChanges;
pub(crate) use self::rows::LastRows;
pub(crate) use self::upserts::{Stored, Upserts};
use crate::batch::{END, EventTime, ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
use crate::operator::{Fault, Operator, Output};
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::groups::RowFormat;
use crate::operators::restored::corrupt_state;
use crate::operators::ttl::UNKNOWN;
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// The version of the state.
const FORMAT: u8 = 1;
/// The batches that are given out before other operators have their turn.
const TURN_BATCHES: usize = 32;

/// Gives the changes of a table at the end of each epoch, or its rows at the end of the input.
#[derive(Debug)]
pub(crate) struct Latest {
    schema: SchemaRef,
    format: RowFormat,
    rows: LastRows,
    /// The keys that changed in this epoch, each with the record that was last given out for it.
    pending: Vec<(u32, Option<u32>)>,
    is_pending: Vec<bool>,
    /// Whether the restored rows were never given out.
    is_unsent: bool,
    /// Whether the final rows were given out, so that a restart must not find them.
    is_emitted: bool,
}

fn defect(error: arrow_schema::ArrowError) -> Fault {
    Fault(error.to_string())
}

impl Latest {
    /// An operator that gives rows of `schema`: as changes if that has [`changes::OPERATION`].
    pub(crate) fn new(schema: SchemaRef, keys: &[usize]) -> Latest {
        let plain = changes::without(&schema);
        Latest {
            schema,
            format: RowFormat::new(plain.fields().iter().map(|field| (field.data_type().clone(), false))),
            rows: LastRows::new(&plain, keys),
            pending: Vec::new(),
            is_pending: Vec::new(),
            is_unsent: false,
            is_emitted: false,
        }
    }

    fn retracts(&self) -> bool {
        changes::are_in(&self.schema)
    }

    /// Marks all restored rows as pending, before anything else changes.
    fn queue_unsent(&mut self) {
        if std::mem::take(&mut self.is_unsent) {
            self.pending = self.rows.all_slots().map(|slot| (slot, None)).collect();
            self.is_pending = vec![true; self.pending.len()];
        }
    }

    /// Gives the retraction and the new row of each key next to each other, unless they are equal.
    fn give_changes(&self, keys: &[(u32, Option<u32>)], output: &mut Output) -> Result<(), Fault> {
        let (mut records, mut operations, mut updates) = (Vec::new(), Vec::new(), Vec::new());
        for &(slot, old) in keys {
            let new = self.rows.row_of(slot);
            updates.extend(old.and(new).map(|_| records.len()));
            records.extend(old.into_iter().chain(new));
            operations.extend(old.map(|_| DELETE).into_iter().chain(new.map(|_| INSERT)));
        }
        if records.is_empty() {
            return Ok(());
        }
        let columns = self.rows.columns(records.into_iter());
        let mut differs = vec![true; operations.len()];
        if !updates.is_empty() {
            let bytes = self.format.rows(&columns);
            for old in updates {
                differs[old..old + 2].fill(bytes.row(old) != bytes.row(old + 1));
            }
        }
        let batch = changes::batch(&self.schema, columns, operations).map_err(defect)?;
        output.give(filter_record_batch(&batch, &differs.into()).map_err(defect)?);
        Ok(())
    }

    /// Removes the keys of a block of a snapshot, and returns the rows that they have there.
    fn read_block<'a>(&mut self, block: &'a [u8], is_of_top: bool) -> Option<Vec<&'a [u8]>> {
        // That format has the bounds of a window before all keys, and nothing behind each.
        let (before_all, behind_each) = if is_of_top { (16, 0) } else { (0, 4) };
        let (mut reader, mut rows) = (Reader(block), Vec::new());
        reader.take(before_all)?;
        while !reader.is_empty() {
            self.rows.restore_key(&mut reader)?;
            reader.take(behind_each)?;
            for _ in 0..reader.u32()? {
                rows.push(reader.bytes()?);
            }
        }
        Some(rows)
    }

    /// Removes the rows that an earlier release had given out at the end of the input, and kept in its state.
    fn forget_emitted(&mut self, part: &Part<'_>) -> Result<(), Fault> {
        let mut floors = None;
        RestoredWatermarks::restore(&mut floors, part)?;
        if let Some(floors) = floors.filter(|floors| floors.highest() == END) {
            for slot in self.rows.all_slots() {
                if floors.of(self.rows.keys().hash(slot as usize)) == END {
                    self.rows.forget(slot);
                }
            }
        }
        Ok(())
    }
}

impl Operator for Latest {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
        if !self.retracts() {
            self.rows.apply(Upserts::new(batch), output, |_, _| {})?;
            return self.rows.compact();
        }
        self.queue_unsent();
        let (pending, is_pending) = (&mut self.pending, &mut self.is_pending);
        self.rows.apply(Upserts::new(batch), output, |slot, old| {
            is_pending.resize(is_pending.len().max(slot as usize + 1), false);
            if !std::mem::replace(&mut is_pending[slot as usize], true) {
                pending.push((slot, old));
            }
        })
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), Fault> {
        if watermark < END || self.retracts() {
            return Ok(());
        }
        let slots: Vec<u32> = self.rows.all_slots().filter(|slot| self.rows.has_row(*slot)).collect();
        for slots in slots.chunks(ROWS_MAX) {
            output.give(self.rows.batch(slots)?);
        }
        self.rows.clear();
        self.is_emitted = true;
        Ok(())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), Fault> {
        self.queue_unsent();
        let from = self.pending.len().saturating_sub(TURN_BATCHES * ROWS_MAX / 2);
        let keys = self.pending.split_off(from);
        keys.iter()
            .for_each(|(slot, _)| self.is_pending[*slot as usize] = false);
        for keys in keys.chunks(ROWS_MAX / 2) {
            self.give_changes(keys, output)?;
        }
        // Pending keys refer to replaced records.
        match self.pending.is_empty() {
            true => self.rows.compact(),
            false => Ok(()),
        }
    }

    fn is_ending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The final rows are of all times.
    fn watermark_delay_ms(&self) -> i64 {
        if self.retracts() { 0 } else { i64::MAX }
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), Fault> {
        if std::mem::take(&mut self.is_emitted) {
            writer.replace();
        }
        let slots = self.rows.unsaved(writer.is_base());
        if slots.is_empty() && !writer.is_base() {
            return Ok(());
        }
        writer.for_owners(|bytes| bytes.push(FORMAT));
        for slots in slots.chunks(ROWS_MAX) {
            let numbers: Vec<u32> = slots.iter().map(|(_, slot)| *slot).collect();
            let rows = self.format.rows(&self.rows.newest(&numbers));
            let mut rows = rows.iter();
            for slots in slots.chunk_by(|(one, _), (other, _)| one == other) {
                writer.block(slots[0].0, |bytes| {
                    for (&(_, slot), row) in slots.iter().zip(&mut rows) {
                        self.rows.keys().put(slot as usize, bytes);
                        bytes.extend_from_slice(&UNKNOWN.to_le_bytes());
                        bytes.extend_from_slice(&u32::from(self.rows.has_row(slot)).to_le_bytes());
                        if self.rows.has_row(slot) {
                            put_bytes(bytes, row.as_ref());
                        }
                    }
                });
            }
        }
        self.rows.mark_saved();
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), Fault> {
        let is_of_top = part.common.iter().any(|block| block.len() != 1);
        if !is_of_top && part.common.iter().any(|block| **block != [FORMAT]) {
            return Err(Fault("its snapshot is of a later version".to_owned()));
        }
        for (_, block) in &part.blocks {
            let rows = self.read_block(block, is_of_top).ok_or_else(corrupt_state)?;
            for rows in rows.chunks(ROWS_MAX) {
                let columns = self.format.columns(rows.iter().copied());
                let rows = RecordBatch::try_new(changes::without(&self.schema), columns);
                self.rows.restore(rows.map_err(defect)?, false);
            }
        }
        if is_of_top && self.retracts() {
            self.is_unsent = true;
        } else if is_of_top {
            self.forget_emitted(part)?;
        }
        self.rows.compact()
    }

    fn state_bytes(&self) -> usize {
        self.rows.bytes() + self.is_pending.capacity()
    }
}

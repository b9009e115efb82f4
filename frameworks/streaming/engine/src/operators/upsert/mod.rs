//! Upsert materialization: keeps the last row of each key, and turns upserts (records that replace or delete the row of
//! their key) into a changelog of insertions and retractions.
//!
//! [`UpsertMaterializer`] is the operator. [`LastRows`] stores its rows, and [`Upserts`] interprets a batch of records.
//! Lookup joins use both of these too, and temporal joins use [`Upserts`].
//!
//! A snapshot has one common block, and blocks for each key group:
//!
//! ```text
//! common block:    format version u8 (1)
//! key group block: for each key, key · unused u32 · count u32 · row (count 0 and no row if deleted)
//! ```
//! If the common block is not this version byte, the state is in the format of [`super::top::TopN`], which earlier
//! releases wrote for bounded tables.

mod key_changes;
mod last_rows;
mod replay;
mod stored_columns;
#[cfg(test)]
mod tests;
mod upserts;

use arrow_array::RecordBatch;
use arrow_select::filter::filter_record_batch;

pub(crate) use self::key_changes::KeyChanges;
pub(crate) use self::last_rows::LastRows;
use self::replay::Replay;
pub(crate) use self::replay::{REPLAY_PORT, ReplayProgress};
pub(crate) use self::stored_columns::StoredColumns;
pub(crate) use self::upserts::{RowStore, Upserts};
use crate::batch::{END, EventTime, ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::groups::RowFormat;
use crate::operators::restore::{check_version, corrupt_state};
use crate::operators::ttl::UNKNOWN;
use crate::operators::{Operator, OperatorError, Output};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// The version of the state format.
const FORMAT_VERSION: u8 = 1;
/// The number of batches to emit before yielding to other operators.
const BATCHES_PER_CALL: usize = 32;

/// Emits the changes of a table before each snapshot (at the end of each *epoch*), or its final rows at the end of the
/// input.
#[derive(Debug)]
pub(crate) struct UpsertMaterializer {
    schema: SchemaRef,
    format: RowFormat,
    rows: LastRows,
    /// The keys that changed in this epoch: the slot of each key, and the index of the record that was last emitted
    /// for it.
    pending: Vec<(u32, Option<u32>)>,
    is_pending: Vec<bool>,
    /// True if the restored rows were never emitted.
    has_unemitted_rows: bool,
    /// True once the final rows are emitted. The next snapshot then drops them.
    is_emitted: bool,
    stored: StoredColumns,
    replay: Option<Replay>,
}

impl UpsertMaterializer {
    /// Creates the operator. It emits a changelog if `schema` has [`changes::OPERATION`].
    pub(crate) fn new(schema: SchemaRef, keys: &[usize]) -> UpsertMaterializer {
        let row_schema = changes::without(&schema);
        UpsertMaterializer {
            schema,
            format: RowFormat::for_schema(&row_schema),
            rows: LastRows::new(&row_schema, keys),
            pending: Vec::new(),
            is_pending: Vec::new(),
            has_unemitted_rows: false,
            is_emitted: false,
            stored: StoredColumns::unchanged(&row_schema),
            replay: None,
        }
    }

    /// Declares the columns of the rows in the snapshot.
    pub(crate) fn restoring(self, stored: StoredColumns) -> UpsertMaterializer {
        UpsertMaterializer { stored, ..self }
    }

    /// Makes [`REPLAY_PORT`] emit all rows at the end of the first epoch, and their changes in later epochs.
    pub(crate) fn replaying(self, progress: ReplayProgress) -> UpsertMaterializer {
        let replay = Some(Replay::new(progress));
        UpsertMaterializer { replay, ..self }
    }

    fn retracts(&self) -> bool {
        changes::has_operation_column(&self.schema)
    }

    /// Marks all restored rows as pending, before anything else changes.
    fn queue_unemitted_rows(&mut self) {
        if std::mem::take(&mut self.has_unemitted_rows) {
            self.pending = self.rows.all_slots().map(|slot| (slot, None)).collect();
            self.is_pending = vec![true; self.pending.len()];
        }
    }

    /// For each key, emits the retraction of its old row directly followed by its new row. Emits nothing if the two
    /// rows are equal.
    fn emit_changes(&self, keys: &[(u32, Option<u32>)], output: &mut Output) -> Result<(), OperatorError> {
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
        let batch = changes::batch(&self.schema, columns, operations)?;
        let batch = filter_record_batch(&batch, &differs.into())?;
        if self.replay.as_ref().is_some_and(Replay::is_complete) {
            output.emit_to(REPLAY_PORT, batch.clone());
        }
        output.emit(batch);
        Ok(())
    }

    /// Reads a snapshot block: removes the current rows of its keys, and returns their stored rows.
    fn read_block<'a>(&mut self, block: &'a [u8], is_top_n_format: bool) -> Option<Vec<&'a [u8]>> {
        // The top-N format has window bounds before the keys, and no unused field after each key.
        let (header_bytes, key_padding) = if is_top_n_format { (16, 0) } else { (0, 4) };
        let (mut reader, mut rows) = (Reader(block), Vec::new());
        reader.take(header_bytes)?;
        while !reader.is_empty() {
            self.rows.restore_key(&mut reader)?;
            reader.take(key_padding)?;
            for _ in 0..reader.u32()? {
                rows.push(reader.bytes()?);
            }
        }
        Some(rows)
    }

    /// Removes the rows that an earlier release emitted at the end of the input, but kept in its state.
    fn evict_emitted(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let mut restored_watermarks = RestoredWatermarks::default();
        restored_watermarks.restore(part)?;
        if restored_watermarks.highest() == END {
            for slot in self.rows.all_slots() {
                if restored_watermarks.for_hash(self.rows.keys().hash(slot as usize)) == END {
                    self.rows.evict(slot);
                }
            }
        }
        Ok(())
    }
}

/// Records the row that was last emitted for a key, at the key's first change in an epoch.
fn queue_change(pending: &mut Vec<(u32, Option<u32>)>, is_pending: &mut Vec<bool>, slot: u32, old: Option<u32>) {
    is_pending.resize(is_pending.len().max(slot as usize + 1), false);
    if !std::mem::replace(&mut is_pending[slot as usize], true) {
        pending.push((slot, old));
    }
}

impl Operator for UpsertMaterializer {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if !self.retracts() {
            self.rows.apply(Upserts::new(batch), output, |_, _| {})?;
            return self.rows.compact();
        }
        self.queue_unemitted_rows();
        let (pending, is_pending) = (&mut self.pending, &mut self.is_pending);
        self.rows.apply(Upserts::new(batch), output, |slot, old| {
            queue_change(pending, is_pending, slot, old);
        })
    }

    fn truncate(&mut self, _: usize) {
        if self.retracts() {
            self.queue_unemitted_rows();
            for slot in self.rows.all_slots().filter(|slot| self.rows.has_row(*slot)) {
                queue_change(&mut self.pending, &mut self.is_pending, slot, self.rows.row_of(slot));
            }
        }
        self.rows.truncate();
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        if watermark < END || self.retracts() {
            return Ok(());
        }
        let slots: Vec<u32> = self.rows.all_slots().filter(|slot| self.rows.has_row(*slot)).collect();
        for slots in slots.chunks(ROWS_MAX) {
            output.emit(self.rows.batch(slots)?);
        }
        self.rows.clear();
        self.is_emitted = true;
        Ok(())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        self.queue_unemitted_rows();
        let from = self.pending.len().saturating_sub(BATCHES_PER_CALL * ROWS_MAX / 2);
        let keys = self.pending.split_off(from);
        if from == 0 {
            self.pending = Vec::new();
        }
        keys.iter()
            .for_each(|(slot, _)| self.is_pending[*slot as usize] = false);
        for keys in keys.chunks(ROWS_MAX / 2) {
            self.emit_changes(keys, output)?;
        }
        // Pending keys refer to replaced records.
        if !self.pending.is_empty() {
            return Ok(());
        }
        self.rows.compact()?;
        match &mut self.replay {
            Some(replay) => replay.advance(&self.rows, &self.schema, output),
            None => Ok(()),
        }
    }

    fn is_ending(&self) -> bool {
        !self.pending.is_empty() || self.replay.as_ref().is_some_and(Replay::is_running)
    }

    fn tells_late(&self) -> bool {
        false
    }

    /// The final rows can have any event time.
    fn watermark_delay_ms(&self) -> i64 {
        if self.retracts() { 0 } else { i64::MAX }
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        if std::mem::take(&mut self.is_emitted) {
            writer.force_base();
        }
        let slots = self.rows.slots_to_snapshot(writer.is_base());
        if slots.is_empty() && !writer.is_base() {
            return Ok(());
        }
        writer.header(|bytes| bytes.push(FORMAT_VERSION));
        for slots in slots.chunks(ROWS_MAX) {
            let rows = self.format.rows(&self.rows.newest(slots));
            let mut rows = rows.iter();
            self.rows.write(writer, slots, |has_row, bytes| {
                bytes.extend_from_slice(&UNKNOWN.to_le_bytes());
                bytes.extend_from_slice(&u32::from(has_row).to_le_bytes());
                if let Some(row) = rows.next().filter(|_| has_row) {
                    put_bytes(bytes, row.as_ref());
                }
            });
        }
        self.rows.finish_snapshot()?;
        if self.is_pending.len() > self.rows.keys().len() {
            self.is_pending = Vec::new();
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let is_top_n_format = check_version(part, FORMAT_VERSION)?;
        let format = RowFormat::for_schema(&self.stored.schema);
        for (_, block) in &part.blocks {
            let rows = self.read_block(block, is_top_n_format).ok_or_else(corrupt_state)?;
            for rows in rows.chunks(ROWS_MAX) {
                let columns = format.columns(rows.iter().copied());
                self.rows.restore(&self.stored, &columns, false)?;
            }
        }
        if is_top_n_format && self.retracts() {
            self.has_unemitted_rows = true;
        } else if is_top_n_format {
            self.evict_emitted(part)?;
        }
        self.rows.compact()
    }

    fn continue_snapshot(&mut self) -> bool {
        !self.has_unemitted_rows && self.stored.is_unchanged() && self.rows.finish_snapshot().is_ok()
    }

    fn state_bytes(&self) -> usize {
        self.rows.bytes() + self.is_pending.capacity()
    }

    fn state_entries(&self) -> usize {
        self.rows.entries()
    }
}

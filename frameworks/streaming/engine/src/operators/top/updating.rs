//! Top-N without a window. Its output is a changelog: before each snapshot (at the end of each *epoch*), it retracts
//! the rows that left the first N of their partition, and inserts those that entered.
//!
//! A snapshot has one common block, and blocks for each key group:
//!
//! ```text
//! common block:    format version u8 (1)
//!                  (a block that is not 1 byte long is the legacy format, whose rows were not emitted yet)
//! key group block: with append-only input, for each partition, key · update time u32 · count u32 · rows
//!                  (a deleted partition has no rows; if N is large, a delta has version 2 and only the added rows)
//!                  with changelog input, for each row, row · count i32
//! ```

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};

use super::partitions::SortedPartitions;
use super::{ADDED_ROWS_VERSION, REWRITTEN_ROWS_MAX, rows_of_slot};
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
#[allow(deprecated)]
pub use crate::deprecated::Which;
use crate::key;
use crate::operators::batches::{columns_of, types_of};
use crate::operators::groups::{RowFormat, in_schema_order};
use crate::operators::keyed::Keyed;
use crate::operators::restore::{check_version, corrupt_state};
use crate::operators::snapshot::write_rows;
use crate::operators::ttl::{DELETED, Expiry, UNKNOWN};
use crate::operators::upsert::UpsertMaterializer;
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::Descending;
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// The version of the state format.
const FORMAT_VERSION: u8 = 1;
/// The number of rows to emit before yielding to other operators.
const ROWS_PER_CALL: usize = 32 * ROWS_MAX;

/// The rows of a partition that a top-N keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopSelection {
    /// The first N rows in sort order.
    First(usize),
    /// Keep-last deduplication. A retraction with the same partition key deletes the row, even if other columns differ.
    Last,
}

/// Maintains the first rows of each partition, and emits their changes.
#[derive(Debug)]
pub struct UpdatingTop {
    schema: SchemaRef,
    partition: Vec<usize>,
    limit: usize,
    /// Set only for [`TopSelection::Last`]. `UpdatingTop` then forwards all calls to this field.
    upserts: Option<Box<UpsertMaterializer>>,
    with_row_number: bool,
    /// The operation column, if the input is a changelog.
    operation: Option<usize>,
    format: RowFormat,
    /// The column order of `format`.
    columns: Vec<usize>,
    groups: Keyed,
    sorted: SortedPartitions,
    /// The changed partitions, with their previously emitted rows.
    previous_results: Vec<(u32, Vec<Box<[u8]>>)>,
    /// The rows whose count changed since the last snapshot. Used only for changelog input, and if N is large.
    dirty_rows: Vec<(u32, Box<[u8]>)>,
    /// True if the restored partitions were never emitted, because an older version emitted only at the end of the
    /// input.
    has_unemitted: bool,
    /// The slots and rows of this epoch's retractions that came before their insertions.
    early_retractions: Vec<(u32, Box<[u8]>)>,
    expiry: Option<Expiry>,
    /// The partitions whose update time changed since the last snapshot.
    refreshed: Vec<u32>,
}

// `UpdatingTop` had these auto traits in earlier releases. Its field `upserts` lacks them, so they are implemented
// explicitly for compatibility.
impl std::panic::UnwindSafe for UpdatingTop {}
impl std::panic::RefUnwindSafe for UpdatingTop {}

impl UpdatingTop {
    /// Creates the operator. `schema` has the columns of `input`, then the row number if `with_row_number` is set, then
    /// the operation column. For append-only input, a partition expires `ttl_ms` after its last row.
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        partition: &[usize],
        order: &[(usize, Descending)],
        selection: TopSelection,
        with_row_number: bool,
        ttl_ms: Option<i64>,
    ) -> UpdatingTop {
        let operation = changes::has_operation_column(input).then(|| input.fields().len() - 1);
        let width = operation.unwrap_or(input.fields().len());
        let (format, columns) = RowFormat::sorted(input, order, width);
        let (limit, upserts) = match selection {
            TopSelection::First(limit) => (limit, None),
            TopSelection::Last => (
                1,
                Some(Box::new(UpsertMaterializer::new(Arc::clone(&schema), partition))),
            ),
        };
        UpdatingTop {
            schema,
            partition: partition.to_vec(),
            groups: Keyed::new(&types_of(input, partition)),
            limit,
            upserts,
            with_row_number,
            sorted: match operation {
                Some(_) => SortedPartitions::all(),
                None => SortedPartitions::first(limit),
            },
            operation,
            format,
            columns,
            previous_results: Vec::new(),
            dirty_rows: Vec::new(),
            early_retractions: Vec::new(),
            has_unemitted: false,
            expiry: ttl_ms.map(Expiry::new),
            refreshed: Vec::new(),
        }
    }

    fn keeps_all(&self) -> bool {
        matches!(self.sorted, SortedPartitions::All { .. })
    }

    /// Returns true if a delta has only the rows that were added to a partition of append-only input.
    fn writes_added_rows(&self) -> bool {
        !self.keeps_all() && self.limit > REWRITTEN_ROWS_MAX
    }

    /// Releases the slots of empty partitions, if there are many. Their deletion must be in a snapshot.
    fn compact(&mut self) {
        if self.previous_results.is_empty()
            && let Some(compaction) = self.groups.compact(|_, slot| self.sorted.len(slot as usize) > 0)
        {
            self.sorted.compact(&compaction);
        }
    }

    /// Saves the previously emitted rows of a partition, at its first change in this epoch.
    fn save_previous(&mut self, slot: u32) {
        if self.groups.mark(slot) {
            let before = self.sorted.first_rows(slot as usize, self.limit);
            let before = before.into_iter().map(Into::into).collect();
            self.previous_results.push((slot, before));
        }
    }

    fn add_row(&mut self, slot: u32, row: &[u8], sign: i32) {
        if self.keeps_all() {
            self.save_previous(slot);
            self.sorted.add(slot as usize, row, sign);
            if sign < 0 && self.sorted.multiplicity(slot as usize, row) < 0 {
                self.early_retractions.push((slot, row.into()));
            }
            self.dirty_rows.push((slot, row.into()));
        } else if self.sorted.admits(slot as usize, row) {
            self.save_previous(slot);
            self.sorted.add(slot as usize, row, 1);
        }
    }

    fn report_unmatched(&mut self, output: &mut Output) {
        let mut unmatched = std::mem::take(&mut self.early_retractions);
        unmatched.retain(|(slot, row)| self.sorted.multiplicity(*slot as usize, row) < 0);
        if let Some((_, first)) = unmatched.first() {
            let values = self.format.columns(std::iter::once(&**first));
            output.count_unmatched(unmatched.len(), &in_schema_order(&self.columns, values));
        }
    }

    fn expire(&mut self) {
        for slot in self.groups.expired(self.expiry.as_mut()) {
            self.groups.set_time(slot, DELETED);
            self.save_previous(slot);
            self.sorted.clear(slot as usize);
        }
    }

    /// Emits (row, row number, operation) triples.
    fn emit(&self, rows: &[(&[u8], i64, i8)], output: &mut Output) -> Result<(), OperatorError> {
        let values = self.format.columns(rows.iter().map(|(row, ..)| *row));
        let mut columns = in_schema_order(&self.columns, values);
        if self.with_row_number {
            let numbers = rows.iter().map(|(_, row_number, _)| *row_number);
            columns.push(Arc::new(Int64Array::from_iter_values(numbers)));
        }
        let operations = rows.iter().map(|(.., operation)| *operation).collect();
        output.emit(changes::batch(&self.schema, columns, operations)?);
        Ok(())
    }

    /// Looks up the partition of each encoded row.
    fn slots_of(&mut self, rows: &[&[u8]]) -> Result<Vec<u32>, OperatorError> {
        let columns = self.format.columns(rows.iter().copied());
        let index = |column: &usize| self.columns.iter().position(|stored| stored == column);
        let keys: Vec<ArrayRef> = self
            .partition
            .iter()
            .filter_map(index)
            .map(|index| Arc::clone(&columns[index]))
            .collect();
        let mut hashes = Vec::new();
        key::hashes_of(&keys, rows.len(), &mut hashes);
        let slots = self.groups.locate_hashed(&keys, &hashes);
        self.sorted.resize(self.groups.len());
        Ok(slots)
    }

    /// Deserializes a partition, whose rows replace the current ones unless they are `only_added`.
    fn deserialize(&mut self, reader: &mut Reader<'_>, is_old_format: bool, only_added: bool) -> Option<()> {
        let slot = self.groups.restore_key(reader)? as usize;
        self.sorted.resize(self.groups.len());
        let updated_at = if is_old_format { UNKNOWN } else { reader.u32()? };
        self.groups.set_time(slot as u32, updated_at);
        if !only_added || updated_at == DELETED {
            self.sorted.clear(slot);
        }
        for _ in 0..reader.u32()? {
            let row = reader.bytes()?;
            if self.sorted.admits(slot, row) {
                self.sorted.add(slot, row, 1);
            }
        }
        Some(())
    }

    fn write_partitions(&mut self, only_added: bool, writer: &mut Writer) {
        let mut added = std::mem::take(&mut self.dirty_rows);
        added.sort_by_key(|(slot, _)| *slot);
        let slots = self
            .groups
            .slots_to_write(writer.is_base(), |_, slot| self.sorted.len(slot as usize) > 0);
        self.groups.write(writer, &slots, &[], |groups, slot, bytes| {
            let rows = match only_added {
                true => rows_of_slot(&added, slot).collect(),
                false => self.sorted.first_rows(slot as usize, usize::MAX),
            };
            bytes.extend_from_slice(&groups.time(slot).to_le_bytes());
            bytes.extend_from_slice(&(rows.len() as u32).to_le_bytes());
            rows.into_iter().for_each(|row| put_bytes(bytes, row));
        });
    }

    fn write_all_rows(&mut self, writer: &mut Writer) {
        self.groups.take_changed();
        let dirty_rows = std::mem::take(&mut self.dirty_rows);
        let mut rows: Vec<(u32, &[u8], i32)> = match writer.is_base() {
            true => self.sorted.rows(),
            false => {
                let multiplicity = |slot: u32, row: &[u8]| self.sorted.multiplicity(slot as usize, row);
                dirty_rows
                    .iter()
                    .map(|(slot, row)| (*slot, &**row, multiplicity(*slot, row)))
                    .collect()
            }
        };
        rows.sort_unstable();
        rows.dedup();
        let group_of = |index: &u32| key::group(self.groups.keys().hash(rows[*index as usize].0 as usize));
        write_rows(writer, rows.len(), group_of, &[], |index, bytes| {
            let (_, row, multiplicity) = rows[index];
            put_bytes(bytes, row);
            bytes.extend_from_slice(&multiplicity.to_le_bytes());
        });
    }

    fn read_all_rows(&mut self, block: &[u8]) -> Result<(), OperatorError> {
        let mut reader = Reader(block);
        let mut read = Vec::new();
        while !reader.is_empty() {
            let row = reader.bytes().zip(reader.u32());
            read.push(row.ok_or_else(corrupt_state)?);
        }
        for read in read.chunks(ROWS_MAX) {
            let rows: Vec<&[u8]> = read.iter().map(|(row, _)| *row).collect();
            for (slot, (row, multiplicity)) in self.slots_of(&rows)?.into_iter().zip(read) {
                let delta = *multiplicity as i32 - self.sorted.multiplicity(slot as usize, row);
                if delta != 0 {
                    self.sorted.add(slot as usize, row, delta);
                }
            }
        }
        Ok(())
    }
}

/// Computes the changelog between two results of a partition. With row numbers, a row that moves is retracted and
/// inserted again.
fn diff_results<'a>(
    before: &'a [Box<[u8]>],
    after: &[&'a [u8]],
    with_row_number: bool,
    into: &mut Vec<(&'a [u8], i64, i8)>,
) {
    if with_row_number {
        for index in 0..before.len().max(after.len()) {
            let (old, new) = (before.get(index).map(|row| &**row), after.get(index).copied());
            if old != new {
                into.extend(old.map(|row| (row, index as i64 + 1, DELETE)));
                into.extend(new.map(|row| (row, index as i64 + 1, INSERT)));
            }
        }
        return;
    }
    let (mut old, mut new) = (
        before.iter().map(|row| &**row).peekable(),
        after.iter().copied().peekable(),
    );
    let mut insertions = Vec::new();
    loop {
        match (old.peek(), new.peek()) {
            (None, None) => break,
            (Some(old_row), Some(new_row)) if old_row == new_row => {
                old.next();
                new.next();
            }
            (Some(old_row), new_row) if new_row.is_none_or(|new_row| old_row < new_row) => {
                into.extend(old.next().map(|row| (row, 0, DELETE)));
            }
            _ => insertions.extend(new.next().map(|row| (row, 0, INSERT))),
        }
    }
    into.append(&mut insertions);
}

impl Operator for UpdatingTop {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if let Some(upserts) = &mut self.upserts {
            return upserts.batch(0, batch, output);
        }
        if batch.num_rows() == 0 || self.limit == 0 {
            return Ok(());
        }
        let columns = columns_of(&batch, &self.columns);
        let operations = self
            .operation
            .map(|column| batch.column(column).as_primitive::<Int8Type>());
        let slots = self.groups.locate(&batch, &self.partition);
        self.sorted.resize(self.groups.len());
        let rows = self.format.rows(&columns);
        let legacy_rows = operations.and_then(|_| self.format.legacy_rows(&columns));
        for (index, (row, &slot)) in rows.iter().zip(&slots).enumerate() {
            let sign = operations.map_or(1, |operations| i32::from(operations.value(index).signum()));
            // A retraction must also find a row that an earlier release has stored.
            let legacy = legacy_rows.as_ref().map(|rows| rows.row(index));
            let legacy = legacy.filter(|old| *old != row && self.sorted.multiplicity(slot as usize, old.data()) != 0);
            self.add_row(slot, legacy.unwrap_or(row).data(), sign);
        }
        let now = self.expiry.as_ref().map_or(UNKNOWN, Expiry::now);
        self.refreshed
            .extend(slots.into_iter().filter(|slot| self.groups.set_time(*slot, now)));
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, OperatorError> {
        Ok(self.expiry.as_mut().map(|expiry| expiry.clock(now_ms)))
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        if let Some(upserts) = &mut self.upserts {
            return upserts.end_epoch(output);
        }
        self.report_unmatched(output);
        self.expire();
        if std::mem::take(&mut self.has_unemitted) {
            self.previous_results = (0..self.groups.len() as u32).map(|slot| (slot, Vec::new())).collect();
        }
        let mut emitted = 0;
        while emitted < ROWS_PER_CALL && !self.previous_results.is_empty() {
            let from = self.previous_results.len() - self.previous_results.len().min(ROWS_MAX.div_ceil(self.limit));
            let previous_results = self.previous_results.split_off(from);
            let mut rows = Vec::new();
            for (slot, before) in &previous_results {
                let after = self.sorted.first_rows(*slot as usize, self.limit);
                diff_results(before, &after, self.with_row_number, &mut rows);
                if self.writes_added_rows() {
                    let mut changes = Vec::new();
                    diff_results(before, &after, false, &mut changes);
                    let added = changes.into_iter().filter(|(.., operation)| *operation == INSERT);
                    self.dirty_rows.extend(added.map(|(row, ..)| (*slot, row.into())));
                }
            }
            emitted += rows.len().max(previous_results.len());
            if !rows.is_empty() {
                self.emit(&rows, output)?;
            }
        }
        Ok(())
    }

    fn is_ending(&self) -> bool {
        !self.previous_results.is_empty() || self.upserts.as_ref().is_some_and(|upserts| upserts.is_ending())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        if let Some(upserts) = &mut self.upserts {
            return upserts.snapshot(writer);
        }
        self.groups.mark_all(&std::mem::take(&mut self.refreshed));
        let only_added = self.writes_added_rows() && !writer.is_base();
        let version = if only_added { ADDED_ROWS_VERSION } else { FORMAT_VERSION };
        self.groups.write_version(writer, version);
        if self.keeps_all() {
            self.write_all_rows(writer);
        } else {
            self.write_partitions(only_added, writer);
        }
        self.compact();
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        if let Some(upserts) = &mut self.upserts {
            return upserts.restore(part);
        }
        let only_added = part.common.iter().any(|block| **block == [ADDED_ROWS_VERSION]);
        let is_old_format = !only_added && check_version(part, FORMAT_VERSION)?;
        self.has_unemitted |= is_old_format;
        for (_, block) in &part.blocks {
            if self.keeps_all() {
                self.read_all_rows(block)?;
                continue;
            }
            let mut reader = Reader(block);
            if is_old_format {
                // Skip the bounds of the only window.
                reader.take(16).ok_or_else(corrupt_state)?;
            }
            while !reader.is_empty() {
                self.deserialize(&mut reader, is_old_format, only_added)
                    .ok_or_else(corrupt_state)?;
            }
        }
        Ok(())
    }

    fn continue_snapshot(&mut self) -> bool {
        !self.has_unemitted && self.upserts.as_mut().is_none_or(|upserts| upserts.continue_snapshot())
    }

    fn state_bytes(&self) -> usize {
        let upserts = self.upserts.as_ref().map_or(0, |upserts| upserts.state_bytes());
        upserts + self.groups.bytes() + self.sorted.bytes()
    }

    fn state_entries(&self) -> usize {
        let upserts = self.upserts.iter().map(|upserts| upserts.state_entries());
        (0..self.groups.len())
            .map(|slot| 1 + self.sorted.len(slot))
            .chain(upserts)
            .sum()
    }
}

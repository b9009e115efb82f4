//! Top-N without a window, which emits a changelog of the first rows of each partition at the end of each epoch.
//!
//! The stored state is:
//!
//! ```text
//! common block:    format version u8 (1)
//!                  (any other length: an older format, from when results were emitted only at the end)
//! key group block: with append-only input, for each partition, key · update time u32 · count u32 · rows
//!                  (a deleted partition has no rows)
//!                  with changelog input, for each row, row · count i32
//! ```

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};

use super::partitions::SortedPartitions;
use crate::batch::{DataType, ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
use crate::key;
use crate::operators::aggregate::pane::sort_by_group;
use crate::operators::groups::{Groups, RowFormat, in_schema_order, sort_columns};
use crate::operators::restore::corrupt_state;
use crate::operators::ttl::{DELETED, Expiry, UNKNOWN};
use crate::operators::upsert::UpsertMaterializer;
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::Descending;
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// The version of the state format.
const FORMAT: u8 = 1;
/// The number of rows to emit before yielding to other operators.
const ROWS_PER_CALL: usize = 32 * ROWS_MAX;

/// The rows of a partition that a top-N keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopSelection {
    /// The first N rows in sort order.
    First(usize),
    /// The last row that arrived. Any retraction deletes it, regardless of its columns.
    Last,
}

/// Maintains the first rows of each partition, and emits their changes.
#[derive(Debug)]
pub struct UpdatingTop {
    schema: SchemaRef,
    partition: Vec<usize>,
    most: usize,
    /// The delegate for [`TopSelection::Last`].
    upserts: Option<Box<UpsertMaterializer>>,
    number: bool,
    /// The operation column, if the input is a changelog.
    operation: Option<usize>,
    format: RowFormat,
    /// The column order of `format`.
    columns: Vec<usize>,
    groups: Groups,
    kept: SortedPartitions,
    /// The partitions that changed since the last snapshot.
    changed: Vec<bool>,
    /// The changed partitions, with their previously emitted rows.
    previous_results: Vec<(u32, Vec<Box<[u8]>>)>,
    /// The rows whose count changed since the last snapshot, if all rows are stored.
    unwritten: Vec<(u32, Box<[u8]>)>,
    /// True if the restored partitions were never emitted.
    has_unemitted: bool,
    expiry: Option<Expiry>,
    touched: Vec<u32>,
    hashes: Vec<u64>,
    slots: Vec<u32>,
}

// The released API has these auto traits, which the delegate lacks.
impl std::panic::UnwindSafe for UpdatingTop {}
impl std::panic::RefUnwindSafe for UpdatingTop {}

impl UpdatingTop {
    /// Creates the operator. `schema` has the columns of `input`, with `number` the row number, and the operation
    /// column. For append-only input, a partition expires `ttl_ms` after its last row.
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        partition: &[usize],
        order: &[(usize, Descending)],
        which: TopSelection,
        number: bool,
        ttl_ms: Option<i64>,
    ) -> UpdatingTop {
        let operation = changes::are_in(input).then(|| input.fields().len() - 1);
        let width = operation.unwrap_or(input.fields().len());
        let data_type = |column: usize| input.field(column).data_type().clone();
        let columns = sort_columns(order, width);
        let types = columns
            .iter()
            .map(|&(column, descending)| (data_type(column), descending));
        let format = RowFormat::new(types);
        let key_types: Vec<DataType> = partition.iter().map(|&column| data_type(column)).collect();
        let (most, upserts) = match which {
            TopSelection::First(most) => (most, None),
            TopSelection::Last => (
                1,
                Some(Box::new(UpsertMaterializer::new(Arc::clone(&schema), partition))),
            ),
        };
        UpdatingTop {
            schema,
            partition: partition.to_vec(),
            groups: Groups::new(&key_types),
            most,
            upserts,
            number,
            kept: match operation {
                Some(_) => SortedPartitions::all(),
                None => SortedPartitions::first(most),
            },
            operation,
            format,
            columns: columns.into_iter().map(|(column, _)| column).collect(),
            changed: Vec::new(),
            previous_results: Vec::new(),
            unwritten: Vec::new(),
            has_unemitted: false,
            expiry: ttl_ms.map(Expiry::new),
            touched: Vec::new(),
            hashes: Vec::new(),
            slots: Vec::new(),
        }
    }

    fn keeps_all(&self) -> bool {
        matches!(self.kept, SortedPartitions::All { .. })
    }

    fn grow(&mut self) {
        let partitions = self.groups.len();
        if partitions > self.changed.len() {
            self.changed.resize(partitions, false);
            self.kept.resize(partitions);
            if self.expiry.is_some() {
                self.touched.resize(partitions, DELETED);
            }
        }
    }

    /// Saves the previously emitted rows of a partition, at its first change in this epoch.
    fn save_previous(&mut self, slot: u32) {
        if !std::mem::replace(&mut self.changed[slot as usize], true) {
            let before = self.kept.leading(slot as usize, self.most);
            let before = before.into_iter().map(Into::into).collect();
            self.previous_results.push((slot, before));
        }
    }

    fn take(&mut self, slot: u32, row: &[u8], sign: i32) {
        if self.keeps_all() {
            self.save_previous(slot);
            self.kept.add(slot as usize, row, sign);
            self.unwritten.push((slot, row.into()));
        } else if self.kept.wants(slot as usize, row) {
            self.save_previous(slot);
            self.kept.add(slot as usize, row, 1);
        }
    }

    fn expire(&mut self) {
        let Some(expiry) = &mut self.expiry else { return };
        let Some(over) = expiry.cutoff() else { return };
        let now = expiry.now();
        for slot in 0..self.touched.len() {
            match self.touched[slot] {
                UNKNOWN => self.touched[slot] = now,
                at if at != DELETED && at <= over => {
                    self.touched[slot] = DELETED;
                    self.save_previous(slot as u32);
                    self.kept.replace(slot, None);
                }
                _ => {}
            }
        }
    }

    /// Emits (row, row number, operation) triples.
    fn emit(&self, rows: &[(&[u8], i64, i8)], output: &mut Output) -> Result<(), OperatorError> {
        let values = self.format.columns(rows.iter().map(|(row, ..)| *row));
        let mut columns = in_schema_order(&self.columns, values);
        if self.number {
            let numbers = rows.iter().map(|(_, number, _)| *number);
            columns.push(Arc::new(Int64Array::from_iter_values(numbers)));
        }
        let operations = rows.iter().map(|(.., operation)| *operation).collect();
        output.emit(changes::batch(&self.schema, columns, operations).map_err(OperatorError::arrow)?);
        Ok(())
    }

    /// Looks up the partition of each encoded row.
    fn slots_of(&mut self, rows: &[&[u8]]) -> Result<Vec<u32>, OperatorError> {
        let columns = self.format.columns(rows.iter().copied());
        let place = |column: &usize| self.columns.iter().position(|known| known == column);
        let keys: Vec<ArrayRef> = self
            .partition
            .iter()
            .filter_map(place)
            .map(|place| Arc::clone(&columns[place]))
            .collect();
        key::hashes_of(&keys, rows.len(), &mut self.hashes);
        let mut slots = Vec::new();
        self.groups.slots(&keys, &self.hashes, &mut slots);
        self.grow();
        Ok(slots)
    }

    /// Deserializes a partition, replacing its current state.
    fn get(&mut self, reader: &mut Reader<'_>, is_old: bool) -> Option<()> {
        let slot = self.groups.get(reader)? as usize;
        self.grow();
        let touched = if is_old { UNKNOWN } else { reader.u32()? };
        if let Some(known) = self.touched.get_mut(slot) {
            *known = touched;
        }
        self.kept.replace(slot, None);
        for _ in 0..reader.u32()? {
            let row = reader.bytes()?;
            if self.kept.wants(slot, row) {
                self.kept.add(slot, row, 1);
            }
        }
        Some(())
    }

    fn write_all_rows(&mut self, writer: &mut Writer) {
        let unwritten = std::mem::take(&mut self.unwritten);
        let mut rows: Vec<(u32, &[u8], i32)> = match writer.is_base() {
            true => self.kept.rows(),
            false => {
                let times = |slot: u32, row: &[u8]| self.kept.times(slot as usize, row);
                unwritten
                    .iter()
                    .map(|(slot, row)| (*slot, &**row, times(*slot, row)))
                    .collect()
            }
        };
        rows.sort_unstable();
        rows.dedup();
        let group = |slot: u32| key::group(self.groups.hash(slot as usize));
        let mut order: Vec<(u16, u32)> = (0..)
            .zip(&rows)
            .map(|(place, (slot, ..))| (group(*slot), place))
            .collect();
        sort_by_group(&mut order);
        for places in order.chunk_by(|(one, _), (other, _)| one == other) {
            writer.block(places[0].0, |bytes| {
                for (_, place) in places {
                    let (_, row, times) = rows[*place as usize];
                    put_bytes(bytes, row);
                    bytes.extend_from_slice(&times.to_le_bytes());
                }
            });
        }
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
            for (slot, (row, times)) in self.slots_of(&rows)?.into_iter().zip(read) {
                let more = *times as i32 - self.kept.times(slot as usize, row);
                if more != 0 {
                    self.kept.add(slot as usize, row, more);
                }
            }
        }
        Ok(())
    }
}

/// Computes the changelog between two results of a partition. With row numbers, a row that moves is retracted and
/// inserted again.
fn changes_of<'a>(before: &'a [Box<[u8]>], after: &[&'a [u8]], number: bool, into: &mut Vec<(&'a [u8], i64, i8)>) {
    if number {
        for place in 0..before.len().max(after.len()) {
            let (old, new) = (before.get(place).map(|row| &**row), after.get(place).copied());
            if old != new {
                into.extend(old.map(|row| (row, place as i64 + 1, DELETE)));
                into.extend(new.map(|row| (row, place as i64 + 1, INSERT)));
            }
        }
        return;
    }
    let (mut old, mut new) = (
        before.iter().map(|row| &**row).peekable(),
        after.iter().copied().peekable(),
    );
    let mut come = Vec::new();
    loop {
        match (old.peek(), new.peek()) {
            (None, None) => break,
            (Some(gone), Some(there)) if gone == there => {
                old.next();
                new.next();
            }
            (Some(gone), there) if there.is_none_or(|there| gone < there) => {
                into.extend(old.next().map(|row| (row, 0, DELETE)));
            }
            _ => come.extend(new.next().map(|row| (row, 0, INSERT))),
        }
    }
    into.append(&mut come);
}

impl Operator for UpdatingTop {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if let Some(upserts) = &mut self.upserts {
            return upserts.batch(0, batch, output);
        }
        if batch.num_rows() == 0 || self.most == 0 {
            return Ok(());
        }
        key::hashes(&batch, &self.partition, &mut self.hashes);
        let column = |&column: &usize| Arc::clone(batch.column(column));
        let keys: Vec<ArrayRef> = self.partition.iter().map(column).collect();
        let columns: Vec<ArrayRef> = self.columns.iter().map(column).collect();
        let operations = self
            .operation
            .map(|column| batch.column(column).as_primitive::<Int8Type>());
        let mut slots = std::mem::take(&mut self.slots);
        self.groups.slots(&keys, &self.hashes, &mut slots);
        self.grow();
        let rows = self.format.rows(&columns);
        for (place, (row, &slot)) in rows.iter().zip(&slots).enumerate() {
            let sign = operations.map_or(1, |operations| i32::from(operations.value(place).signum()));
            self.take(slot, row.as_ref(), sign);
        }
        if let Some(expiry) = &self.expiry {
            let now = expiry.now();
            slots.iter().for_each(|&slot| self.touched[slot as usize] = now);
        }
        self.slots = slots;
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, OperatorError> {
        Ok(self.expiry.as_mut().map(|expiry| expiry.clock(now_ms)))
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        if let Some(upserts) = &mut self.upserts {
            return upserts.end_epoch(output);
        }
        self.expire();
        if std::mem::take(&mut self.has_unemitted) {
            self.previous_results = (0..self.groups.len() as u32).map(|slot| (slot, Vec::new())).collect();
        }
        let mut given = 0;
        while given < ROWS_PER_CALL && !self.previous_results.is_empty() {
            let from = self.previous_results.len() - self.previous_results.len().min(ROWS_MAX.div_ceil(self.most));
            let previous_results = self.previous_results.split_off(from);
            let mut rows = Vec::new();
            for (slot, before) in &previous_results {
                let after = self.kept.leading(*slot as usize, self.most);
                changes_of(before, &after, self.number, &mut rows);
            }
            given += rows.len().max(previous_results.len());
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
        let changed = (0..).zip(&self.changed);
        let changed = changed.filter(|(_, changed)| writer.is_base() || **changed);
        let group = |slot: u32| key::group(self.groups.hash(slot as usize));
        let mut slots: Vec<(u16, u32)> = changed.map(|(slot, _)| (group(slot), slot)).collect();
        self.changed.fill(false);
        if slots.is_empty() && !writer.is_base() {
            return Ok(());
        }
        writer.for_owners(|bytes| bytes.push(FORMAT));
        if self.keeps_all() {
            self.write_all_rows(writer);
            return Ok(());
        }
        sort_by_group(&mut slots);
        for slots in slots.chunk_by(|(one, _), (other, _)| one == other) {
            writer.block(slots[0].0, |bytes| {
                for &(_, slot) in slots {
                    let slot = slot as usize;
                    let rows = self.kept.leading(slot, usize::MAX);
                    self.groups.put(slot, bytes);
                    let touched = self.touched.get(slot).copied().unwrap_or(UNKNOWN);
                    bytes.extend_from_slice(&touched.to_le_bytes());
                    bytes.extend_from_slice(&(rows.len() as u32).to_le_bytes());
                    rows.into_iter().for_each(|row| put_bytes(bytes, row));
                }
            });
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        if let Some(upserts) = &mut self.upserts {
            return upserts.restore(part);
        }
        let is_old = part.common.iter().any(|block| block.len() != 1);
        if part.common.iter().any(|block| block.len() == 1 && block[0] != FORMAT) {
            return Err(crate::operators::restore::newer_version());
        }
        self.has_unemitted |= is_old;
        for (_, block) in &part.blocks {
            if self.keeps_all() {
                self.read_all_rows(block)?;
                continue;
            }
            let mut reader = Reader(block);
            if is_old {
                // Skip the bounds of the only window.
                reader.take(16).ok_or_else(corrupt_state)?;
            }
            while !reader.is_empty() {
                self.get(&mut reader, is_old).ok_or_else(corrupt_state)?;
            }
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        let upserts = self.upserts.as_ref().map_or(0, |upserts| upserts.state_bytes());
        upserts + self.groups.bytes() + self.kept.bytes() + self.changed.capacity() + self.touched.capacity() * 4
    }
}

#[deprecated(note = "renamed to `TopSelection`")]
pub use self::TopSelection as Which;

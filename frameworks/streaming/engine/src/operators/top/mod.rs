//! Top-N: emits the first rows of each partition at the end of their window, or of the input.
//!
//! Ties are broken by all remaining columns, so the result does not depend on the arrival order. Rows whose window is
//! NULL or has fired are late. They are emitted unchanged on a separate output for late rows.
//!
//! A snapshot has the rows of each changed partition. If N is large, a delta has only the rows that were added, and a
//! common block with the format version says so.

mod partitions;
#[cfg(test)]
mod tests;
pub mod updating;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{Int64Array, RecordBatch};

use crate::batch::{BEGINNING, DataType, END, EventTime, ROWS_MAX, SchemaRef};
use crate::key;
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::{columns_of, split_by, take_rows, types_of};
use crate::operators::groups::{RowFormat, in_schema_order};
use crate::operators::keyed::Keyed;
use crate::operators::restore;
use crate::operators::upsert::UpsertMaterializer;
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::Descending;
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// The (last millisecond, start) of a window. If the query has no window, the last millisecond is [`END`], the end of
/// the input.
type Window = (EventTime, EventTime);

const NO_WINDOW: Window = (END, BEGINNING);
/// The window of rows with NULL bounds. It counts as already fired.
const NULL_WINDOW: Window = (BEGINNING, BEGINNING);

/// The largest N for which a delta has all rows of a changed partition.
const REWRITTEN_ROWS_MAX: usize = 32;
/// The format version of a delta that has only the added rows.
const ADDED_ROWS_VERSION: u8 = 2;

/// Keeps the first N rows of each partition.
#[derive(Debug)]
pub struct TopN {
    schema: SchemaRef,
    partition: Vec<usize>,
    key_types: Vec<DataType>,
    window: Option<(usize, usize)>,
    n: usize,
    /// Set only by [`TopN::latest`], which keeps the last row of each key. `TopN` then forwards all calls to this
    /// field.
    latest: Option<Box<UpsertMaterializer>>,
    with_row_number: bool,
    format: RowFormat,
    /// The column order of `format`: the sort columns, then the others.
    columns: Vec<usize>,
    panes: BTreeMap<Window, Pane>,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    hashes: Vec<u64>,
}

/// The state of one window.
#[derive(Debug)]
struct Pane {
    /// The first rows of each partition, in order.
    rows: Keyed<Vec<Vec<u8>>>,
    /// The rows that were added since the last snapshot, with their partitions. Used only if N is large.
    added: Vec<(u32, Vec<u8>)>,
    bytes: usize,
}

impl Pane {
    fn new(key_types: &[DataType]) -> Pane {
        Pane {
            rows: Keyed::new(key_types),
            added: Vec::new(),
            bytes: 0,
        }
    }

    /// Stores a row if it is among the first `n`. Without a limit, rows are sorted only when they are emitted.
    /// Returns true if the row was stored.
    fn add_row(&mut self, slot: usize, row: &[u8], n: usize) -> bool {
        let rows = &mut self.rows[slot];
        if n == usize::MAX {
            self.bytes += row.len();
            rows.push(row.to_vec());
            return true;
        }
        let mut buffer = Vec::new();
        if rows.len() == n {
            match rows.pop_if(|last| &**last > row) {
                Some(last) => buffer = last,
                None => return false,
            }
            self.bytes -= buffer.len();
        }
        buffer.clear();
        buffer.extend_from_slice(row);
        self.bytes += buffer.len();
        let index = rows.partition_point(|other| &**other <= row);
        rows.insert(index, buffer);
        true
    }

    /// Writes the changed partitions, or all of them for a base. With `only_added`, it omits their earlier rows.
    fn snapshot(&mut self, header: &[u8], n: usize, only_added: bool, writer: &mut Writer) {
        let mut added = std::mem::take(&mut self.added);
        added.retain(|(slot, row)| only_added && (n == usize::MAX || Some(row) <= self.rows[*slot as usize].last()));
        added.sort_by_key(|(slot, _)| *slot);
        let slots = self.rows.slots_to_write(writer.is_base(), |_, _| true);
        self.rows.write(writer, &slots, header, |rows, slot, bytes| {
            let rows: Vec<&[u8]> = match only_added {
                true => rows_of_slot(&added, slot).collect(),
                false => rows[slot as usize].iter().map(Vec::as_slice).collect(),
            };
            bytes.extend_from_slice(&(rows.len() as u32).to_le_bytes());
            rows.iter().for_each(|row| put_bytes(bytes, row));
        });
    }
}

/// The rows of one partition in a list that is sorted by partition.
fn rows_of_slot<R: AsRef<[u8]>>(rows: &[(u32, R)], slot: u32) -> impl Iterator<Item = &[u8]> {
    let rows = &rows[rows.partition_point(|(other, _)| *other < slot)..];
    rows.iter()
        .take_while(move |(other, _)| *other == slot)
        .map(|(_, row)| row.as_ref())
}

// `TopN` had these auto traits in earlier releases. Its field `latest` lacks them, so they are implemented explicitly
// for compatibility.
impl std::panic::UnwindSafe for TopN {}
impl std::panic::RefUnwindSafe for TopN {}

impl TopN {
    /// Creates the operator, which emits the first `n` rows of each partition and window. With `with_row_number`, it
    /// appends the row number.
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        partition: &[usize],
        order: &[(usize, Descending)],
        n: usize,
        window: Option<(usize, usize)>,
        with_row_number: bool,
    ) -> TopN {
        let (format, columns) = RowFormat::sorted(input, order, input.fields().len());
        TopN {
            schema,
            partition: partition.to_vec(),
            key_types: types_of(input, partition),
            window,
            n,
            latest: None,
            with_row_number,
            format,
            columns,
            panes: BTreeMap::new(),
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            hashes: Vec::new(),
        }
    }

    /// Creates an operator that emits the last row of each key at the end of the input.
    pub fn latest(schema: &SchemaRef, keys: &[usize]) -> TopN {
        TopN {
            latest: Some(Box::new(UpsertMaterializer::new(Arc::clone(schema), keys))),
            ..TopN::new(schema, Arc::clone(schema), keys, &[], 1, None, false)
        }
    }

    /// Processes rows that all belong to `window`.
    fn process_window(&mut self, window: Window, batch: &RecordBatch, output: &mut Output) {
        if window.0 <= self.watermark {
            return output.emit_to(LATE, batch.clone());
        }
        if self.n == 0 {
            return;
        }
        key::hashes(batch, &self.partition, &mut self.hashes);
        let has_fired = |row: &u32| {
            self.restored_watermarks
                .has_passed(self.hashes[*row as usize], window.0)
        };
        if (0..batch.num_rows() as u32).any(|row| has_fired(&row)) {
            let (late, rest): (Vec<u32>, Vec<u32>) = (0..batch.num_rows() as u32).partition(has_fired);
            output.emit_to(LATE, take_rows(batch, late));
            if !rest.is_empty() {
                self.process_window(window, &take_rows(batch, rest), output);
            }
            return;
        }
        let (keys, columns) = (columns_of(batch, &self.partition), columns_of(batch, &self.columns));
        let pane = self.panes.entry(window).or_insert_with(|| Pane::new(&self.key_types));
        let slots = pane.rows.locate_hashed(&keys, &self.hashes);
        let rows = self.format.rows(&columns);
        for (row, slot) in rows.iter().zip(&slots) {
            if !pane.add_row(*slot as usize, row.as_ref(), self.n) {
                continue;
            }
            pane.rows.mark(*slot);
            if self.n > REWRITTEN_ROWS_MAX {
                pane.added.push((*slot, row.as_ref().to_vec()));
            }
        }
    }

    /// Splits a batch by window. Rows with a NULL window are late.
    fn by_window(&mut self, (start, end): (usize, usize), batch: &RecordBatch, output: &mut Output) {
        let timestamps = |column: usize| batch.column(column).as_primitive::<TimestampMillisecondType>();
        let bounds = timestamps(start).iter().zip(timestamps(end).iter());
        let windows = bounds.map(|(start, end)| end.zip(start).map(|(end, start)| (end.saturating_sub(1), start)));
        for (window, part) in split_by(batch, windows.map(|window| window.unwrap_or(NULL_WINDOW))) {
            self.process_window(window, &part, output);
        }
    }

    /// Emits a window, except for the partitions that were emitted before a restore.
    fn emit(&self, window: Window, pane: &Pane, output: &mut Output) -> Result<(), OperatorError> {
        let is_due = |slot: usize| {
            !self
                .restored_watermarks
                .has_passed(pane.rows.keys().hash(slot), window.0)
        };
        let slots = (0..pane.rows.len()).filter(|&slot| is_due(slot));
        let rows: Vec<(i64, &[u8])> = slots
            .flat_map(|slot| (1..).zip(pane.rows[slot].iter().map(Vec::as_slice)))
            .collect();
        for rows in rows.chunks(ROWS_MAX) {
            let mut columns = in_schema_order(&self.columns, self.format.columns(rows.iter().map(|(_, row)| *row)));
            if self.with_row_number {
                let numbers = rows.iter().map(|(row_number, _)| *row_number);
                columns.push(Arc::new(Int64Array::from_iter_values(numbers)));
            }
            output.emit(RecordBatch::try_new(Arc::clone(&self.schema), columns)?);
        }
        Ok(())
    }

    /// Deserializes a partition. Its rows replace the current ones, unless they are `only_added`.
    fn deserialize(&mut self, window: Window, only_added: bool, reader: &mut Reader<'_>) -> Option<()> {
        let pane = self.panes.entry(window).or_insert_with(|| Pane::new(&self.key_types));
        let slot = pane.rows.restore_key(reader)? as usize;
        if !only_added {
            pane.bytes -= pane.rows[slot].drain(..).map(|row| row.len()).sum::<usize>();
        }
        for _ in 0..reader.u32()? {
            pane.add_row(slot, reader.bytes()?, self.n);
        }
        Some(())
    }
}

impl Operator for TopN {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if let Some(latest) = &mut self.latest {
            return latest.batch(0, batch, output);
        }
        match self.window {
            _ if batch.num_rows() == 0 => {}
            Some(window) => self.by_window(window, &batch, output),
            None => self.process_window(NO_WINDOW, &batch, output),
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        if let Some(latest) = &mut self.latest {
            return latest.watermark(watermark, output);
        }
        self.watermark = watermark;
        while let Some(entry) = self.panes.first_entry()
            && entry.key().0 <= watermark
        {
            let (window, mut pane) = entry.remove_entry();
            if self.n == usize::MAX {
                pane.rows.iter_mut().for_each(|rows| rows.sort_unstable());
            }
            self.emit(window, &pane, output)?;
        }
        self.restored_watermarks.release(watermark);
        Ok(())
    }

    fn watermark_delay_ms(&self) -> i64 {
        self.latest.as_ref().map_or(0, |latest| latest.watermark_delay_ms())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        if let Some(latest) = &mut self.latest {
            return latest.snapshot(writer);
        }
        self.restored_watermarks.snapshot(self.watermark, writer);
        let only_added = self.n > REWRITTEN_ROWS_MAX && !writer.is_base();
        if only_added {
            writer.header(|bytes| bytes.push(ADDED_ROWS_VERSION));
        }
        for ((last, start), pane) in &mut self.panes {
            let header = [last.to_le_bytes(), start.to_le_bytes()];
            pane.snapshot(header.as_flattened(), self.n, only_added, writer);
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        if let Some(latest) = &mut self.latest {
            return latest.restore(part);
        }
        let only_added = self
            .restored_watermarks
            .restore_with_version(part, ADDED_ROWS_VERSION)?;
        restore::blocks(part, |reader| {
            let window = (reader.i64()?, reader.i64()?);
            restore::entries(reader, |reader| self.deserialize(window, only_added, reader))
        })
    }

    fn continue_snapshot(&mut self) -> bool {
        self.latest.as_mut().is_none_or(|latest| latest.continue_snapshot())
    }

    fn state_bytes(&self) -> usize {
        let pane = |pane: &Pane| {
            let rows: usize = pane.rows.iter().map(Vec::capacity).sum();
            pane.rows.bytes() + pane.bytes + rows * size_of::<Vec<u8>>()
        };
        let latest = self.latest.iter().map(|latest| latest.state_bytes());
        self.panes.values().map(pane).chain(latest).sum()
    }

    fn state_entries(&self) -> usize {
        let partitions = self.panes.values().flat_map(|pane| pane.rows.iter());
        let latest = self.latest.iter().map(|latest| latest.state_entries());
        partitions.map(|rows| 1 + rows.len()).chain(latest).sum()
    }
}

//! Window functions (the OVER clause).
//!
//! Rows are buffered until their order is final. Depending on the query ([`OverTrigger`]), that is when the watermark
//! passes their event time or the end of their window, or when the input ends. The rows are then sorted, and each is
//! emitted once, when all rows of its frames have arrived. A row is late if the rows for its time are already sorted;
//! it goes to output 1. Rows without an event time are processed at once, in arrival order.
//!
//! A pane holds the partitions of one time window, or all partitions if the query has no time window.

mod frame;
mod functions;
mod pane;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{Array, RecordBatch, UInt32Array};
use arrow_schema::ArrowError;

use self::frame::{Frames, PartitionRows, SortedRows};
use self::functions::{WindowFunction, ranks};
use self::pane::Pane;
use crate::batch::{BEGINNING, DataType, END, EventTime, ROWS_MAX, SchemaRef};
use crate::key;
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::{columns_of, split_by, take_columns, take_rows, types_of};
use crate::operators::groups::{RowFormat, canonical_doubles, in_schema_order};
use crate::operators::restore;
use crate::operators::snapshot::write_blocks;
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::{Descending, OverCall, OverTrigger};
use crate::state::{Part, Writer};
use crate::timestamp;

/// Computes window functions over partitions.
#[derive(Debug)]
pub struct Over {
    schema: SchemaRef,
    partition: Vec<usize>,
    key_types: Vec<DataType>,
    due: OverTrigger,
    calls: Vec<WindowFunction>,
    /// The column order of `format`: the sort columns, then the others.
    columns: Vec<usize>,
    format: RowFormat,
    order: Vec<(usize, Descending)>,
    order_format: RowFormat,
    panes: BTreeMap<EventTime, Pane>,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    hashes: Vec<u64>,
    slots: Vec<u32>,
}

impl Over {
    /// Creates the operator. It emits the columns of `input`, then one column for each call. A call that reads to the
    /// end of its partition needs [`OverTrigger::End`] or [`OverTrigger::Window`].
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        partition: &[usize],
        order: &[(usize, Descending)],
        due: OverTrigger,
        calls: &[OverCall],
    ) -> Over {
        let data_type = |column: usize| input.field(column).data_type().clone();
        let (format, columns) = RowFormat::sorted(input, order, input.fields().len());
        Over {
            schema,
            partition: partition.to_vec(),
            key_types: types_of(input, partition),
            due,
            calls: calls.iter().map(|call| WindowFunction::new(call, input)).collect(),
            format,
            columns,
            order: order.to_vec(),
            order_format: RowFormat::new(order.iter().map(|(column, _)| (data_type(*column), false))),
            panes: BTreeMap::new(),
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            hashes: Vec::new(),
            slots: Vec::new(),
        }
    }

    fn pane(&self) -> Pane {
        Pane::new(
            &self.key_types,
            self.calls.iter().map(WindowFunction::running).collect(),
        )
    }

    /// Buffers rows in the pane with the given `key`. `times` has, for each row, the watermark at which the row can be
    /// sorted.
    fn buffer_rows(&mut self, key: EventTime, batch: &RecordBatch, times: &[EventTime]) {
        key::hashes(batch, &self.partition, &mut self.hashes);
        let (keys, columns) = (columns_of(batch, &self.partition), columns_of(batch, &self.columns));
        let mut pane = self.panes.remove(&key).unwrap_or_else(|| self.pane());
        pane.groups.slots(&keys, &self.hashes, &mut self.slots);
        pane.grow();
        let rows = self.format.rows(&columns);
        let mut rows = rows.iter();
        for (&slot, &time) in self.slots.iter().zip(times) {
            // The input of `COUNT(*) OVER ()` has no columns, and so no encoded rows.
            let row = rows.next().map(|row| row.as_ref().into());
            pane.buffer_row(slot, time, row.unwrap_or_default());
        }
        self.panes.insert(key, pane);
    }

    /// Sends the late rows of a batch to the late output. Returns the other rows, and for each the watermark at which
    /// it can be sorted.
    fn split_off_late(
        &mut self,
        batch: RecordBatch,
        column: usize,
        output: &mut Output,
    ) -> (RecordBatch, Vec<EventTime>) {
        let is_window_end = matches!(self.due, OverTrigger::Window(_));
        let values = timestamp::event_times(batch.column(column));
        let time = |row: usize| match (values.is_valid(row), is_window_end) {
            (false, _) => BEGINNING,
            (true, true) => values.value(row).saturating_sub(1),
            (true, false) => values.value(row),
        };
        let times: Vec<EventTime> = (0..batch.num_rows()).map(time).collect();
        key::hashes(&batch, &self.partition, &mut self.hashes);
        let effective_watermark = |row: usize| self.restored_watermarks.effective(self.watermark, self.hashes[row]);
        let is_late = |&row: &u32| times[row as usize] <= effective_watermark(row as usize);
        let (late, rest): (Vec<u32>, Vec<u32>) = (0..times.len() as u32).partition(is_late);
        if late.is_empty() {
            return (batch, times);
        }
        output.emit_to(LATE, take_rows(&batch, late));
        let times = rest.iter().map(|&row| times[row as usize]).collect();
        (take_rows(&batch, rest), times)
    }

    /// Sorts the rows of `slots` up to `until`, and emits those whose frames are complete. If the partitions have
    /// `ended`, that is all of them.
    fn release(
        &self,
        pane: &mut Pane,
        slots: &[u32],
        until: EventTime,
        ended: bool,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let (mut partitions, mut count) = (Vec::new(), 0);
        for (position, &slot) in slots.iter().enumerate() {
            let state = &mut pane.partition_states[slot as usize];
            state.sort_due(until, self.due != OverTrigger::Arrival);
            if state.unemitted_count > 0 {
                let end = count + state.rows.len();
                partitions.push(PartitionRows {
                    slot,
                    all: count..end,
                    to_emit: end - state.unemitted_count..end,
                });
                count = end;
            }
            if count >= ROWS_MAX || count > 0 && position + 1 == slots.len() {
                self.emit(pane, std::mem::take(&mut partitions), (!ended).then_some(until), output)?;
                count = 0;
            }
        }
        Ok(())
    }

    fn sorted(&self, pane: &Pane, partitions: &[PartitionRows]) -> SortedRows {
        let rows = partitions
            .iter()
            .flat_map(|partition| pane.partition_states[partition.slot as usize].rows.iter());
        let decoded = self.format.columns(rows.map(AsRef::as_ref));
        let all = in_schema_order(&self.columns, decoded);
        let order = self.order.iter().map(|(column, _)| canonical_doubles(&all[*column]));
        let order = (!self.order.is_empty()).then(|| self.order_format.rows(&order.collect::<Vec<_>>()));
        SortedRows::new(all, order, partitions, self.due != OverTrigger::Arrival)
    }

    /// Emits the sorted rows whose frames are complete at `watermark`, or all of them if it is `None`.
    fn emit(
        &self,
        pane: &mut Pane,
        mut partitions: Vec<PartitionRows>,
        watermark: Option<EventTime>,
        output: &mut Output,
    ) -> Result<(), ArrowError> {
        let sorted = self.sorted(pane, &partitions);
        let frames = self
            .calls
            .iter()
            .map(|call| Frames::new(call.frame(), &sorted, &self.order));
        let frames: Vec<Frames<'_>> = frames.collect();
        for partition in &mut partitions {
            let state = &mut pane.partition_states[partition.slot as usize];
            let is_open = |position: &usize| {
                watermark.is_some_and(|watermark| {
                    !frames
                        .iter()
                        .all(|frames| frames.is_complete(partition, *position, watermark))
                })
            };
            if let Some(first) = partition.to_emit.clone().find(is_open) {
                partition.to_emit.end = first;
                let times = frames.iter().filter_map(|frames| frames.completes_at(first));
                state.frames_complete_at = times.max().filter(|time| Some(*time) > watermark);
            }
            state.unemitted_count -= partition.to_emit.len();
            state.changed |= !partition.to_emit.is_empty();
        }
        partitions.retain(|partition| !partition.to_emit.is_empty());
        if partitions.is_empty() {
            return Ok(());
        }
        let positions = partitions.iter().flat_map(|partition| partition.to_emit.clone());
        let positions = UInt32Array::from_iter_values(positions.map(|position| position as u32));
        let mut columns = take_columns(&sorted.columns, &positions)?;
        let ranks = match self.calls.iter().any(WindowFunction::is_rank) {
            true => ranks(&mut pane.partition_states, &partitions, &sorted),
            false => Vec::new(),
        };
        for ((call, frames), running) in self.calls.iter().zip(&frames).zip(&mut pane.running) {
            columns.push(call.results(&sorted, frames, &partitions, &ranks, running.as_mut())?);
        }
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        for start in (0..positions.len()).step_by(ROWS_MAX) {
            output.emit(batch.slice(start, ROWS_MAX.min(positions.len() - start)));
        }
        for partition in &partitions {
            let needed = self
                .calls
                .iter()
                .zip(&frames)
                .map(|(call, frames)| call.first_needed(frames, partition));
            let first = needed.fold(partition.to_emit.end, usize::min);
            pane.partition_states[partition.slot as usize]
                .rows
                .drain(..first - partition.all.start);
        }
        Ok(())
    }

    /// Emits the rows that `watermark` releases.
    fn advance(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        match self.due {
            OverTrigger::Window(_) => {
                while let Some(entry) = self.panes.first_entry()
                    && *entry.key() <= watermark
                {
                    let (last, mut pane) = entry.remove_entry();
                    let all: Vec<u32> = (0..pane.partition_states.len() as u32).collect();
                    self.release(&mut pane, &all, last, true, output)?;
                }
            }
            _ => {
                let Some(mut pane) = self.panes.remove(&END) else {
                    return Ok(());
                };
                let ended = watermark == END;
                let slots = if ended {
                    (0..pane.partition_states.len() as u32).collect()
                } else {
                    pane.due(watermark)
                };
                self.release(&mut pane, &slots, watermark, ended, output)?;
                slots.iter().for_each(|slot| pane.schedule(*slot));
                self.panes.insert(END, pane);
            }
        }
        Ok(())
    }
}

impl Operator for Over {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let rows = batch.num_rows();
        match self.due {
            _ if rows == 0 => {}
            OverTrigger::Time(column) => {
                let (batch, times) = self.split_off_late(batch, column, output);
                self.buffer_rows(END, &batch, &times);
            }
            OverTrigger::Window(column) => {
                let (batch, times) = self.split_off_late(batch, column, output);
                for (last, part) in split_by(&batch, times.into_iter()) {
                    self.buffer_rows(last, &part, &vec![last; part.num_rows()]);
                }
            }
            OverTrigger::End => self.buffer_rows(END, &batch, &vec![END; rows]),
            OverTrigger::Arrival => {
                // Release the rows at once, to keep their arrival order.
                self.buffer_rows(END, &batch, &vec![BEGINNING; rows]);
                self.advance(BEGINNING, output)?;
            }
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        if self.due != OverTrigger::End || watermark == END {
            self.advance(watermark, output)?;
        }
        self.watermark = watermark;
        self.restored_watermarks.release(watermark);
        Ok(())
    }

    /// A row that waits for following rows can be emitted arbitrarily far behind the watermark.
    fn watermark_delay_ms(&self) -> i64 {
        match self.due {
            OverTrigger::End => i64::MAX,
            OverTrigger::Time(_) | OverTrigger::Arrival if self.calls.iter().any(WindowFunction::reads_ahead) => {
                i64::MAX
            }
            _ => 0,
        }
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.restored_watermarks.snapshot(self.watermark, writer);
        let all = writer.is_base();
        for (last, pane) in &self.panes {
            let changed = (0..)
                .zip(&pane.partition_states)
                .filter(|(_, state)| all || state.changed);
            let slots = pane.groups.by_key_group(changed.map(|(slot, _)| slot));
            write_blocks(writer, &slots, &last.to_le_bytes(), |slot, bytes| {
                pane.serialize(slot as usize, bytes)
            });
        }
        let partition_states = self.panes.values_mut().flat_map(|pane| &mut pane.partition_states);
        partition_states.for_each(|state| state.changed = false);
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.restored_watermarks.restore(part)?;
        restore::blocks(part, |reader| {
            let last = reader.i64()?;
            let mut pane = self.panes.remove(&last).unwrap_or_else(|| self.pane());
            restore::entries(reader, |reader| pane.deserialize(reader))?;
            self.panes.insert(last, pane);
            Some(())
        })
    }

    fn state_bytes(&self) -> usize {
        self.panes.values().map(Pane::bytes).sum()
    }
}

//! Window functions (the OVER clause).
//!
//! Rows are buffered until their order is final. Depending on the query ([`OverTrigger`]), that is when the watermark
//! passes their event time or the end of their window, or when the input ends. The rows are then sorted, and each is
//! emitted once, when all rows of its frames have arrived. A row is late if the rows for its time are already sorted;
//! it goes to output 1. Rows without an event time are processed at once, in arrival order.
//!
//! A pane holds the partitions of one time window, or all partitions if the query has no time window. A partition
//! is removed when the watermark has passed the frames that can contain its rows, or when its TTL has passed.

mod evaluator;
mod frame;
mod functions;
mod pane;
#[cfg(test)]
mod tests;
pub(crate) mod updating;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{Array, RecordBatch};
use arrow_schema::ArrowError;

use self::evaluator::{Evaluator, encoded_row};
use self::frame::{PartitionRows, SortedRows};
use self::functions::WindowFunction;
use self::pane::Pane;
use crate::batch::{BEGINNING, DataType, END, EventTime, ROWS_MAX, SchemaRef};
use crate::key;
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::{split_by, take_rows, types_of};
use crate::operators::restore;
use crate::operators::ttl::{Expiry, UNKNOWN};
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::{Descending, OverCall, OverTrigger, lookbehind};
use crate::state::{Part, Writer};
use crate::timestamp;

/// The version of the state format, which is described in `pane.rs`.
const FORMAT_VERSION: u8 = 2;

/// Computes window functions over partitions.
#[derive(Debug)]
pub struct Over {
    schema: SchemaRef,
    partition: Vec<usize>,
    key_types: Vec<DataType>,
    due: OverTrigger,
    evaluator: Evaluator,
    /// The span of event time in which a row can be in the frames of later rows. `None` if there is no limit.
    lookbehind_ms: Option<i64>,
    expiry: Option<Expiry>,
    /// The delay of the output watermark, if no call reads ahead.
    delay_ms: i64,
    panes: BTreeMap<EventTime, Pane>,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    hashes: Vec<u64>,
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
        let per_ms = order.first().map_or(1, |(column, _)| {
            timestamp::counts_per_ms(input.field(*column).data_type())
        });
        Over {
            schema,
            partition: partition.to_vec(),
            key_types: types_of(input, partition),
            due,
            evaluator: Evaluator::new(input, order, calls),
            lookbehind_ms: lookbehind(due, calls).map(|counts| counts.saturating_add(per_ms - 1) / per_ms),
            expiry: None,
            delay_ms: 0,
            panes: BTreeMap::new(),
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            hashes: Vec::new(),
        }
    }

    /// Makes a partition expire `ttl_ms` after its last row.
    pub(crate) fn with_ttl(mut self, ttl_ms: Option<i64>) -> Over {
        self.expiry = ttl_ms.map(Expiry::new);
        self
    }

    /// Declares that the event time may be the end of a window. Such a row belongs to the millisecond before, which the
    /// output watermark must not pass while the row waits.
    pub(crate) fn after_windows(mut self, is_after_windows: bool) -> Over {
        self.delay_ms = (is_after_windows && matches!(self.due, OverTrigger::Time(_))).into();
        self
    }

    fn pane(&self) -> Pane {
        Pane::new(&self.key_types, &self.evaluator)
    }

    /// Buffers rows in the pane with the given `key`. `times` has, for each row, the watermark at which the row can be
    /// sorted.
    fn buffer_rows(&mut self, key: EventTime, batch: &RecordBatch, times: &[EventTime]) {
        let mut pane = self.panes.remove(&key).unwrap_or_else(|| self.pane());
        let slots = pane.partitions.locate(batch, &self.partition);
        pane.grow();
        let (rows, now) = (
            self.evaluator.encode(batch),
            self.expiry.as_ref().map_or(UNKNOWN, Expiry::now),
        );
        for (index, (&slot, &time)) in slots.iter().zip(times).enumerate() {
            pane.buffer_row(slot, time, encoded_row(&rows, index).into(), now);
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
            if pane.partitions[slot as usize].sort_due(until, self.due != OverTrigger::Arrival) {
                pane.partitions.mark(slot);
            }
            let state = &pane.partitions[slot as usize];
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

    /// The constant by which the event time exceeds the first sort key, as the end of a window exceeds its start.
    fn time_offset_ms(&self, sorted: &SortedRows) -> i64 {
        let first_time = |column: usize| timestamp::event_times(&sorted.columns[column].slice(0, 1)).value(0);
        match (self.due, self.evaluator.order.first()) {
            (OverTrigger::Time(time), Some(&(key, _)))
                if time != key && timestamp::is_timestamp(sorted.columns[key].data_type()) =>
            {
                first_time(time).saturating_sub(first_time(key))
            }
            _ => 0,
        }
    }

    /// Emits the sorted rows whose frames are complete at `watermark`, or all of them if it is `None`.
    fn emit(
        &self,
        pane: &mut Pane,
        mut partitions: Vec<PartitionRows>,
        watermark: Option<EventTime>,
        output: &mut Output,
    ) -> Result<(), ArrowError> {
        let rows = partitions
            .iter()
            .flat_map(|partition| &pane.partitions[partition.slot as usize].rows);
        let has_peers = self.due != OverTrigger::Arrival;
        let sorted = self.evaluator.decode(rows.map(AsRef::as_ref), &partitions, has_peers);
        let frames = self.evaluator.frames(&sorted);
        let offset_ms = self.time_offset_ms(&sorted);
        let watermark = watermark.map(|watermark| watermark.saturating_sub(offset_ms));
        for partition in &mut partitions {
            let state = &mut pane.partitions[partition.slot as usize];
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
                let time = times.max().filter(|time| Some(*time) > watermark);
                state.frames_complete_at = time.map(|time| time.saturating_add(offset_ms));
            }
            state.unemitted_count -= partition.to_emit.len();
        }
        partitions.retain(|partition| !partition.to_emit.is_empty());
        if partitions.is_empty() {
            return Ok(());
        }
        let (states, running) = (&mut pane.partitions, &mut pane.running);
        let columns = self.evaluator.results(&sorted, &frames, &partitions, states, running)?;
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        for start in (0..batch.num_rows()).step_by(ROWS_MAX) {
            output.emit(batch.slice(start, ROWS_MAX.min(batch.num_rows() - start)));
        }
        for partition in &partitions {
            let needed = self
                .evaluator
                .calls
                .iter()
                .zip(&frames)
                .map(|(call, frames)| call.first_needed(frames, partition));
            pane.partitions.mark(partition.slot);
            let first = needed.fold(partition.to_emit.end, usize::min);
            pane.partitions[partition.slot as usize].drop_first(first - partition.all.start);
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
                    // A snapshot may still have the partitions of a window that was emitted before the restore.
                    let is_due = |slot: &u32| {
                        !self
                            .restored_watermarks
                            .has_passed(pane.partitions.keys().hash(*slot as usize), last)
                    };
                    let due: Vec<u32> = (0..pane.partitions.len() as u32).filter(is_due).collect();
                    self.release(&mut pane, &due, last, true, output)?;
                }
            }
            _ => {
                let Some(mut pane) = self.panes.remove(&END) else {
                    return Ok(());
                };
                let ended = watermark == END;
                let slots = if ended {
                    (0..pane.partitions.len() as u32).collect()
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

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, OperatorError> {
        Ok(self.expiry.as_mut().map(|expiry| expiry.clock(now_ms)))
    }

    /// An expired partition has ended, so its rows that wait for following ones are emitted.
    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        if let Some(mut pane) = self.panes.remove(&END) {
            let expired = pane.expired(self.expiry.as_mut());
            self.release(&mut pane, &expired, self.watermark, true, output)?;
            expired.iter().for_each(|slot| pane.remove(*slot as usize));
            self.panes.insert(END, pane);
        }
        Ok(())
    }

    /// A row that waits for following rows can be emitted arbitrarily far behind the watermark.
    fn watermark_delay_ms(&self) -> i64 {
        let reads_ahead = self.evaluator.calls.iter().any(WindowFunction::reads_ahead);
        match self.due {
            OverTrigger::End => i64::MAX,
            OverTrigger::Time(_) | OverTrigger::Arrival if reads_ahead => i64::MAX,
            _ => self.delay_ms,
        }
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.restored_watermarks.snapshot(self.watermark, writer);
        writer.header(|bytes| bytes.push(FORMAT_VERSION));
        for (last, pane) in &mut self.panes {
            if let Some(lookbehind_ms) = self.lookbehind_ms {
                let watermark = |hash| self.restored_watermarks.effective(self.watermark, hash);
                pane.remove_passed(|hash| watermark(hash).checked_sub(lookbehind_ms));
            }
            pane.snapshot(&last.to_le_bytes(), writer);
            pane.compact(&self.evaluator);
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let is_legacy = !self.restored_watermarks.restore_with_version(part, FORMAT_VERSION)?;
        restore::blocks(part, |reader| {
            let last = reader.i64()?;
            let mut pane = self.panes.remove(&last).unwrap_or_else(|| self.pane());
            restore::entries(reader, |reader| {
                pane.deserialize(reader, is_legacy.then_some(&self.restored_watermarks))
            })?;
            self.panes.insert(last, pane);
            Some(())
        })
    }

    fn continue_snapshot(&mut self) -> bool {
        self.panes
            .values_mut()
            .for_each(|pane| drop(pane.partitions.take_changed()));
        true
    }

    fn state_bytes(&self) -> usize {
        self.panes.values().map(Pane::bytes).sum()
    }

    fn state_entries(&self) -> usize {
        self.panes.values().map(Pane::entries).sum()
    }
}

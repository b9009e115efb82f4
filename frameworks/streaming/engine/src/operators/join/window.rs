//! Window join: pairs the rows of two streams that have equal keys and the same window.
//!
//! Rows are buffered until the watermark reaches the window's last millisecond. Then the smaller side is built into a
//! hash table, which the larger side probes. Rows for a window that has fired are late, and are not joined.

use std::collections::BTreeMap;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{BooleanArray, RecordBatch};

use super::JoinSpec;
use super::buffer::JoinBuffer;
use super::probe::{Matcher, ProbeBatch, split, split_nulls};
use crate::batch::{BEGINNING, EventTime, ROWS_MAX};
use crate::key;
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::split_by;
use crate::operators::restore::corrupt_state;
use crate::operators::row_buffer::RowBuffer;
use crate::operators::row_codec::RowCodec;
use crate::operators::{Operator, OperatorError, Output};
use crate::state::codec::Reader;
use crate::state::{Part, Writer};

/// The (end, start) of a window. The end comes first, so that windows sort in the order in which they fire.
type Window = (EventTime, EventTime);

/// Joins two streams within windows.
#[derive(Debug)]
pub struct WindowJoin {
    matcher: Matcher,
    sides: [Side; 2],
    windows: BTreeMap<Window, [WindowRows; 2]>,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    hashes: Vec<u64>,
}

#[derive(Debug)]
struct Side {
    /// The columns that are hashed, both to look up matches and to route rows to workers.
    partition_columns: Vec<usize>,
    /// The key and window columns, which must not be NULL.
    not_null: Vec<usize>,
    window: (usize, usize),
    outer: bool,
    codec: RowCodec,
}

/// The rows of one side in one window.
#[derive(Debug, Default)]
struct WindowRows {
    buffer: RowBuffer,
    /// The index of the first row that has not been written to a snapshot.
    first_dirty_row: u32,
}

impl WindowJoin {
    /// Creates the operator. `windows` has the start and end columns of each input.
    pub fn new(spec: &JoinSpec, windows: [(usize, usize); 2]) -> WindowJoin {
        let side = |side: usize| {
            let (keys, window) = (&spec.keys[side], windows[side]);
            Side {
                partition_columns: route(keys, window),
                not_null: [&**keys, &[window.0, window.1]].concat(),
                window,
                outer: spec.is_outer(side),
                codec: RowCodec::new(&spec.inputs[side]),
            }
        };
        WindowJoin {
            matcher: Matcher::comparing_keys(spec),
            sides: [side(0), side(1)],
            windows: BTreeMap::new(),
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            hashes: Vec::new(),
        }
    }

    /// Buffers rows that all belong to `window`.
    fn buffer_rows(
        &mut self,
        side: usize,
        window: Window,
        batch: RecordBatch,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let last = window.0.saturating_sub(1);
        if last <= self.watermark {
            output.emit_to(LATE, batch);
            return Ok(());
        }
        let (batch, late) = self.split_late(side, last, batch)?;
        output.emit_to(LATE, late);
        if batch.num_rows() > 0 {
            self.windows.entry(window).or_default()[side].buffer.push(batch);
        }
        Ok(())
    }

    /// Splits off the rows whose window had already fired in the snapshot that was restored. `last` is the window's last
    /// millisecond.
    fn split_late(
        &mut self,
        side: usize,
        last: EventTime,
        batch: RecordBatch,
    ) -> Result<(RecordBatch, RecordBatch), OperatorError> {
        if self.restored_watermarks.is_empty() {
            let late = batch.slice(0, 0);
            return Ok((batch, late));
        }
        key::hashes(&batch, &self.sides[side].partition_columns, &mut self.hashes);
        let is_on_time = |&hash: &u64| Some(!self.restored_watermarks.has_passed(hash, last));
        let on_time: BooleanArray = self.hashes.iter().map(is_on_time).collect();
        split(&batch, &on_time)
    }

    /// Splits a batch by window. The window columns contain no NULL.
    fn by_window(&mut self, side: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let (start, end) = self.sides[side].window;
        let timestamps = |column: usize| batch.column(column).as_primitive::<TimestampMillisecondType>().values();
        let (starts, ends) = (timestamps(start), timestamps(end));
        let Some(first) = ends.first().copied().zip(starts.first().copied()) else {
            return Ok(());
        };
        if ends.iter().all(|end| *end == first.0) && starts.iter().all(|start| *start == first.1) {
            return self.buffer_rows(side, first, batch, output);
        }
        for (window, part) in split_by(&batch, ends.iter().copied().zip(starts.iter().copied())) {
            self.buffer_rows(side, window, part, output)?;
        }
        Ok(())
    }

    /// Joins and emits a window.
    fn fire(&mut self, window: Window, rows: &[WindowRows; 2], output: &mut Output) -> Result<(), OperatorError> {
        let last = window.0.saturating_sub(1);
        let count = |side: usize| rows[side].buffer.end() as usize;
        let (build_side, probe_side) = if count(0) <= count(1) { (0, 1) } else { (1, 0) };
        if count(build_side) == 0 && !self.sides[probe_side].outer {
            return Ok(());
        }
        let mut buffer = JoinBuffer::new(EventTime::MAX, self.sides[build_side].outer);
        buffer.reserve(count(build_side))?;
        for (_, batch) in rows[build_side].buffer.batches_from(0) {
            let (batch, _) = self.split_late(build_side, last, batch)?;
            key::hashes(&batch, &self.sides[build_side].partition_columns, &mut self.hashes);
            buffer.push(batch, &self.hashes, None)?;
        }
        for (_, batch) in rows[probe_side].buffer.batches_from(0) {
            let (batch, _) = self.split_late(probe_side, last, batch)?;
            key::hashes(&batch, &self.sides[probe_side].partition_columns, &mut self.hashes);
            let outer = self.sides[probe_side].outer;
            let mut matched = vec![false; if outer { batch.num_rows() } else { 0 }];
            let probe = ProbeBatch {
                side: probe_side,
                batch: &batch,
                hashes: &self.hashes,
                time_bounds: None,
                watermark: BEGINNING,
            };
            self.matcher.probe(&probe, &mut buffer, &mut matched, output)?;
            if outer {
                let (_, unmatched) = split(&batch, &BooleanArray::from(matched))?;
                self.matcher.emit_unmatched(probe_side, &unmatched, output)?;
            }
        }
        if self.sides[build_side].outer {
            let unmatched: Vec<u32> = buffer.rows().filter(|&row| !buffer.is_matched(row)).collect();
            for rows in unmatched.chunks(ROWS_MAX) {
                let columns = buffer.columns(rows.iter().copied());
                output.emit(self.matcher.pad(build_side, &columns, rows.len())?);
            }
        }
        Ok(())
    }
}

/// The columns by which one side is partitioned: the key, or the window if the key is empty.
pub fn route(keys: &[usize], (start, end): (usize, usize)) -> Vec<usize> {
    if keys.is_empty() {
        vec![start, end]
    } else {
        keys.to_vec()
    }
}

impl Operator for WindowJoin {
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let (batch, unmatched) = split_nulls(batch, &self.sides[port].not_null)?;
        if let Some(unmatched) = unmatched.filter(|_| self.sides[port].outer) {
            self.matcher.emit_unmatched(port, &unmatched, output)?;
        }
        self.by_window(port, batch, output)
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        self.watermark = watermark;
        while let Some(entry) = self.windows.first_entry()
            && entry.key().0.saturating_sub(1) <= watermark
        {
            let (window, rows) = entry.remove_entry();
            self.fire(window, &rows, output)?;
        }
        self.restored_watermarks.release(watermark);
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.restored_watermarks.snapshot(self.watermark, writer);
        for rows in self.windows.values_mut() {
            for (number, (side, rows)) in self.sides.iter().zip(rows).enumerate() {
                let from = if writer.is_base() { 0 } else { rows.first_dirty_row };
                for (_, batch) in rows.buffer.batches_from(from) {
                    key::hashes(&batch, &side.partition_columns, &mut self.hashes);
                    side.codec
                        .serialize(&batch, &self.hashes, number as u8, writer, |_, _| {});
                }
                rows.first_dirty_row = rows.buffer.end();
            }
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let mut rows = [Vec::new(), Vec::new()];
        for (_, block) in &part.blocks {
            let mut reader = Reader(block);
            let side = reader.u8().ok_or_else(corrupt_state)?;
            let rows = rows.get_mut(usize::from(side)).ok_or_else(corrupt_state)?;
            while !reader.is_empty() {
                rows.push(reader.bytes().ok_or_else(corrupt_state)?);
            }
        }
        for (side, rows) in rows.iter().enumerate() {
            for batch in self.sides[side].codec.batches(rows)? {
                self.by_window(side, batch, &mut Output::default())?;
            }
        }
        self.restored_watermarks.restore(part)
    }

    fn continue_snapshot(&mut self) -> bool {
        for rows in self.windows.values_mut().flatten() {
            rows.first_dirty_row = rows.buffer.end();
        }
        true
    }

    fn state_bytes(&self) -> usize {
        let rows = self.windows.values().flatten();
        rows.map(|rows| rows.buffer.bytes()).sum()
    }

    fn state_entries(&self) -> usize {
        let rows = self.windows.values().flatten();
        rows.map(|rows| rows.buffer.end() as usize).sum()
    }
}

//! Pairs the rows of two streams that have equal keys and lie in the same window.
//!
//! The rows of a window wait, as they came, until the watermark reaches its last millisecond. Then the rows of the smaller side
//! are made a table, and those of the larger side look for their partners there. Rows that come for a window that is over are
//! late, and dropped.

use std::collections::BTreeMap;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{BooleanArray, RecordBatch, UInt32Array};
use arrow_select::take::take_record_batch;

use super::Shape;
use super::buffer::JoinBuffer;
use super::probe::{Matcher, ProbeBatch, defect, split, split_nulls};
use crate::batch::{BEGINNING, EventTime, ROWS_MAX};
use crate::key;
use crate::operator::{Fault, Operator, Output};
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::restored::corrupt_state;
use crate::operators::row_buffer::Pile;
use crate::operators::row_codec::RowCodec;
use crate::state::codec::Reader;
use crate::state::{Part, Writer};

/// End and start of a window, so that the first is over first.
type Window = (EventTime, EventTime);

/// Pairs rows within windows.
#[derive(Debug)]
pub struct WindowJoin {
    pairs: Matcher,
    sides: [Side; 2],
    windows: BTreeMap<Window, [Rows; 2]>,
    watermark: EventTime,
    floors: Option<RestoredWatermarks>,
    hashes: Vec<u64>,
}

#[derive(Debug)]
struct Side {
    /// The columns by whose hash rows are found, and belong to a worker.
    routed: Vec<usize>,
    /// The columns that must not be NULL.
    needed: Vec<usize>,
    window: (usize, usize),
    outer: bool,
    codec: RowCodec,
}

/// The rows of one side in one window.
#[derive(Debug)]
struct Rows {
    pile: Pile,
    /// Rows from here on have not been written down.
    unwritten: u32,
}

impl Rows {
    fn new() -> Rows {
        Rows {
            pile: Pile::new(0),
            unwritten: 0,
        }
    }
}

impl WindowJoin {
    /// An operator for rows of two streams whose windows are these columns: start and end.
    pub fn new(shape: &Shape, windows: [(usize, usize); 2]) -> WindowJoin {
        let side = |side: usize| {
            let (keys, window) = (&shape.keys[side], windows[side]);
            Side {
                routed: route(keys, window),
                needed: [&**keys, &[window.0, window.1]].concat(),
                window,
                outer: shape.is_outer(side),
                codec: RowCodec::new(&shape.inputs[side]),
            }
        };
        WindowJoin {
            pairs: shape.pairs(),
            sides: [side(0), side(1)],
            windows: BTreeMap::new(),
            watermark: BEGINNING,
            floors: None,
            hashes: Vec::new(),
        }
    }

    /// Takes rows that are all of one window.
    fn take(&mut self, side: usize, window: Window, batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
        let last = window.0.saturating_sub(1);
        if last <= self.watermark {
            output.give_at(LATE, batch);
            return Ok(());
        }
        let batch = self.in_time(side, last, batch)?;
        if batch.num_rows() > 0 {
            let rows = self.windows.entry(window).or_insert_with(|| [Rows::new(), Rows::new()]);
            rows[side].pile.push(batch);
        }
        Ok(())
    }

    /// Drops rows of key groups that were taken over from a worker that has given their window out.
    fn in_time(&mut self, side: usize, last: EventTime, batch: RecordBatch) -> Result<RecordBatch, Fault> {
        let Some(floors) = &self.floors else { return Ok(batch) };
        key::hashes(&batch, &self.sides[side].routed, &mut self.hashes);
        let in_time: BooleanArray = self.hashes.iter().map(|&hash| Some(floors.of(hash) < last)).collect();
        if in_time.true_count() == batch.num_rows() {
            return Ok(batch);
        }
        split(&batch, &in_time).map(|(in_time, _)| in_time)
    }

    /// Splits a batch by window. Nothing of a window is NULL.
    fn by_window(&mut self, side: usize, batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
        let (start, end) = self.sides[side].window;
        let moments = |column: usize| batch.column(column).as_primitive::<TimestampMillisecondType>().values();
        let (starts, ends) = (moments(start), moments(end));
        let Some(first) = ends.first().copied().zip(starts.first().copied()) else {
            return Ok(());
        };
        if ends.iter().all(|end| *end == first.0) && starts.iter().all(|start| *start == first.1) {
            return self.take(side, first, batch, output);
        }
        let mut rows: BTreeMap<Window, Vec<u32>> = BTreeMap::new();
        for (row, window) in ends.iter().copied().zip(starts.iter().copied()).enumerate() {
            rows.entry(window).or_default().push(row as u32);
        }
        for (window, rows) in rows {
            let part = take_record_batch(&batch, &UInt32Array::from(rows)).map_err(defect)?;
            self.take(side, window, part, output)?;
        }
        Ok(())
    }

    /// Gives out the pairs of a window.
    fn fire(&mut self, window: Window, rows: &[Rows; 2], output: &mut Output) -> Result<(), Fault> {
        let last = window.0.saturating_sub(1);
        let count = |side: usize| rows[side].pile.end() as usize;
        let (fewer, more) = if count(0) <= count(1) { (0, 1) } else { (1, 0) };
        if count(fewer) == 0 && !self.sides[more].outer {
            return Ok(());
        }
        let mut kept = JoinBuffer::new(EventTime::MAX, self.sides[fewer].outer);
        kept.reserve(count(fewer))?;
        for (_, batch) in rows[fewer].pile.from(0) {
            let batch = self.in_time(fewer, last, batch)?;
            key::hashes(&batch, &self.sides[fewer].routed, &mut self.hashes);
            kept.push(batch, &self.hashes, None)?;
        }
        for (_, batch) in rows[more].pile.from(0) {
            let batch = self.in_time(more, last, batch)?;
            key::hashes(&batch, &self.sides[more].routed, &mut self.hashes);
            let outer = self.sides[more].outer;
            let mut matched = vec![false; if outer { batch.num_rows() } else { 0 }];
            let probe = ProbeBatch {
                side: more,
                batch: &batch,
                hashes: &self.hashes,
                near: None,
                watermark: BEGINNING,
            };
            self.pairs.find(&probe, &mut kept, &mut matched, output)?;
            if outer {
                let (_, alone) = split(&batch, &BooleanArray::from(matched))?;
                self.emit_unmatched(more, &alone, output)?;
            }
        }
        if self.sides[fewer].outer {
            let alone: Vec<u32> = kept.rows().filter(|&row| !kept.is_matched(row)).collect();
            for rows in alone.chunks(ROWS_MAX) {
                let columns = kept.columns(rows.iter().copied());
                self.pairs.emit_unmatched(fewer, columns, rows.len(), output)?;
            }
        }
        Ok(())
    }

    fn emit_unmatched(&self, side: usize, rows: &RecordBatch, output: &mut Output) -> Result<(), Fault> {
        self.pairs
            .emit_unmatched(side, rows.columns().to_vec(), rows.num_rows(), output)
    }
}

/// The columns by which the rows of one side find their worker: the key, or the window where there is none.
pub fn route(keys: &[usize], (start, end): (usize, usize)) -> Vec<usize> {
    if keys.is_empty() {
        vec![start, end]
    } else {
        keys.to_vec()
    }
}

impl Operator for WindowJoin {
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
        let (batch, alone) = split_nulls(batch, &self.sides[port].needed)?;
        if let Some(alone) = alone.filter(|_| self.sides[port].outer) {
            self.emit_unmatched(port, &alone, output)?;
        }
        self.by_window(port, batch, output)
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), Fault> {
        self.watermark = watermark;
        while let Some(entry) = self.windows.first_entry() {
            if entry.key().0.saturating_sub(1) > watermark {
                break;
            }
            let (window, rows) = entry.remove_entry();
            self.fire(window, &rows, output)?;
        }
        if self.floors.as_ref().is_some_and(|floors| floors.highest() <= watermark) {
            self.floors = None;
        }
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), Fault> {
        let (watermark, owned) = (self.watermark, writer.owned());
        writer.for_owners(|bytes| RestoredWatermarks::put(self.floors.as_ref(), owned, watermark, bytes));
        for rows in self.windows.values_mut() {
            for (number, (side, rows)) in self.sides.iter().zip(rows).enumerate() {
                let from = if writer.is_base() { 0 } else { rows.unwritten };
                for (_, batch) in rows.pile.from(from) {
                    key::hashes(&batch, &side.routed, &mut self.hashes);
                    side.codec.put(&batch, &self.hashes, number as u8, writer, |_, _| {});
                }
                rows.unwritten = rows.pile.end();
            }
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), Fault> {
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
        RestoredWatermarks::restore(&mut self.floors, part)
    }

    fn state_bytes(&self) -> usize {
        let rows = self.windows.values().flatten();
        rows.map(|rows| rows.pile.bytes()).sum()
    }
}

//! Symmetric hash join of two append-only streams, optionally with a time interval (interval join).
//!
//! A pair is emitted as soon as its second row arrives. A row is buffered as long as an on-time row of the other side
//! can still match it. Without an interval, a row is buffered forever, or until the other input ends if that input is
//! bounded.
//!
//! Late rows (older than the watermark) match the rows that are still buffered. An outer join emits every row of its
//! outer side, late or not. It emits an unmatched row when the row expires, or at once if the row has already expired
//! on arrival. Every late row is counted, because it may have missed matches.
//!
//! Snapshots store a row number with each row of an outer side. A later incremental snapshot uses these numbers to list
//! the rows that have matched in the meantime.

use std::collections::HashMap;

use arrow_array::RecordBatch;
use arrow_buffer::{BooleanBuffer, ScalarBuffer};
use arrow_select::filter::filter_record_batch;

use super::JoinSpec;
use super::buffer::{FIRST_ROW, JoinBuffer};
use super::probe::{LEFT, Matcher, ProbeBatch, has_uniform_hash, split, split_nulls};
use crate::batch::{BEGINNING, END, EventTime, ROWS_MAX};
#[allow(deprecated)]
pub use crate::deprecated::Near;
use crate::key::{self, KeyGroup};
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::restore::corrupt_state;
use crate::operators::row_codec::RowCodec;
use crate::operators::{NULL_TIME, Operator, OperatorError, Output, TOO_LATE};
use crate::state::codec::Reader;
use crate::state::{Part, Writer};
use crate::timestamp;

/// The time bounds of an interval join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBounds {
    /// The left and right event-time columns.
    pub times: [usize; 2],
    /// The minimum of the right time minus the left time, in milliseconds.
    pub lower_ms: i64,
    /// The maximum of the right time minus the left time, in milliseconds.
    pub upper_ms: i64,
}

/// Joins two append-only streams, and emits matches immediately.
#[derive(Debug)]
pub struct StreamJoin {
    matcher: Matcher,
    sides: [Side; 2],
    /// Which inputs are bounded. When a bounded input ends, the buffer of the other side is dropped.
    bounded: [bool; 2],
    /// The time by which the output may lag the watermark.
    delay_ms: i64,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    /// True after a restore, until the rows that had already expired are dropped.
    needs_finish_restore: bool,
    hashes: Vec<u64>,
}

#[derive(Debug)]
struct Side {
    keys: Vec<usize>,
    /// The key and time columns, which must not be NULL.
    not_null: Vec<usize>,
    /// The time column, and the minimum and maximum offset of a matching row.
    time_bounds: Option<(usize, i64, i64)>,
    outer: bool,
    codec: RowCodec,
    buffer: JoinBuffer,
    /// For an outer side during a restore: maps the key group and stored row number to the new row number.
    restored_rows: HashMap<(KeyGroup, u32), u32>,
    stored_numbers: StoredNumbers,
}

/// The numbers that the rows of an outer side have in a restored chain. A base stores those of the buffer.
#[derive(Debug, Default)]
struct StoredNumbers {
    /// The number of each restored row, in the order of the buffer.
    restored: Vec<u32>,
    /// The highest number in the chain. It is added to those of later rows.
    highest: u32,
}

impl StoredNumbers {
    fn of(&self, row: u32) -> u32 {
        let restored = self.restored.get((row - FIRST_ROW) as usize);
        restored.copied().unwrap_or(row.wrapping_add(self.highest))
    }
}

/// Each snapshot block starts with a tag byte, which is the side (0 or 1). If the tag also has this flag, the block
/// lists the numbers of newly matched rows instead of whole rows.
const MATCHED: u8 = 2;

/// The warning for late rows that are not lost.
const PARTLY_JOINED: &str = "late, and joined only with the rows that were still stored";

impl Side {
    fn new(spec: &JoinSpec, side: usize, time_bounds: Option<TimeBounds>) -> Side {
        let time_bounds = time_bounds.map(|time_bounds| match side {
            LEFT => (time_bounds.times[0], time_bounds.lower_ms, time_bounds.upper_ms),
            _ => (
                time_bounds.times[1],
                time_bounds.upper_ms.saturating_neg(),
                time_bounds.lower_ms.saturating_neg(),
            ),
        });
        let keys = spec.keys[side].clone();
        let outer = spec.is_outer(side);
        let buffer = match time_bounds {
            Some((_, min, max)) => JoinBuffer::with_interval(max, max.saturating_sub(min), outer),
            None => JoinBuffer::new(EventTime::MAX, outer),
        };
        Side {
            not_null: keys.iter().copied().chain(time_bounds.map(|(time, ..)| time)).collect(),
            keys,
            time_bounds,
            outer,
            codec: RowCodec::new(&spec.inputs[side]),
            buffer,
            restored_rows: HashMap::new(),
            stored_numbers: StoredNumbers::default(),
        }
    }

    /// Writes the rows added since the last snapshot, or all rows for a full (base) snapshot.
    fn snapshot(&mut self, tag: u8, writer: &mut Writer, hashes: &mut Vec<u64>) {
        if writer.is_base() {
            self.stored_numbers = StoredNumbers::default();
        }
        let changed = self.buffer.take_newly_matched();
        for (first, batch) in self.buffer.take_dirty_rows(writer.is_base()) {
            key::hashes(&batch, &self.keys, hashes);
            self.codec.serialize(&batch, hashes, tag, writer, |row, bytes| {
                if self.outer {
                    let row = first + row as u32;
                    bytes.extend_from_slice(&self.stored_numbers.of(row).to_le_bytes());
                    bytes.push(u8::from(self.buffer.is_matched(row)));
                }
            });
        }
        if !writer.is_base() {
            for row in changed.into_iter().filter(|&row| self.buffer.contains(row)) {
                writer.block(key::group(self.buffer.link(row).hash), |bytes| {
                    bytes.push(tag | MATCHED);
                    bytes.extend_from_slice(&self.stored_numbers.of(row).to_le_bytes());
                });
            }
        }
    }

    /// Restores the rows of one snapshot part.
    fn restore(&mut self, restored_rows: &RestoredRows<'_>, hashes: &mut Vec<u64>) -> Result<(), OperatorError> {
        let mut numbers = restored_rows.numbers.iter();
        for batch in self.codec.batches(&restored_rows.rows)? {
            key::hashes(&batch, &self.keys, hashes);
            let rows = batch.num_rows();
            let first = self
                .buffer
                .push(batch.clone(), hashes, times(self.time_bounds, &batch).as_deref())?;
            for (row, &(group, number, matched)) in (first..).zip(numbers.by_ref().take(rows)) {
                self.restored_rows.insert((group, number), row);
                self.stored_numbers.restored.push(number);
                self.stored_numbers.highest = self.stored_numbers.highest.max(number);
                if matched {
                    self.buffer.set_matched(row);
                }
            }
        }
        for row in restored_rows
            .matched
            .iter()
            .filter_map(|row| self.restored_rows.get(row))
        {
            self.buffer.set_matched(*row);
        }
        Ok(())
    }
}

impl StreamJoin {
    /// Creates the operator. Its output may lag the watermark by `delay_ms`.
    pub fn new(spec: &JoinSpec, time_bounds: Option<TimeBounds>, delay_ms: i64) -> StreamJoin {
        StreamJoin {
            matcher: Matcher::comparing_keys(spec),
            sides: [Side::new(spec, 0, time_bounds), Side::new(spec, 1, time_bounds)],
            bounded: [false; 2],
            delay_ms,
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            needs_finish_restore: false,
            hashes: Vec::new(),
        }
    }

    /// Creates the operator for bounded inputs. The input opposite an outer side must be bounded.
    pub(crate) fn with_bounded(spec: &JoinSpec, bounded: [bool; 2]) -> StreamJoin {
        StreamJoin {
            bounded,
            ..StreamJoin::new(spec, None, 0)
        }
    }

    /// Emits the unmatched rows of an outer side that expire at `watermark`.
    fn emit_expired(&mut self, port: usize, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        let buffer = &mut self.sides[port].buffer;
        for rows in buffer.take_unmatched(watermark).chunks(ROWS_MAX) {
            let columns = buffer.columns(rows.iter().copied());
            output.emit(self.matcher.pad(port, &columns, rows.len())?);
        }
        Ok(())
    }

    /// After a restore, drops the rows that had expired before the snapshot.
    fn finish_restore(&mut self) -> Result<(), OperatorError> {
        let restored_watermarks = &self.restored_watermarks;
        if !std::mem::take(&mut self.needs_finish_restore) || restored_watermarks.is_empty() {
            return Ok(());
        }
        for side in &mut self.sides {
            side.restored_rows = HashMap::new();
            let kept = side
                .buffer
                .compact(|hash, end| end > restored_watermarks.for_hash(hash))?;
            if side.outer {
                side.stored_numbers.restored = kept.into_iter().map(|row| side.stored_numbers.of(row)).collect();
            }
        }
        Ok(())
    }

    /// Buffers the rows that have not expired. On an outer side, emits those that expired unmatched.
    fn store(
        &mut self,
        port: usize,
        mut batch: RecordBatch,
        mut matched: Vec<bool>,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        if self.sides[port].buffer.is_stopped() && !self.sides[port].outer {
            return Ok(());
        }
        let expired = self.expired(port, &batch);
        if expired.contains(&true) {
            let unmatched = expired
                .iter()
                .zip(&matched)
                .map(|(expired, matched)| *expired && !matched);
            let unmatched: Vec<bool> = unmatched.collect();
            if unmatched.contains(&true) {
                let (unmatched, _) = split(&batch, &unmatched.into())?;
                self.matcher.emit_unmatched(port, &unmatched, output)?;
            }
            (_, batch) = split(&batch, &expired.clone().into())?;
            retain(&mut self.hashes, &expired);
            retain(&mut matched, &expired);
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let side = &mut self.sides[port];
        let times = times(side.time_bounds, &batch);
        let first = side.buffer.push(batch.clone(), &self.hashes, times.as_deref())?;
        let found = (first..).zip(matched).filter(|(_, matched)| *matched);
        found.for_each(|(row, _)| side.buffer.set_matched(row));
        Ok(())
    }

    /// Counts the late rows of a batch. `self.hashes` must belong to it.
    fn count_late(
        &self,
        port: usize,
        batch: &RecordBatch,
        times: &[i64],
        matched: &[bool],
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let expired = self.expired(port, batch);
        for (reason, is_lost) in [(TOO_LATE, true), (PARTLY_JOINED, false)] {
            let is_counted = |row: usize| {
                let watermark = self.restored_watermarks.effective(self.watermark, self.hashes[row]);
                times[row] <= watermark && is_lost == (expired[row] && !matched[row])
            };
            let mask = BooleanBuffer::collect_bool(times.len(), is_counted).into();
            output.count_dropped(reason, &filter_record_batch(batch, &mask)?);
        }
        Ok(())
    }

    /// Returns, for each row, whether it has expired. `self.hashes` must belong to `batch`.
    fn expired(&self, port: usize, batch: &RecordBatch) -> Vec<bool> {
        let side = &self.sides[port];
        let times = times(side.time_bounds, batch);
        let is_expired = |(row, hash): (usize, &u64)| {
            let watermark = self.restored_watermarks.effective(self.watermark, *hash);
            let time = times.as_ref().map_or(0, |times| times[row]);
            side.buffer.is_expired(time, watermark)
        };
        self.hashes.iter().enumerate().map(is_expired).collect()
    }
}

/// Retains the values of the rows that have not expired.
fn retain<T>(values: &mut Vec<T>, expired: &[bool]) {
    let mut expired = expired.iter();
    values.retain(|_| expired.next() == Some(&false));
}

fn times(time_bounds: Option<(usize, i64, i64)>, batch: &RecordBatch) -> Option<ScalarBuffer<i64>> {
    let (time, ..) = time_bounds?;
    Some(timestamp::event_times(batch.column(time)).into_parts().1)
}

impl Operator for StreamJoin {
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        self.finish_restore()?;
        let side = &self.sides[port];
        let (batch, unmatched) = split_nulls(batch, &side.not_null)?;
        match (unmatched, side.time_bounds) {
            (Some(unmatched), _) if side.outer => self.matcher.emit_unmatched(port, &unmatched, output)?,
            (Some(unmatched), Some((time, ..))) => {
                let (_, timeless) = split_nulls(unmatched, &[time])?;
                timeless.iter().for_each(|rows| output.count_dropped(NULL_TIME, rows));
            }
            _ => {}
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let [left, right] = &mut self.sides;
        let (own, other_side) = if port == LEFT { (left, right) } else { (right, left) };
        key::hashes(&batch, &own.keys, &mut self.hashes);
        let own_times = times(own.time_bounds, &batch);
        let own_times = own_times.as_deref().unwrap_or_default();
        let probe = ProbeBatch {
            side: port,
            batch: &batch,
            hashes: &self.hashes,
            time_bounds: own.time_bounds.map(|(_, min, max)| (own_times, min, max)),
            watermark: self.watermark,
        };
        let watermark = self.watermark.max(self.restored_watermarks.highest());
        let may_be_late = own_times.iter().any(|time| *time <= watermark);
        let mut matched = vec![false; if own.outer || may_be_late { batch.num_rows() } else { 0 }];
        self.matcher
            .probe(&probe, &mut other_side.buffer, &mut matched, output)?;
        let is_outer = own.outer;
        if may_be_late {
            self.count_late(port, &batch, own_times, &matched, output)?;
        }
        matched.retain(|_| is_outer);
        self.store(port, batch, matched, output)
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        self.finish_restore()?;
        self.watermark = watermark;
        for port in [0, 1] {
            self.emit_expired(port, watermark, output)?;
            self.sides[port].buffer.evict_expired(watermark)?;
        }
        self.restored_watermarks.release(watermark);
        Ok(())
    }

    fn fan_out(&self, port: usize, batch: &RecordBatch) -> usize {
        let (own, other_side) = (&self.sides[port], &self.sides[1 - port].buffer);
        // The time bounds of an interval join rule out most buffered rows.
        match other_side.uniform_hash() {
            Some(hash) if own.time_bounds.is_none() && has_uniform_hash(batch, &own.keys, hash) => other_side.len(),
            _ => 0,
        }
    }

    fn bounded_inputs(&self) -> Vec<usize> {
        (0..2).filter(|port| self.bounded[*port]).collect()
    }

    fn end_input(&mut self, port: usize, output: &mut Output) -> Result<(), OperatorError> {
        self.finish_restore()?;
        self.emit_expired(1 - port, END, output)?;
        self.sides[1 - port].buffer.stop_buffering();
        let key = self.matcher.shared_key.map(|key| key[port]);
        self.sides[port].buffer.seal(key);
        Ok(())
    }

    fn watermark_delay_ms(&self) -> i64 {
        self.delay_ms
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.finish_restore()?;
        if self.sides.iter().any(|side| side.buffer.is_renumbered()) {
            writer.force_base();
        }
        self.restored_watermarks.snapshot(self.watermark, writer);
        for (number, side) in self.sides.iter_mut().enumerate() {
            side.snapshot(number as u8, writer, &mut self.hashes);
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.needs_finish_restore = true;
        self.restored_watermarks.restore(part)?;
        let mut restored_rows = [RestoredRows::default(), RestoredRows::default()];
        for (group, block) in &part.blocks {
            let tag = *block.first().ok_or_else(corrupt_state)?;
            let side = usize::from(tag & 1);
            let (side, restored_rows) = (&self.sides[side], &mut restored_rows[side]);
            restored_rows
                .block(tag & MATCHED, *group, &block[1..], side.outer)
                .ok_or_else(corrupt_state)?;
        }
        for (side, restored_rows) in self.sides.iter_mut().zip(restored_rows) {
            side.restore(&restored_rows, &mut self.hashes)?;
        }
        Ok(())
    }

    fn continue_snapshot(&mut self) -> bool {
        // Row numbers must not wrap around within a chain.
        let has_numbers_left = self.sides.iter().all(|side| side.stored_numbers.highest < u32::MAX / 2);
        let continues = has_numbers_left && self.finish_restore().is_ok();
        self.sides
            .iter_mut()
            .for_each(|side| drop(side.buffer.take_dirty_rows(false)));
        continues
    }

    fn state_bytes(&self) -> usize {
        self.sides.iter().map(|side| side.buffer.bytes()).sum()
    }

    fn state_entries(&self) -> usize {
        self.sides.iter().map(|side| side.buffer.len()).sum()
    }
}

/// The contents of a snapshot part for one side.
#[derive(Debug, Default)]
struct RestoredRows<'a> {
    rows: Vec<&'a [u8]>,
    /// For an outer side: the key group, number and matched flag of each row.
    numbers: Vec<(KeyGroup, u32, bool)>,
    /// Rows of this or an earlier part that matched after they were written.
    matched: Vec<(KeyGroup, u32)>,
}

impl<'a> RestoredRows<'a> {
    fn block(&mut self, kind: u8, group: KeyGroup, block: &'a [u8], outer: bool) -> Option<()> {
        let mut reader = Reader(block);
        while !reader.is_empty() {
            if kind == MATCHED {
                self.matched.push((group, reader.u32()?));
                continue;
            }
            if outer {
                self.numbers.push((group, reader.u32()?, reader.u8()? == 1));
            }
            self.rows.push(reader.bytes()?);
        }
        Some(())
    }
}

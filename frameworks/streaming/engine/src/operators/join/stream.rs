//! Pairs the rows of two streams that have equal keys, and whose times are near where that is asked for.
//!
//! A pair is given out as soon as its second row comes. A row is kept for as long as a partner may come that is not late; that
//! is for ever where times do not matter, unless the other input is bounded: then it is until that has ended.
//!
//! Rows that are late find those partners that are still kept. An outer join gives every row of its outer side, late or not: a
//! row without a partner when it is over, at once if it was over when it came.
//!
//! A snapshot names the rows of outer sides by numbers, so that the next one can say which of them have found a partner since.

use std::collections::HashMap;

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;

use super::Shape;
use super::buffer::JoinBuffer;
use super::probe::{LEFT, Matcher, ProbeBatch, has_only_hash, split, split_nulls};
use crate::batch::{BEGINNING, END, EventTime, ROWS_MAX};
use crate::key::{self, KeyGroup};
use crate::operator::{Fault, Operator, Output};
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::restored::corrupt_state;
use crate::operators::row_codec::RowCodec;
use crate::state::codec::Reader;
use crate::state::{Part, Writer};

/// How near the times of two rows must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Near {
    /// The columns of the left and the right time.
    pub times: [usize; 2],
    /// The least that the right time may be after the left one, in milliseconds.
    pub lower_ms: i64,
    /// The most that the right time may be after the left one, in milliseconds.
    pub upper_ms: i64,
}

/// Pairs rows as they come.
#[derive(Debug)]
pub struct StreamJoin {
    pairs: Matcher,
    sides: [Side; 2],
    /// The inputs whose end makes it needless to keep the rows of the other.
    bounded: [bool; 2],
    delay_ms: i64,
    watermark: EventTime,
    floors: Option<RestoredWatermarks>,
    /// Whether there may be rows that were over when their state was taken over.
    restored: bool,
    hashes: Vec<u64>,
}

#[derive(Debug)]
struct Side {
    keys: Vec<usize>,
    /// The columns that must not be NULL.
    needed: Vec<usize>,
    /// The column of the time, and how much later a partner's may be: at least, and at most.
    near: Option<(usize, i64, i64)>,
    outer: bool,
    codec: RowCodec,
    kept: JoinBuffer,
    /// The rows that were read by the group and number under which they were written down, for an outer side.
    read: HashMap<(KeyGroup, u32), u32>,
}

/// The tag of a block in a snapshot is the side; with this, it holds numbers of rows that have found a partner, and no rows.
const MATCHED: u8 = 2;

impl Side {
    fn new(shape: &Shape, side: usize, near: Option<Near>) -> Side {
        let near = near.map(|near| match side {
            LEFT => (near.times[0], near.lower_ms, near.upper_ms),
            _ => (
                near.times[1],
                near.upper_ms.saturating_neg(),
                near.lower_ms.saturating_neg(),
            ),
        });
        let keys = shape.keys[side].clone();
        let outer = shape.is_outer(side);
        let retention_ms = near.map_or(EventTime::MAX, |(_, _, most)| most);
        Side {
            needed: keys.iter().copied().chain(near.map(|(time, ..)| time)).collect(),
            keys,
            near,
            outer,
            codec: RowCodec::new(&shape.inputs[side]),
            kept: JoinBuffer::new(retention_ms, outer),
            read: HashMap::new(),
        }
    }

    /// Writes down what is new, or everything.
    fn snapshot(&mut self, tag: u8, writer: &mut Writer, hashes: &mut Vec<u64>) {
        let changed = self.kept.take_newly_matched();
        for (first, batch) in self.kept.take_unwritten(writer.is_base()) {
            key::hashes(&batch, &self.keys, hashes);
            self.codec.put(&batch, hashes, tag, writer, |row, bytes| {
                if self.outer {
                    let row = first + row as u32;
                    bytes.extend_from_slice(&row.to_le_bytes());
                    bytes.push(u8::from(self.kept.is_matched(row)));
                }
            });
        }
        if !writer.is_base() {
            for row in changed.into_iter().filter(|&row| self.kept.has(row)) {
                writer.block(key::group(self.kept.link(row).hash), |bytes| {
                    bytes.push(tag | MATCHED);
                    bytes.extend_from_slice(&row.to_le_bytes());
                });
            }
        }
    }

    /// Takes over what was written down.
    fn restore(&mut self, read: &Read<'_>, hashes: &mut Vec<u64>) -> Result<(), Fault> {
        let mut numbers = read.numbers.iter();
        for batch in self.codec.batches(&read.rows)? {
            key::hashes(&batch, &self.keys, hashes);
            let rows = batch.num_rows();
            let first = self.kept.push(batch.clone(), hashes, times(self.near, &batch))?;
            for (row, &(group, number, matched)) in (first..).zip(numbers.by_ref().take(rows)) {
                self.read.insert((group, number), row);
                if matched {
                    self.kept.set_matched(row);
                }
            }
        }
        for row in read.matched.iter().filter_map(|row| self.read.get(row)) {
            self.kept.set_matched(*row);
        }
        Ok(())
    }
}

impl StreamJoin {
    /// An operator for rows of two streams. The rows that it gives out may be `delay_ms` behind the watermark.
    pub fn new(shape: &Shape, near: Option<Near>, delay_ms: i64) -> StreamJoin {
        StreamJoin {
            pairs: shape.pairs(),
            sides: [Side::new(shape, 0, near), Side::new(shape, 1, near)],
            bounded: [false; 2],
            delay_ms,
            watermark: BEGINNING,
            floors: None,
            restored: false,
            hashes: Vec::new(),
        }
    }

    /// An operator for inputs of which some are bounded. The input opposite an outer side must be.
    pub(crate) fn with_bounded(shape: &Shape, bounded: [bool; 2]) -> StreamJoin {
        StreamJoin {
            bounded,
            ..StreamJoin::new(shape, None, 0)
        }
    }

    /// Emits the rows of an outer side that expire at a watermark without a partner.
    fn give_expired(&mut self, port: usize, watermark: EventTime, output: &mut Output) -> Result<(), Fault> {
        let kept = &mut self.sides[port].kept;
        for rows in kept.take_unmatched(watermark).chunks(ROWS_MAX) {
            let columns = kept.columns(rows.iter().copied());
            self.pairs.emit_unmatched(port, columns, rows.len(), output)?;
        }
        Ok(())
    }

    /// Forgets rows that were over already for the worker whose state was taken over.
    fn settle(&mut self) -> Result<(), Fault> {
        if !std::mem::take(&mut self.restored) {
            return Ok(());
        }
        let Some(floors) = &self.floors else { return Ok(()) };
        for side in &mut self.sides {
            side.read = HashMap::new();
            side.kept.compact(|hash, end| end > floors.of(hash))?;
        }
        Ok(())
    }

    /// Keeps those rows that are not over. Those that are, and have found no partner, are given out by an outer side.
    fn keep(
        &mut self,
        port: usize,
        mut batch: RecordBatch,
        mut matched: Vec<bool>,
        output: &mut Output,
    ) -> Result<(), Fault> {
        let over = self.over(port, &batch);
        if over.contains(&true) {
            let alone = over.iter().zip(&matched).map(|(over, matched)| *over && !matched);
            let alone: Vec<bool> = alone.collect();
            if alone.contains(&true) {
                let (alone, _) = split(&batch, &alone.into())?;
                self.emit_unmatched(port, &alone, output)?;
            }
            (_, batch) = split(&batch, &over.clone().into())?;
            retain(&mut self.hashes, &over);
            retain(&mut matched, &over);
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let side = &mut self.sides[port];
        let times = times(side.near, &batch);
        let first = side.kept.push(batch.clone(), &self.hashes, times)?;
        let found = (first..).zip(matched).filter(|(_, matched)| *matched);
        found.for_each(|(row, _)| side.kept.set_matched(row));
        Ok(())
    }

    /// Which rows of a batch can find no partner any more that is not late. `self.hashes` are theirs.
    fn over(&self, port: usize, batch: &RecordBatch) -> Vec<bool> {
        let side = &self.sides[port];
        let times = times(side.near, batch);
        let is_expired = |(row, hash): (usize, &u64)| {
            let floor = self.floors.as_ref().map_or(BEGINNING, |floors| floors.of(*hash));
            let time = times.map_or(0, |times| times[row]);
            side.kept.is_expired(time, self.watermark.max(floor))
        };
        self.hashes.iter().enumerate().map(is_expired).collect()
    }

    fn emit_unmatched(&self, port: usize, rows: &RecordBatch, output: &mut Output) -> Result<(), Fault> {
        self.pairs
            .emit_unmatched(port, rows.columns().to_vec(), rows.num_rows(), output)
    }
}

/// Keeps what belongs to rows that are not over.
fn retain<T>(values: &mut Vec<T>, over: &[bool]) {
    let mut over = over.iter();
    values.retain(|_| over.next() == Some(&false));
}

fn times(near: Option<(usize, i64, i64)>, batch: &RecordBatch) -> Option<&[i64]> {
    let (time, ..) = near?;
    Some(batch.column(time).as_primitive::<TimestampMillisecondType>().values())
}

impl Operator for StreamJoin {
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
        self.settle()?;
        let (batch, alone) = split_nulls(batch, &self.sides[port].needed)?;
        if let Some(alone) = alone.filter(|_| self.sides[port].outer) {
            self.emit_unmatched(port, &alone, output)?;
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let [left, right] = &mut self.sides;
        let (mine, others) = if port == LEFT { (left, right) } else { (right, left) };
        key::hashes(&batch, &mine.keys, &mut self.hashes);
        let probe = ProbeBatch {
            side: port,
            batch: &batch,
            hashes: &self.hashes,
            near: mine
                .near
                .map(|(_, least, most)| (times(mine.near, &batch).unwrap_or_default(), least, most)),
            watermark: self.watermark,
        };
        let mut matched = vec![false; if mine.outer { batch.num_rows() } else { 0 }];
        self.pairs.find(&probe, &mut others.kept, &mut matched, output)?;
        self.keep(port, batch, matched, output)
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), Fault> {
        self.settle()?;
        self.watermark = watermark;
        for port in [0, 1] {
            self.give_expired(port, watermark, output)?;
            self.sides[port].kept.forget(watermark)?;
        }
        if self.floors.as_ref().is_some_and(|floors| floors.highest() <= watermark) {
            self.floors = None;
        }
        Ok(())
    }

    fn fan_out(&self, port: usize, batch: &RecordBatch) -> usize {
        let (own, others) = (&self.sides[port], &self.sides[1 - port].kept);
        // The times of an interval join rule out most of the kept rows.
        match others.only_hash() {
            Some(hash) if own.near.is_none() && has_only_hash(batch, &own.keys, hash) => others.len(),
            _ => 0,
        }
    }

    fn bounded_inputs(&self) -> Vec<usize> {
        (0..2).filter(|port| self.bounded[*port]).collect()
    }

    fn end_input(&mut self, port: usize, output: &mut Output) -> Result<(), Fault> {
        self.settle()?;
        self.give_expired(1 - port, END, output)?;
        self.sides[1 - port].kept.close();
        self.sides[port].kept.seal();
        Ok(())
    }

    fn watermark_delay_ms(&self) -> i64 {
        self.delay_ms
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), Fault> {
        self.settle()?;
        if self.sides.iter().any(|side| side.kept.is_renumbered()) {
            writer.replace();
        }
        let (watermark, owned) = (self.watermark, writer.owned());
        writer.for_owners(|bytes| RestoredWatermarks::put(self.floors.as_ref(), owned, watermark, bytes));
        for (number, side) in self.sides.iter_mut().enumerate() {
            side.snapshot(number as u8, writer, &mut self.hashes);
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), Fault> {
        self.restored = true;
        RestoredWatermarks::restore(&mut self.floors, part)?;
        let mut read = [Read::default(), Read::default()];
        for (group, block) in &part.blocks {
            let tag = *block.first().ok_or_else(corrupt_state)?;
            let side = usize::from(tag & 1);
            let (side, read) = (&self.sides[side], &mut read[side]);
            read.block(tag & MATCHED, *group, &block[1..], side.outer)
                .ok_or_else(corrupt_state)?;
        }
        for (side, read) in self.sides.iter_mut().zip(read) {
            side.restore(&read, &mut self.hashes)?;
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.sides.iter().map(|side| side.kept.bytes()).sum()
    }
}

/// What a part of a snapshot says of one side.
#[derive(Debug, Default)]
struct Read<'a> {
    rows: Vec<&'a [u8]>,
    /// For an outer side, the group and number of each row, and whether it had found a partner.
    numbers: Vec<(KeyGroup, u32, bool)>,
    /// Rows of this part or those before it that had found one since.
    matched: Vec<(KeyGroup, u32)>,
}

impl<'a> Read<'a> {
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

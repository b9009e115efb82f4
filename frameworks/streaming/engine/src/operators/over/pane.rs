//! The state of the partitions of an OVER operator. A partition is identified by its slot, the dense number that
//! [`Keyed`] assigns to its key. A row is due when the watermark has made its position in the sort order final.
//!
//! A snapshot has these entries for the partitions of a pane:
//!
//! ```text
//! removed: key · 0 u8
//! whole:   key · 1 u8 · last time i64 · update time u32 · body
//! changed: key · 2 u8 · last time i64 · update time u32 · number of stored sorted rows that remain u32 · body
//! body:    counters 4 × i64 · last sort key · sorted rows · unsorted rows with their times · accumulators
//! ```
//!
//! The body of a changed partition has only its new rows. Its stored unsorted rows remain if they are after the last
//! time. In the legacy format, which has no version, each entry is a key and a whole body.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use super::evaluator::Evaluator;
use crate::batch::{BEGINNING, DataType, EventTime};
use crate::operators::aggregate::accumulator::Accumulator;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::groups::NO_SLOT;
use crate::operators::keyed::Keyed;
use crate::operators::ttl::{DELETED, Expiry, UNKNOWN};
use crate::state::Writer;
use crate::state::codec::{Reader, put_bytes};

const REMOVED: u8 = 0;
const WHOLE: u8 = 1;
const CHANGED: u8 = 2;

/// The partitions of one time window (such as TUMBLE), or of the whole stream if the input is not windowed.
#[derive(Debug)]
pub(super) struct Pane {
    /// A partition has the processing time of its last row, unless it was removed.
    pub(super) partitions: Keyed<Partition>,
    /// For each window function, its accumulator if it is a running aggregate.
    pub(super) running: Vec<Option<Box<dyn Accumulator>>>,
    /// The serialized state of `running` for a partition without rows.
    empty_state: Vec<u8>,
    /// A min-heap of the earliest buffered time of each partition.
    due_queue: BinaryHeap<Reverse<(EventTime, u32)>>,
}

#[derive(Debug, Default)]
pub(super) struct Partition {
    /// The rows that are not sorted yet, in arrival order, each with the watermark at which it is due.
    unsorted_rows: Vec<(EventTime, Box<[u8]>)>,
    /// The earliest time in `unsorted_rows`.
    due_at: Option<EventTime>,
    /// The sorted rows. The last `unemitted_count` rows wait for their frames to be complete. The earlier rows were
    /// emitted, but are still in the frames of later rows.
    pub(super) rows: VecDeque<Box<[u8]>>,
    pub(super) unemitted_count: usize,
    /// No row that was sorted has a later time.
    last_time: EventTime,
    /// The counters for ROW_NUMBER, RANK and DENSE_RANK.
    pub(super) row_number: i64,
    pub(super) rank: i64,
    pub(super) dense_rank: i64,
    /// The sort key of the last emitted row.
    pub(super) last_sort_key: Box<[u8]>,
    /// The watermark at which the frames of the first unemitted row are complete. `None` if those frames also need a
    /// row that has not arrived.
    pub(super) frames_complete_at: Option<EventTime>,
    /// The numbers of leading sorted and unsorted rows that snapshots have, if they have the partition.
    stored: Option<(usize, usize)>,
}

impl Pane {
    pub(super) fn new(key_types: &[DataType], evaluator: &Evaluator) -> Pane {
        let mut empty_state = Vec::new();
        for mut running in evaluator.running().into_iter().flatten() {
            running.resize(1);
            running.serialize(0, &mut empty_state);
        }
        Pane {
            partitions: Keyed::new(key_types),
            running: evaluator.running(),
            empty_state,
            due_queue: BinaryHeap::new(),
        }
    }

    pub(super) fn grow(&mut self) {
        let count = self.partitions.len();
        self.running
            .iter_mut()
            .flatten()
            .for_each(|running| running.resize(count));
    }

    /// `now` is the processing time for the TTL.
    pub(super) fn buffer_row(&mut self, slot: u32, time: EventTime, row: Box<[u8]>, now: u32) {
        if !self.partitions.has_time(slot) {
            self.partitions[slot as usize].last_time = BEGINNING;
        }
        self.partitions.set_time(slot, now);
        self.partitions.mark(slot);
        let partition = &mut self.partitions[slot as usize];
        partition.unsorted_rows.push((time, row));
        if partition.due_at.is_none_or(|first| time < first) {
            partition.due_at = Some(time);
            self.due_queue.push(Reverse((time, slot)));
        }
    }

    /// Returns the partitions that have rows due by `until`.
    pub(super) fn due(&mut self, until: EventTime) -> Vec<u32> {
        let mut slots = Vec::new();
        while let Some(Reverse((time, slot))) = self.due_queue.peek()
            && *time <= until
        {
            slots.push(*slot);
            self.due_queue.pop();
        }
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// Schedules a partition for its earliest buffered row.
    pub(super) fn schedule(&mut self, slot: u32) {
        let partition = &self.partitions[slot as usize];
        let times = partition.frames_complete_at.into_iter().chain(partition.due_at);
        self.due_queue.extend(times.map(|time| Reverse((time, slot))));
    }

    /// Returns the partitions whose TTL has passed, and in which no row waits for the watermark.
    pub(super) fn expired(&mut self, expiry: Option<&mut Expiry>) -> Vec<u32> {
        let mut slots = self.partitions.expired(expiry);
        slots.retain(|slot| {
            let partition = &self.partitions[*slot as usize];
            partition.due_at.is_none() && partition.frames_complete_at.is_none()
        });
        slots
    }

    /// Removes the partitions whose rows are all emitted, and are too old for the frame of any later row. `horizon`
    /// returns the latest time that is too old for the key with a hash.
    pub(super) fn remove_passed(&mut self, horizon: impl Fn(u64) -> Option<EventTime>) {
        for slot in 0..self.partitions.len() {
            let partition = &self.partitions[slot];
            let is_emitted =
                self.partitions.has_time(slot as u32) && partition.due_at.is_none() && partition.unemitted_count == 0;
            if is_emitted && Some(partition.last_time) <= horizon(self.partitions.keys().hash(slot)) {
                self.remove(slot);
            }
        }
    }

    pub(super) fn remove(&mut self, slot: usize) {
        self.partitions[slot] = Partition::default();
        self.partitions.touch(slot as u32, DELETED);
        let mut empty_state = Reader(&self.empty_state);
        for running in self.running.iter_mut().flatten() {
            let read = running.deserialize(slot, &mut empty_state);
            debug_assert!(read.is_some(), "the state of an empty partition is well-formed");
        }
    }

    /// Releases the slots of removed partitions, if there are many. Their removal must be in a snapshot.
    pub(super) fn compact(&mut self, evaluator: &Evaluator) {
        let count = self.partitions.len() as u32;
        let Some(compaction) = self.partitions.compact(Keyed::has_time) else {
            return;
        };
        let old = std::mem::replace(&mut self.running, evaluator.running());
        self.grow();
        let mut bytes = Vec::new();
        for (old, new) in old.iter().flatten().zip(self.running.iter_mut().flatten()) {
            for slot in (0..count).filter(|slot| compaction.slot(*slot) != NO_SLOT) {
                bytes.clear();
                old.serialize(slot as usize, &mut bytes);
                let read = new.deserialize(compaction.slot(slot) as usize, &mut Reader(&bytes));
                debug_assert!(read.is_some(), "an accumulator reads what it wrote");
            }
        }
        self.due_queue = BinaryHeap::new();
        (0..self.partitions.len() as u32).for_each(|slot| self.schedule(slot));
    }

    /// Writes the partitions, or their changes. Each block starts with `header`.
    pub(super) fn snapshot(&mut self, header: &[u8], writer: &mut Writer) {
        let is_base = writer.is_base();
        let slots = self.partitions.slots_to_write(is_base, Keyed::has_time);
        self.partitions
            .write(writer, &slots, header, |partitions, slot, bytes| {
                let updated_at = partitions.time(slot);
                if updated_at == DELETED {
                    return bytes.push(REMOVED);
                }
                let is_whole = partitions[slot as usize].serialize(updated_at, is_base, bytes);
                for running in self.running.iter_mut().flatten() {
                    running.snapshot(slot as usize, is_whole, bytes);
                }
            });
    }

    /// Applies an entry of a snapshot. `legacy` is set for the legacy format, whose watermarks replace the last times.
    pub(super) fn deserialize(&mut self, reader: &mut Reader<'_>, legacy: Option<&RestoredWatermarks>) -> Option<()> {
        let slot = self.partitions.restore_key(reader)? as usize;
        self.grow();
        let (kind, last_time, updated_at) = match legacy {
            Some(watermarks) => (WHOLE, watermarks.for_hash(self.partitions.keys().hash(slot)), UNKNOWN),
            None => match reader.u8()? {
                REMOVED => {
                    self.remove(slot);
                    return Some(());
                }
                kind => (kind, reader.i64()?, reader.u32()?),
            },
        };
        self.partitions.set_time(slot as u32, updated_at);
        let old = std::mem::take(&mut self.partitions[slot]);
        let (mut rows, mut unsorted_rows) = (VecDeque::new(), Vec::new());
        if kind == CHANGED {
            (rows, unsorted_rows) = (old.rows, old.unsorted_rows);
            rows.drain(..rows.len().checked_sub(reader.u32()? as usize)?);
            unsorted_rows.retain(|(time, _)| *time > last_time);
        }
        let mut partition = Partition {
            rows,
            unsorted_rows,
            last_time,
            row_number: reader.i64()?,
            rank: reader.i64()?,
            dense_rank: reader.i64()?,
            unemitted_count: usize::try_from(reader.i64()?).ok()?,
            last_sort_key: reader.bytes()?.into(),
            ..Partition::default()
        };
        for _ in 0..reader.u32()? {
            partition.rows.push_back(reader.bytes()?.into());
        }
        for _ in 0..reader.u32()? {
            partition.unsorted_rows.push((reader.i64()?, reader.bytes()?.into()));
        }
        for running in self.running.iter_mut().flatten() {
            running.deserialize(slot, reader)?;
        }
        partition.due_at = partition.unsorted_rows.iter().map(|(time, _)| *time).min();
        // The next watermark recomputes when the unemitted rows are due.
        partition.frames_complete_at = (partition.unemitted_count > 0).then_some(BEGINNING);
        self.partitions[slot] = partition;
        self.schedule(slot as u32);
        Some(())
    }

    pub(super) fn bytes(&self) -> usize {
        let partition_bytes = |partition: &Partition| {
            let unsorted = partition.unsorted_rows.iter().map(|(_, row)| row);
            let rows = partition.rows.iter().chain(unsorted).chain([&partition.last_sort_key]);
            let rows: usize = rows.map(|row| row.len().next_multiple_of(16)).sum();
            rows + partition.rows.capacity() * 16 + partition.unsorted_rows.capacity() * 24
        };
        let running = self.running.iter().flatten().map(|running| running.bytes());
        let partitions = self.partitions.iter().map(partition_bytes);
        self.partitions.bytes() + self.due_queue.capacity() * 16 + running.chain(partitions).sum::<usize>()
    }

    pub(super) fn entries(&self) -> usize {
        let entries = |partition: &Partition| 1 + partition.rows.len() + partition.unsorted_rows.len();
        let running = self.running.iter().flatten();
        let values = running.map(|running| running.stored_values() as usize);
        self.partitions.iter().map(entries).chain(values).sum::<usize>() + self.due_queue.len()
    }
}

impl Partition {
    /// Appends the rows that are due by `until` to the sorted rows. Returns true if there were any.
    pub(super) fn sort_due(&mut self, until: EventTime, sorts: bool) -> bool {
        if let Some((_, stored)) = &mut self.stored {
            let stored_rows = self.unsorted_rows[..*stored].iter();
            *stored = stored_rows.filter(|(time, _)| *time > until).count();
        }
        let unsorted_rows = std::mem::take(&mut self.unsorted_rows);
        let (due, rest): (Vec<_>, Vec<_>) = unsorted_rows.into_iter().partition(|(time, _)| *time <= until);
        self.due_at = rest.iter().map(|(time, _)| *time).min();
        self.last_time = due.iter().map(|(time, _)| *time).max().unwrap_or(self.last_time);
        (self.unsorted_rows, self.frames_complete_at) = (rest, None);
        let mut due: Vec<Box<[u8]>> = due.into_iter().map(|(_, row)| row).collect();
        if sorts {
            due.sort_unstable();
        }
        self.unemitted_count += due.len();
        let has_due = !due.is_empty();
        self.rows.extend(due);
        has_due
    }

    /// Writes an entry up to its accumulators. Returns true if it is whole.
    fn serialize(&mut self, updated_at: u32, is_base: bool, bytes: &mut Vec<u8>) -> bool {
        let counts = (self.rows.len(), self.unsorted_rows.len());
        let stored = self.stored.replace(counts).filter(|_| !is_base);
        bytes.push(if stored.is_some() { CHANGED } else { WHOLE });
        bytes.extend_from_slice(&self.last_time.to_le_bytes());
        bytes.extend_from_slice(&updated_at.to_le_bytes());
        bytes.extend(stored.iter().flat_map(|(sorted, _)| (*sorted as u32).to_le_bytes()));
        for number in [self.row_number, self.rank, self.dense_rank, self.unemitted_count as i64] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        put_bytes(bytes, &self.last_sort_key);
        let (sorted, unsorted) = stored.unwrap_or_default();
        bytes.extend_from_slice(&((counts.0 - sorted) as u32).to_le_bytes());
        self.rows.range(sorted..).for_each(|row| put_bytes(bytes, row));
        bytes.extend_from_slice(&((counts.1 - unsorted) as u32).to_le_bytes());
        for (time, row) in &self.unsorted_rows[unsorted..] {
            bytes.extend_from_slice(&time.to_le_bytes());
            put_bytes(bytes, row);
        }
        stored.is_none()
    }

    /// Drops the first `count` sorted rows.
    pub(super) fn drop_first(&mut self, count: usize) {
        self.rows.drain(..count);
        if let Some((stored, _)) = &mut self.stored {
            *stored = stored.saturating_sub(count);
        }
    }
}

//! The state of the partitions of an OVER operator. A partition is identified by its slot, the dense number that
//! [`Groups`] assigns to its key. A row is due when the watermark has made its position in the sort order final.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::batch::{BEGINNING, DataType, EventTime};
use crate::operators::aggregate::accumulator::Accumulator;
use crate::operators::groups::Groups;
use crate::state::codec::{Reader, put_bytes};

/// The partitions of one time window (such as TUMBLE), or of the whole stream if the input is not windowed.
#[derive(Debug)]
pub(super) struct Pane {
    pub(super) groups: Groups,
    pub(super) partition_states: Vec<Partition>,
    /// For each window function, its accumulator if it is a running aggregate.
    pub(super) running: Vec<Option<Box<dyn Accumulator>>>,
    /// A min-heap of the earliest buffered time of each partition.
    due_queue: BinaryHeap<Reverse<(EventTime, u32)>>,
}

#[derive(Debug, Default)]
pub(super) struct Partition {
    /// The rows that are not sorted yet, each with the watermark at which it is due.
    unsorted_rows: Vec<(EventTime, Box<[u8]>)>,
    /// The sorted rows. The last `unemitted_count` rows wait for their frames to be complete. The earlier rows were
    /// emitted, but are still in the frames of later rows.
    pub(super) rows: VecDeque<Box<[u8]>>,
    pub(super) unemitted_count: usize,
    /// The counters for ROW_NUMBER, RANK and DENSE_RANK.
    pub(super) row_number: i64,
    pub(super) rank: i64,
    pub(super) dense_rank: i64,
    /// The sort key of the last emitted row.
    pub(super) last_sort_key: Box<[u8]>,
    /// The watermark at which the frames of the first unemitted row are complete. `None` if those frames also need a
    /// row that has not arrived.
    pub(super) frames_complete_at: Option<EventTime>,
    pub(super) changed: bool,
}

impl Pane {
    pub(super) fn new(key_types: &[DataType], running: Vec<Option<Box<dyn Accumulator>>>) -> Pane {
        Pane {
            groups: Groups::new(key_types),
            partition_states: Vec::new(),
            running,
            due_queue: BinaryHeap::new(),
        }
    }

    pub(super) fn grow(&mut self) {
        let count = self.groups.len();
        self.partition_states.resize_with(count, Partition::default);
        self.running
            .iter_mut()
            .flatten()
            .for_each(|running| running.resize(count));
    }

    pub(super) fn buffer_row(&mut self, slot: u32, time: EventTime, row: Box<[u8]>) {
        let partition = &mut self.partition_states[slot as usize];
        partition.changed = true;
        let is_first = partition.unsorted_rows.first().is_none_or(|(first, _)| time < *first);
        partition.unsorted_rows.push((time, row));
        if is_first {
            // Keep the earliest row first.
            let last = partition.unsorted_rows.len() - 1;
            partition.unsorted_rows.swap(0, last);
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
        let Partition {
            unsorted_rows,
            frames_complete_at,
            ..
        } = &mut self.partition_states[slot as usize];
        self.due_queue
            .extend(frames_complete_at.map(|time| Reverse((time, slot))));
        if let Some(earliest) = (0..unsorted_rows.len()).min_by_key(|index| unsorted_rows[*index].0) {
            unsorted_rows.swap(0, earliest);
            self.due_queue.push(Reverse((unsorted_rows[0].0, slot)));
        }
    }

    pub(super) fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let partition = &self.partition_states[slot];
        self.groups.serialize(slot, bytes);
        for number in [
            partition.row_number,
            partition.rank,
            partition.dense_rank,
            partition.unemitted_count as i64,
        ] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        put_bytes(bytes, &partition.last_sort_key);
        bytes.extend_from_slice(&(partition.rows.len() as u32).to_le_bytes());
        partition.rows.iter().for_each(|row| put_bytes(bytes, row));
        bytes.extend_from_slice(&(partition.unsorted_rows.len() as u32).to_le_bytes());
        for (time, row) in &partition.unsorted_rows {
            bytes.extend_from_slice(&time.to_le_bytes());
            put_bytes(bytes, row);
        }
        self.running
            .iter()
            .flatten()
            .for_each(|running| running.serialize(slot, bytes));
    }

    /// Deserializes a partition, replacing its current state.
    pub(super) fn deserialize(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.groups.deserialize(reader)? as usize;
        self.grow();
        let mut partition = Partition {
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
        // The next watermark recomputes when the unemitted rows are due.
        partition.frames_complete_at = (partition.unemitted_count > 0).then_some(BEGINNING);
        self.partition_states[slot] = partition;
        self.schedule(slot as u32);
        Some(())
    }

    pub(super) fn bytes(&self) -> usize {
        let partition_bytes = |partition: &Partition| {
            let rows = partition
                .rows
                .iter()
                .chain(partition.unsorted_rows.iter().map(|(_, row)| row));
            size_of::<Partition>() + rows.map(|row| 24 + row.len()).sum::<usize>()
        };
        let running = self.running.iter().flatten().map(|running| running.bytes());
        self.groups.bytes() + running.sum::<usize>() + self.partition_states.iter().map(partition_bytes).sum::<usize>()
    }
}

impl Partition {
    /// Appends the rows that are due by `until` to the sorted rows.
    pub(super) fn sort_due(&mut self, until: EventTime, sorts: bool) {
        let unsorted_rows = std::mem::take(&mut self.unsorted_rows);
        let (due, rest): (Vec<_>, Vec<_>) = unsorted_rows.into_iter().partition(|(time, _)| *time <= until);
        (self.unsorted_rows, self.frames_complete_at) = (rest, None);
        let mut due: Vec<Box<[u8]>> = due.into_iter().map(|(_, row)| row).collect();
        if sorts {
            due.sort_unstable();
        }
        self.unemitted_count += due.len();
        self.changed |= !due.is_empty();
        self.rows.extend(due);
    }
}

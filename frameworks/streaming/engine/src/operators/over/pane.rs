//! The partitions of OVER and their state.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::batch::{BEGINNING, DataType, EventTime};
use crate::operators::aggregate::accumulator::Accumulator;
use crate::operators::groups::Groups;
use crate::state::codec::{Reader, put_bytes};

/// The partitions whose rows are given together, or as time goes on.
#[derive(Debug)]
pub(super) struct Pane {
    pub(super) groups: Groups,
    pub(super) parts: Vec<Part>,
    /// What is computed of all rows before a row, by call.
    pub(super) running: Vec<Option<Box<dyn Accumulator>>>,
    /// The least time that a partition has waiting.
    next: BinaryHeap<Reverse<(EventTime, u32)>>,
}

/// A partition.
#[derive(Debug, Default)]
pub(super) struct Part {
    /// Rows that wait, with the watermark that lets them go.
    waiting: Vec<(EventTime, Box<[u8]>)>,
    /// Rows in order: some that were given, and behind them `open` that wait for later ones.
    pub(super) rows: VecDeque<Box<[u8]>>,
    pub(super) open: usize,
    pub(super) number: i64,
    pub(super) rank: i64,
    pub(super) dense_rank: i64,
    /// By what the last row was ordered.
    pub(super) peer: Box<[u8]>,
    /// The watermark that completes the frames of the first open row, if no further row is needed.
    pub(super) wake: Option<EventTime>,
    pub(super) changed: bool,
}

impl Pane {
    pub(super) fn new(key_types: &[DataType], running: Vec<Option<Box<dyn Accumulator>>>) -> Pane {
        Pane {
            groups: Groups::new(key_types),
            parts: Vec::new(),
            running,
            next: BinaryHeap::new(),
        }
    }

    pub(super) fn grow(&mut self) {
        let count = self.groups.len();
        self.parts.resize_with(count, Part::default);
        self.running
            .iter_mut()
            .flatten()
            .for_each(|running| running.resize(count));
    }

    pub(super) fn wait(&mut self, slot: u32, time: EventTime, row: Box<[u8]>) {
        let part = &mut self.parts[slot as usize];
        part.changed = true;
        let is_first = part.waiting.first().is_none_or(|(first, _)| time < *first);
        part.waiting.push((time, row));
        if is_first {
            // The first one has the least time.
            let last = part.waiting.len() - 1;
            part.waiting.swap(0, last);
            self.next.push(Reverse((time, slot)));
        }
    }

    /// The partitions that have rows up to a time.
    pub(super) fn due(&mut self, until: EventTime) -> Vec<u32> {
        let mut slots = Vec::new();
        while let Some(Reverse((time, slot))) = self.next.peek()
            && *time <= until
        {
            slots.push(*slot);
            self.next.pop();
        }
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// Remembers the least time that a partition has waiting.
    pub(super) fn remind(&mut self, slot: u32) {
        let Part { waiting, wake, .. } = &mut self.parts[slot as usize];
        self.next.extend(wake.map(|time| Reverse((time, slot))));
        if let Some(least) = (0..waiting.len()).min_by_key(|place| waiting[*place].0) {
            waiting.swap(0, least);
            self.next.push(Reverse((waiting[0].0, slot)));
        }
    }

    pub(super) fn put(&self, slot: usize, bytes: &mut Vec<u8>) {
        let part = &self.parts[slot];
        self.groups.put(slot, bytes);
        for number in [part.number, part.rank, part.dense_rank, part.open as i64] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        put_bytes(bytes, &part.peer);
        bytes.extend_from_slice(&(part.rows.len() as u32).to_le_bytes());
        part.rows.iter().for_each(|row| put_bytes(bytes, row));
        bytes.extend_from_slice(&(part.waiting.len() as u32).to_le_bytes());
        for (time, row) in &part.waiting {
            bytes.extend_from_slice(&time.to_le_bytes());
            put_bytes(bytes, row);
        }
        self.running
            .iter()
            .flatten()
            .for_each(|running| running.put(slot, bytes));
    }

    /// Reads a partition that was written down; it replaces what was known of it.
    pub(super) fn get(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.groups.get(reader)? as usize;
        self.grow();
        let mut part = Part {
            number: reader.i64()?,
            rank: reader.i64()?,
            dense_rank: reader.i64()?,
            open: usize::try_from(reader.i64()?).ok()?,
            peer: reader.bytes()?.into(),
            ..Part::default()
        };
        for _ in 0..reader.u32()? {
            part.rows.push_back(reader.bytes()?.into());
        }
        for _ in 0..reader.u32()? {
            part.waiting.push((reader.i64()?, reader.bytes()?.into()));
        }
        for running in self.running.iter_mut().flatten() {
            running.get(slot, reader)?;
        }
        // The next watermark finds out when the open rows are due.
        part.wake = (part.open > 0).then_some(BEGINNING);
        self.parts[slot] = part;
        self.remind(slot as u32);
        Some(())
    }

    pub(super) fn bytes(&self) -> usize {
        let part = |part: &Part| {
            let rows = part.rows.iter().chain(part.waiting.iter().map(|(_, row)| row));
            size_of::<Part>() + rows.map(|row| 24 + row.len()).sum::<usize>()
        };
        let running = self.running.iter().flatten().map(|running| running.bytes());
        self.groups.bytes() + running.sum::<usize>() + self.parts.iter().map(part).sum::<usize>()
    }
}

impl Part {
    /// Puts the rows up to a time behind those that are in order.
    pub(super) fn order(&mut self, until: EventTime, sorts: bool) {
        let waiting = std::mem::take(&mut self.waiting);
        let (due, rest): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|(time, _)| *time <= until);
        (self.waiting, self.wake) = (rest, None);
        let mut due: Vec<Box<[u8]>> = due.into_iter().map(|(_, row)| row).collect();
        if sorts {
            due.sort_unstable();
        }
        self.open += due.len();
        self.changed |= !due.is_empty();
        self.rows.extend(due);
    }
}

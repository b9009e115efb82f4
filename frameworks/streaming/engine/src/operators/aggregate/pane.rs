//! The groups of one slice of time, with what is computed for each.

use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, BinaryArray, RecordBatch};

use super::accumulator::{self, Accumulator, Rows};
use super::retract;
use crate::batch::DataType;
use crate::key::{self, KEY_GROUPS};
use crate::operators::groups::Groups;
use crate::plan::Aggregate;
use crate::state::codec::Reader;

/// What is computed, and of which columns.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    pub(super) keys: Vec<usize>,
    pub(super) key_types: Vec<DataType>,
    pub(super) aggregates: Vec<(Aggregate, Option<DataType>)>,
    /// Whether rows may be taken back.
    pub(super) takes_back: bool,
}

/// A batch with what all panes need to know of it.
#[derive(Debug)]
pub(super) struct Input<'a> {
    pub(super) batch: &'a RecordBatch,
    pub(super) hashes: &'a [u64],
    pub(super) times: &'a [i64],
    /// What happened to the rows, where they may be taken back.
    pub(super) operations: &'a [i8],
}

/// The groups of one slice of time.
#[derive(Debug)]
pub(super) struct Pane {
    pub(super) groups: Groups,
    accumulators: Vec<Box<dyn Accumulator>>,
    /// Which groups have changed since they were last written down, and how many of them.
    changed: Vec<bool>,
    changed_count: usize,
    /// The slots of the rows that were taken last.
    pub(super) slots: Vec<u32>,
}

impl Pane {
    pub(super) fn new(shape: &Shape) -> Pane {
        let aggregates = shape.aggregates.iter();
        Pane {
            groups: Groups::new(&shape.key_types),
            accumulators: aggregates
                .map(|(aggregate, argument)| match shape.takes_back {
                    false => accumulator::new(aggregate, argument.as_ref()),
                    true => retract::new(aggregate, argument.as_ref()),
                })
                .collect(),
            changed: Vec::new(),
            changed_count: 0,
            slots: Vec::new(),
        }
    }

    /// The one group that there is without keys, before a row has come.
    pub(super) fn of_no_rows(shape: &Shape) -> Pane {
        let mut pane = Pane::new(shape);
        pane.groups.slots(&[], &[0], &mut pane.slots);
        pane.grow();
        pane
    }

    /// A pane for another slice of time, which will probably have as many groups.
    pub(super) fn next(&self, shape: &Shape) -> Pane {
        Pane {
            groups: self.groups.alike(&shape.key_types),
            ..Pane::new(shape)
        }
    }

    /// Takes rows into their groups.
    pub(super) fn update(&mut self, shape: &Shape, input: &Input<'_>) {
        let keys: Vec<ArrayRef> = shape.keys.iter().map(|&key| input.batch.column(key).clone()).collect();
        self.find(&keys, input.hashes);
        self.mark();
        self.compute(shape, input);
    }

    /// Finds the groups of rows with these keys, and makes those that are missing.
    pub(super) fn find(&mut self, keys: &[ArrayRef], hashes: &[u64]) {
        self.groups.slots(keys, hashes, &mut self.slots);
        self.grow();
    }

    /// Takes rows into the groups that were found for them.
    pub(super) fn compute(&mut self, shape: &Shape, input: &Input<'_>) {
        let column = |column: usize| input.batch.column(column);
        for (accumulator, (aggregate, _)) in self.accumulators.iter_mut().zip(&shape.aggregates) {
            let rows = Rows {
                argument: aggregate.argument.map(column),
                filter: aggregate.filter.map(|filter| column(filter).as_boolean()),
                times: input.times,
                operations: input.operations,
            };
            accumulator.update(&self.slots, &rows);
        }
    }

    /// The groups that have had rows since [`Pane::begin_anew`].
    pub(super) fn touched(&self) -> Vec<u32> {
        let slots = 0..self.changed.len() as u32;
        slots.filter(|&slot| self.changed[slot as usize]).collect()
    }

    /// How many entries these groups have: one each, or one for each distinct value that they keep.
    pub(super) fn touched_entries(&self) -> u64 {
        let values = self.accumulators.iter().map(|accumulator| accumulator.values_kept());
        values.fold(self.changed_count as u64, u64::max)
    }

    /// Forgets what was computed, and keeps the groups' slots for what comes next.
    pub(super) fn begin_anew(&mut self) {
        self.changed.fill(false);
        self.changed_count = 0;
        for accumulator in &mut self.accumulators {
            accumulator.resize(0);
            accumulator.resize(self.changed.len());
        }
    }

    /// What is known of some groups beside their keys, for [`Pane::take_combined`] of another worker's pane.
    pub(super) fn combined(&self, slots: &[u32]) -> BinaryArray {
        let mut builder = BinaryBuilder::with_capacity(slots.len(), slots.len() * 8 * self.accumulators.len());
        let mut bytes = Vec::new();
        for &slot in slots {
            bytes.clear();
            for accumulator in &self.accumulators {
                accumulator.put(slot as usize, &mut bytes);
            }
            builder.append_value(&bytes);
        }
        builder.finish()
    }

    /// Takes what other panes have told of groups with these keys.
    pub(super) fn take_combined(
        &mut self,
        shape: &Shape,
        keys: &[ArrayRef],
        hashes: &[u64],
        told: &BinaryArray,
    ) -> Option<()> {
        self.find(keys, hashes);
        self.mark();
        self.merge_told(shape, told)
    }

    /// Takes what other panes have told of the groups that were found.
    pub(super) fn merge_told(&mut self, shape: &Shape, told: &BinaryArray) -> Option<()> {
        let mut one = Pane::new(shape).accumulators;
        one.iter_mut().for_each(|accumulator| accumulator.resize(1));
        for (&slot, told) in self.slots.iter().zip(told) {
            let mut reader = Reader(told?);
            for (mine, theirs) in self.accumulators.iter_mut().zip(&mut one) {
                theirs.get(0, &mut reader)?;
                mine.merge(slot as usize, &**theirs, 0);
            }
        }
        Some(())
    }

    /// Notes that the groups of the rows that were taken last have changed.
    fn mark(&mut self) {
        if self.changed_count < self.changed.len() {
            for &slot in &self.slots {
                let changed = std::mem::replace(&mut self.changed[slot as usize], true);
                self.changed_count += usize::from(!changed);
            }
        }
    }

    /// The same, and appends those that had not changed before.
    pub(super) fn mark_new(&mut self, new: &mut Vec<u32>) {
        if self.changed_count < self.changed.len() {
            for &slot in &self.slots {
                if !std::mem::replace(&mut self.changed[slot as usize], true) {
                    new.push(slot);
                }
            }
            self.changed_count += new.len();
        }
    }

    /// Notes that some groups have changed that no row has come for.
    pub(super) fn mark_all(&mut self, slots: &[u32]) {
        for &slot in slots {
            let changed = std::mem::replace(&mut self.changed[slot as usize], true);
            self.changed_count += usize::from(!changed);
        }
    }

    /// What is computed for a group of which no row has come, as [`Pane::reset`] takes it.
    pub(super) fn blank(shape: &Shape) -> Vec<u8> {
        let mut blank = Vec::new();
        for accumulator in &mut Pane::new(shape).accumulators {
            accumulator.resize(1);
            accumulator.put(0, &mut blank);
        }
        blank
    }

    /// Forgets what was computed for a group.
    pub(super) fn reset(&mut self, slot: u32, blank: &[u8]) {
        let read = self.get_computed(slot as usize, &mut Reader(blank));
        debug_assert!(read.is_some(), "it was written a moment ago");
    }

    fn grow(&mut self) {
        let groups = self.groups.len();
        if groups > self.changed.len() {
            self.changed.resize(groups, false);
            self.accumulators
                .iter_mut()
                .for_each(|accumulator| accumulator.resize(groups));
        }
    }

    /// Takes what another pane has of some groups.
    pub(super) fn merge(&mut self, other: &Pane, slots: impl Iterator<Item = usize>) {
        for from in slots {
            let slot = self.groups.adopt(&other.groups, from) as usize;
            self.grow();
            for (mine, theirs) in self.accumulators.iter_mut().zip(&other.accumulators) {
                mine.merge(slot, &**theirs, from);
            }
        }
    }

    /// The aggregates of some groups.
    pub(super) fn results(&self, slots: &[u32]) -> impl Iterator<Item = ArrayRef> {
        self.accumulators.iter().map(|accumulator| accumulator.finish(slots))
    }

    /// The slots to write down, by key group: all, or those that have changed. They count as unchanged then.
    pub(super) fn take_changed(&mut self, all: bool) -> Vec<(u16, u32)> {
        let mut slots: Vec<(u16, u32)> = (0..self.changed.len())
            .filter(|&slot| all || self.changed[slot])
            .map(|slot| (key::group(self.groups.hash(slot)), slot as u32))
            .collect();
        self.changed.fill(false);
        self.changed_count = 0;
        sort_by_group(&mut slots);
        slots
    }

    pub(super) fn put(&self, slot: u32, bytes: &mut Vec<u8>) {
        self.groups.put(slot as usize, bytes);
        self.put_computed(slot, bytes);
    }

    /// Writes down what is computed for a group, without its key.
    pub(super) fn put_computed(&self, slot: u32, bytes: &mut Vec<u8>) {
        for accumulator in &self.accumulators {
            accumulator.put(slot as usize, bytes);
        }
    }

    /// Reads a group that was written down; it replaces what was known of it.
    pub(super) fn get(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.get_key(reader)?;
        self.get_computed(slot as usize, reader)
    }

    /// Reads the key of a group, and returns its slot.
    pub(super) fn get_key(&mut self, reader: &mut Reader<'_>) -> Option<u32> {
        let slot = self.groups.get(reader)?;
        self.grow();
        Some(slot)
    }

    /// Reads what was computed for a group.
    pub(super) fn get_computed(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        for accumulator in &mut self.accumulators {
            accumulator.get(slot, reader)?;
        }
        Some(())
    }

    pub(super) fn bytes(&self) -> usize {
        let accumulators = self.accumulators.iter().map(|accumulator| accumulator.bytes());
        self.groups.bytes() + self.changed.capacity() + accumulators.sum::<usize>()
    }
}

/// Sorts slots by key group, those of one group in their order.
pub(in crate::operators) fn sort_by_group(slots: &mut Vec<(u16, u32)>) {
    if slots.len() < KEY_GROUPS / 4 {
        return slots.sort_unstable();
    }
    let mut places = vec![0; KEY_GROUPS + 1];
    slots.iter().for_each(|(group, _)| places[usize::from(*group) + 1] += 1);
    for group in 0..KEY_GROUPS {
        places[group + 1] += places[group];
    }
    let mut sorted = vec![(0, 0); slots.len()];
    for &(group, slot) in slots.iter() {
        let place = &mut places[usize::from(group)];
        sorted[*place] = (group, slot);
        *place += 1;
    }
    *slots = sorted;
}

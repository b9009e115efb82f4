//! Panes. A *pane* holds the state of a GROUP BY for one *slice* of time, a span whose rows all belong to the same
//! windows. It has a table that maps each key to a *slot* (the index of its group), and an accumulator for each
//! aggregate.

use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, BinaryArray, RecordBatch};

use super::accumulator::{self, Accumulator, AccumulatorInput};
use super::retract;
use crate::batch::{DataType, SchemaRef};
use crate::operators::batches::{columns_of, types_of};
use crate::operators::groups::Groups;
use crate::plan::Aggregate;
use crate::state::codec::Reader;

/// The key columns and aggregates of an aggregation.
#[derive(Debug, Clone)]
pub(super) struct AggregateSpec {
    pub(super) keys: Vec<usize>,
    pub(super) key_types: Vec<DataType>,
    pub(super) aggregates: Vec<(Aggregate, Option<DataType>)>,
    /// True if the input is a changelog with retractions.
    pub(super) has_retractions: bool,
}

impl AggregateSpec {
    pub(super) fn new(
        input: &SchemaRef,
        keys: &[usize],
        aggregates: &[Aggregate],
        has_retractions: bool,
    ) -> AggregateSpec {
        let data_type = |column: usize| input.field(column).data_type().clone();
        let with_argument = |aggregate: &Aggregate| (aggregate.clone(), aggregate.argument.map(data_type));
        AggregateSpec {
            keys: keys.to_vec(),
            key_types: types_of(input, keys),
            aggregates: aggregates.iter().map(with_argument).collect(),
            has_retractions,
        }
    }
}

/// A batch with its key hashes, event times and changelog operations.
#[derive(Debug)]
pub(super) struct Input<'a> {
    pub(super) batch: &'a RecordBatch,
    pub(super) hashes: &'a [u64],
    pub(super) times: &'a [i64],
    /// The operation of each row (insertion or retraction); empty for append-only input.
    pub(super) operations: &'a [i8],
}

/// The groups of one time slice.
#[derive(Debug)]
pub(super) struct Pane {
    pub(super) groups: Groups,
    accumulators: Vec<Box<dyn Accumulator>>,
    /// For each slot: true if the group changed since the last snapshot. `changed_count` counts these groups.
    changed: Vec<bool>,
    changed_count: usize,
    /// The slot of each row of the last batch.
    pub(super) slots: Vec<u32>,
}

impl Pane {
    pub(super) fn new(spec: &AggregateSpec) -> Pane {
        let aggregates = spec.aggregates.iter();
        Pane {
            groups: Groups::new(&spec.key_types),
            accumulators: aggregates
                .map(|(aggregate, argument)| match spec.has_retractions {
                    false => accumulator::new(aggregate, argument.as_ref()),
                    true => retract::new(aggregate, argument.as_ref()),
                })
                .collect(),
            changed: Vec::new(),
            changed_count: 0,
            slots: Vec::new(),
        }
    }

    /// A pane with the single, empty group of an aggregate without keys.
    pub(super) fn with_empty_group(spec: &AggregateSpec) -> Pane {
        let mut pane = Pane::new(spec);
        pane.groups.slots(&[], &[0], &mut pane.slots);
        pane.grow();
        pane
    }

    /// An empty pane for the next slice, sized for as many groups as this one.
    pub(super) fn next_slice(&self, spec: &AggregateSpec) -> Pane {
        Pane {
            groups: self.groups.with_same_capacity(&spec.key_types),
            ..Pane::new(spec)
        }
    }

    /// Adds rows to their groups.
    pub(super) fn update(&mut self, spec: &AggregateSpec, input: &Input<'_>) {
        self.find(&columns_of(input.batch, &spec.keys), input.hashes);
        self.mark_batch_changed();
        self.accumulate(spec, input);
    }

    /// Looks up the group of each row, and creates missing groups.
    pub(super) fn find(&mut self, keys: &[ArrayRef], hashes: &[u64]) {
        self.groups.slots(keys, hashes, &mut self.slots);
        self.grow();
    }

    /// Updates the accumulators of the groups that [`Pane::find`] looked up.
    pub(super) fn accumulate(&mut self, spec: &AggregateSpec, input: &Input<'_>) {
        let column = |column: usize| input.batch.column(column);
        for (accumulator, (aggregate, _)) in self.accumulators.iter_mut().zip(&spec.aggregates) {
            let rows = AccumulatorInput {
                argument: aggregate.argument.map(column),
                filter: aggregate.filter.map(|filter| column(filter).as_boolean()),
                times: input.times,
                operations: input.operations,
            };
            accumulator.update(&self.slots, &rows);
        }
    }

    /// The groups that have received rows since [`Pane::clear_accumulators`].
    pub(super) fn touched(&self) -> Vec<u32> {
        let slots = 0..self.changed.len() as u32;
        slots.filter(|&slot| self.changed[slot as usize]).collect()
    }

    /// The size of the touched groups: one entry each, or one for each distinct value that they store.
    pub(super) fn touched_entries(&self) -> u64 {
        let values = self.accumulators.iter().map(|accumulator| accumulator.stored_values());
        values.fold(self.changed_count as u64, u64::max)
    }

    /// Resets all accumulators, but keeps the keys and slots for reuse.
    pub(super) fn clear_accumulators(&mut self) {
        self.changed.fill(false);
        self.changed_count = 0;
        for accumulator in &mut self.accumulators {
            accumulator.resize(0);
            accumulator.resize(self.changed.len());
        }
    }

    /// Serializes the accumulators of `slots`, for [`Pane::merge_combined`] on another worker.
    pub(super) fn serialize_partials(&self, slots: &[u32]) -> BinaryArray {
        let mut builder = BinaryBuilder::with_capacity(slots.len(), slots.len() * 8 * self.accumulators.len());
        let mut bytes = Vec::new();
        for &slot in slots {
            bytes.clear();
            for accumulator in &self.accumulators {
                accumulator.serialize(slot as usize, &mut bytes);
            }
            builder.append_value(&bytes);
        }
        builder.finish()
    }

    /// Merges serialized partial aggregates into the groups with these keys.
    pub(super) fn merge_combined(
        &mut self,
        spec: &AggregateSpec,
        keys: &[ArrayRef],
        hashes: &[u64],
        partials: &BinaryArray,
    ) -> Option<()> {
        self.find(keys, hashes);
        self.mark_batch_changed();
        self.merge_partials(spec, partials)
    }

    /// Merges serialized partial aggregates into the groups that [`Pane::find`] looked up.
    pub(super) fn merge_partials(&mut self, spec: &AggregateSpec, partials: &BinaryArray) -> Option<()> {
        let mut scratch = Pane::new(spec).accumulators;
        scratch.iter_mut().for_each(|accumulator| accumulator.resize(1));
        for (&slot, partials) in self.slots.iter().zip(partials) {
            let mut reader = Reader(partials?);
            for (target, source) in self.accumulators.iter_mut().zip(&mut scratch) {
                source.deserialize(0, &mut reader)?;
                target.merge(slot as usize, &**source, 0);
            }
        }
        Some(())
    }

    /// Marks the groups of the last batch as changed.
    fn mark_batch_changed(&mut self) {
        if self.changed_count < self.changed.len() {
            for &slot in &self.slots {
                let changed = std::mem::replace(&mut self.changed[slot as usize], true);
                self.changed_count += usize::from(!changed);
            }
        }
    }

    /// Like [`Pane::mark_batch_changed`], and returns the slots that were not marked before.
    pub(super) fn mark_newly_changed(&mut self) -> Vec<u32> {
        if self.changed_count == self.changed.len() {
            return Vec::new();
        }
        let is_new = |slot: &u32| !std::mem::replace(&mut self.changed[*slot as usize], true);
        let new: Vec<u32> = self.slots.iter().copied().filter(is_new).collect();
        self.changed_count += new.len();
        new
    }

    pub(super) fn is_changed(&self, slot: u32) -> bool {
        self.changed[slot as usize]
    }

    pub(super) fn mark_changed(&mut self, slots: &[u32]) {
        for &slot in slots {
            let changed = std::mem::replace(&mut self.changed[slot as usize], true);
            self.changed_count += usize::from(!changed);
        }
    }

    /// The serialized accumulators of an empty group, for [`Pane::reset`].
    pub(super) fn empty_state(spec: &AggregateSpec) -> Vec<u8> {
        let mut empty_state = Vec::new();
        for accumulator in &mut Pane::new(spec).accumulators {
            accumulator.resize(1);
            accumulator.serialize(0, &mut empty_state);
        }
        empty_state
    }

    /// Resets the accumulators of a group.
    pub(super) fn reset(&mut self, slot: u32, empty_state: &[u8]) {
        let read = self.deserialize_accumulators(slot as usize, &mut Reader(empty_state));
        debug_assert!(read.is_some(), "the state of an empty group is well-formed");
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

    /// Merges groups of another pane into this one.
    pub(super) fn merge(&mut self, other: &Pane, slots: impl Iterator<Item = usize>) {
        for from in slots {
            let slot = self.groups.insert_from(&other.groups, from) as usize;
            self.grow();
            for (target, source) in self.accumulators.iter_mut().zip(&other.accumulators) {
                target.merge(slot, &**source, from);
            }
        }
    }

    /// The result columns for `slots`.
    pub(super) fn results(&self, slots: &[u32]) -> impl DoubleEndedIterator<Item = ArrayRef> {
        self.accumulators.iter().map(|accumulator| accumulator.finish(slots))
    }

    /// Returns the slots to snapshot (all, or the changed ones), sorted by key group, and clears the marks.
    pub(super) fn take_changed(&mut self, all: bool) -> Vec<(u16, u32)> {
        let slots = self.groups.slots_to_write(&self.changed, all);
        self.changed.fill(false);
        self.changed_count = 0;
        slots
    }

    /// Writes a group to a base or delta snapshot.
    pub(super) fn snapshot(&mut self, slot: u32, is_base: bool, bytes: &mut Vec<u8>) {
        self.groups.serialize(slot as usize, bytes);
        self.snapshot_accumulators(slot, is_base, bytes);
    }

    /// Like [`Pane::snapshot`], without the key.
    pub(super) fn snapshot_accumulators(&mut self, slot: u32, is_base: bool, bytes: &mut Vec<u8>) {
        for accumulator in &mut self.accumulators {
            accumulator.snapshot(slot as usize, is_base, bytes);
        }
    }

    /// Restores a group from a snapshot.
    pub(super) fn deserialize(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.deserialize_key(reader)?;
        self.deserialize_accumulators(slot as usize, reader)
    }

    /// Deserializes the key of a group, and returns its slot.
    pub(super) fn deserialize_key(&mut self, reader: &mut Reader<'_>) -> Option<u32> {
        let slot = self.groups.deserialize(reader)?;
        self.grow();
        Some(slot)
    }

    /// Deserializes the accumulators of a group.
    pub(super) fn deserialize_accumulators(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        for accumulator in &mut self.accumulators {
            accumulator.deserialize(slot, reader)?;
        }
        Some(())
    }

    /// The number of groups and of the values that they store.
    pub(super) fn entries(&self) -> usize {
        let values = self.accumulators.iter().map(|accumulator| accumulator.stored_values());
        self.groups.len() + values.sum::<u64>() as usize
    }

    pub(super) fn has_unmatched(&self, slot: u32) -> bool {
        self.accumulators
            .iter()
            .any(|accumulator| accumulator.has_unmatched(slot as usize))
    }

    pub(super) fn bytes(&self) -> usize {
        let accumulators = self.accumulators.iter().map(|accumulator| accumulator.bytes());
        self.groups.bytes() + self.changed.capacity() + self.slots.capacity() * 4 + accumulators.sum::<usize>()
    }
}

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
use crate::operators::keyed::Keyed;
use crate::plan::Aggregate;
use crate::state::Writer;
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
    pub(super) groups: Keyed,
    accumulators: Vec<Box<dyn Accumulator>>,
    /// The number of groups that the accumulators have.
    accumulated_groups: usize,
    /// The slot of each row of the last batch.
    pub(super) slots: Vec<u32>,
}

impl Pane {
    pub(super) fn new(spec: &AggregateSpec) -> Pane {
        let aggregates = spec.aggregates.iter();
        Pane {
            groups: Keyed::new(&spec.key_types),
            accumulators: aggregates
                .map(|(aggregate, argument)| match spec.has_retractions {
                    false => accumulator::new(aggregate, argument.as_ref()),
                    true => retract::new(aggregate, argument.as_ref()),
                })
                .collect(),
            accumulated_groups: 0,
            slots: Vec::new(),
        }
    }

    /// A pane with the single, empty group of an aggregate without keys.
    pub(super) fn with_empty_group(spec: &AggregateSpec) -> Pane {
        let mut pane = Pane::new(spec);
        pane.find(&[], &[0]);
        pane
    }

    /// An empty pane for the next slice, sized for as many groups as this one.
    pub(super) fn next_slice(&self, spec: &AggregateSpec) -> Pane {
        Pane {
            groups: Keyed::with_table(self.groups.keys().with_same_capacity(&spec.key_types)),
            ..Pane::new(spec)
        }
    }

    /// Adds rows to their groups.
    pub(super) fn update(&mut self, spec: &AggregateSpec, input: &Input<'_>) {
        self.find(&columns_of(input.batch, &spec.keys), input.hashes);
        self.groups.mark_all(&self.slots);
        self.accumulate(spec, input);
    }

    /// Looks up the group of each row, and creates missing groups.
    pub(super) fn find(&mut self, keys: &[ArrayRef], hashes: &[u64]) {
        self.slots = self.groups.locate_hashed(keys, hashes);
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

    /// The size of the touched groups: one entry each, or one for each distinct value that they store.
    pub(super) fn touched_entries(&self) -> u64 {
        let values = self.accumulators.iter().map(|accumulator| accumulator.stored_values());
        values.fold(self.groups.changed().len() as u64, u64::max)
    }

    /// Resets all accumulators, but keeps the keys and slots for reuse.
    pub(super) fn clear_accumulators(&mut self) {
        for accumulator in &mut self.accumulators {
            accumulator.resize(0);
            accumulator.resize(self.groups.len());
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
        self.groups.mark_all(&self.slots);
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
        if groups > self.accumulated_groups {
            self.accumulated_groups = groups;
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

    /// Writes the groups, or the changed ones. Each block starts with `prefix`.
    pub(super) fn snapshot(&mut self, prefix: &[u8], writer: &mut Writer) {
        let is_base = writer.is_base();
        let slots = self.groups.slots_to_write(is_base, |_, _| true);
        self.groups.write(writer, &slots, prefix, |_, slot, bytes| {
            for accumulator in &mut self.accumulators {
                accumulator.snapshot(slot as usize, is_base, bytes);
            }
        });
    }

    /// Like [`Pane::snapshot`], with the timestamp of each group. A deleted group has no accumulators.
    pub(super) fn snapshot_with_times(&mut self, writer: &mut Writer) {
        let is_base = writer.is_base();
        let slots = self.groups.slots_to_write(is_base, Keyed::has_time);
        self.groups.write(writer, &slots, &[], |groups, slot, bytes| {
            bytes.extend_from_slice(&groups.time(slot).to_le_bytes());
            if groups.has_time(slot) {
                for accumulator in &mut self.accumulators {
                    accumulator.snapshot(slot as usize, is_base, bytes);
                }
            }
        });
    }

    /// Restores a group from a snapshot.
    pub(super) fn deserialize(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.deserialize_key(reader)?;
        self.deserialize_accumulators(slot as usize, reader)
    }

    /// Deserializes the key of a group, and returns its slot.
    pub(super) fn deserialize_key(&mut self, reader: &mut Reader<'_>) -> Option<u32> {
        let slot = self.groups.restore_key(reader)?;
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
        self.groups.bytes() + self.slots.capacity() * 4 + accumulators.sum::<usize>()
    }
}

//! The merge of several INSERTs into one keyed sink. Each input has at most one row for a key. The sink gets the row of
//! the last input that has one, and a delete only when no input has one. So the result does not depend on the order in
//! which the changes of different inputs arrive.
//!
//! ```text
//! common block:    format version u8 (1)
//! key group block: for each key, key · count u32 · count × (input u32 · row)        count 0 if deleted
//! ```
//! Keys and rows are in Arrow's row format, with their lengths.

use std::collections::HashMap;

use arrow_array::RecordBatch;

use super::batches::{columns_of, types_of};
use super::groups::RowFormat;
use super::restore::{corrupt_state, require_version};
use super::{Operator, OperatorError, Output};
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT, UPDATE_BEFORE};
use crate::key::{self, KeyGroup};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

const FORMAT_VERSION: u8 = 1;
/// The number of batches to emit before yielding to other operators.
const BATCHES_PER_CALL: usize = 32;

type Encoded = Box<[u8]>;

/// The rows of one key, each with its input, ordered by input.
#[derive(Debug, Default)]
struct KeyRows {
    group: KeyGroup,
    rows: Vec<(u32, Encoded)>,
}

/// Emits an upsert or a delete for each changed key, at the end of each epoch. A delete of a row that the operator has
/// not seen is passed on too, so it may start without state.
#[derive(Debug)]
pub(crate) struct InputMerger {
    schema: SchemaRef,
    key_columns: Vec<usize>,
    routing_columns: Vec<usize>,
    key_format: RowFormat,
    row_format: RowFormat,
    keys: HashMap<Encoded, KeyRows>,
    /// The size of the keys and rows in `keys`.
    bytes: usize,
    /// The keys that changed since the last snapshot.
    dirty: HashMap<Encoded, KeyGroup>,
    /// The latest change of each key's winning row in this epoch.
    pending: HashMap<Encoded, (i8, Encoded)>,
    /// The changes left to emit, in reverse order.
    outgoing: Vec<(Encoded, (i8, Encoded))>,
}

impl InputMerger {
    /// `schema` is that of the sink. An input without the operation column has only upserts.
    pub(crate) fn new(schema: &SchemaRef, key_columns: &[usize]) -> InputMerger {
        let is_hashable = |column: &usize| key::can_be_key(schema.field(*column).data_type());
        let key_types = types_of(schema, key_columns).into_iter();
        InputMerger {
            schema: changes::with(schema),
            key_columns: key_columns.to_vec(),
            routing_columns: key_columns.iter().copied().filter(is_hashable).collect(),
            key_format: RowFormat::new(key_types.map(|data_type| (data_type, false))),
            row_format: RowFormat::for_schema(schema),
            keys: HashMap::new(),
            bytes: 0,
            dirty: HashMap::new(),
            pending: HashMap::new(),
            outgoing: Vec::new(),
        }
    }

    /// The columns by which all inputs must be partitioned.
    pub(crate) fn routing_columns(&self) -> &[usize] {
        &self.routing_columns
    }

    fn take(&mut self, key: &[u8]) -> Option<(Encoded, KeyRows)> {
        let (key, rows) = self.keys.remove_entry(key)?;
        self.bytes -= size_of_entry(&key, &rows);
        Some((key, rows))
    }

    fn put(&mut self, key: Encoded, rows: KeyRows) {
        if !rows.rows.is_empty() {
            self.bytes += size_of_entry(&key, &rows);
            self.keys.insert(key, rows);
        }
    }

    fn apply(&mut self, input: u32, key: &[u8], group: KeyGroup, row: &[u8], is_delete: bool) {
        let absent = || (key.into(), KeyRows::default());
        let (key, KeyRows { mut rows, .. }) = self.take(key).unwrap_or_else(absent);
        let is_overridden = rows.last().is_some_and(|(winner, _)| *winner > input);
        rows.retain(|(other, _)| *other != input);
        if !is_delete {
            rows.reserve_exact(1);
            rows.insert(rows.partition_point(|(other, _)| *other < input), (input, row.into()));
        }
        if !is_overridden {
            let change = match rows.last() {
                Some((_, winner)) => (INSERT, winner.clone()),
                None => (DELETE, row.into()),
            };
            self.pending.insert(key.clone(), change);
        }
        self.dirty.insert(key.clone(), group);
        self.put(key, KeyRows { group, rows });
    }

    fn restore_block(&mut self, group: KeyGroup, block: &[u8]) -> Option<()> {
        let mut reader = Reader(block);
        while !reader.is_empty() {
            let (key, count) = (reader.bytes()?, reader.u32()?);
            let rows = (0..count).map(|_| Some((reader.u32()?, reader.bytes()?.into())));
            let rows = rows.collect::<Option<_>>()?;
            self.take(key);
            self.put(key.into(), KeyRows { group, rows });
        }
        Some(())
    }
}

fn size_of_entry(key: &[u8], rows: &KeyRows) -> usize {
    let rows = rows.rows.iter().map(|entry| size_of_val(entry) + entry.1.len());
    key.len() + rows.sum::<usize>()
}

impl Operator for InputMerger {
    fn batch(&mut self, port: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        let (batch, operations) = changes::split(batch);
        let keys = self.key_format.rows(&columns_of(&batch, &self.key_columns));
        let rows = self.row_format.rows(batch.columns());
        let mut hashes = Vec::new();
        key::hashes(&batch, &self.routing_columns, &mut hashes);
        for (index, hash) in hashes.into_iter().enumerate() {
            let operation = operations.as_ref().map_or(INSERT, |operations| operations.value(index));
            if operation != UPDATE_BEFORE {
                let (key, row) = (keys.row(index).data(), rows.row(index).data());
                self.apply(port as u32, key, key::group(hash), row, operation == DELETE);
            }
        }
        Ok(())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        if self.outgoing.is_empty() {
            self.outgoing = std::mem::take(&mut self.pending).into_iter().collect();
            self.outgoing.sort_unstable_by(|(one, _), (other, _)| other.cmp(one));
        }
        let from = self.outgoing.len().saturating_sub(BATCHES_PER_CALL * ROWS_MAX);
        let outgoing: Vec<_> = self.outgoing.drain(from..).rev().map(|(_, change)| change).collect();
        if self.outgoing.is_empty() {
            self.outgoing = Vec::new();
        }
        for outgoing in outgoing.chunks(ROWS_MAX) {
            let columns = self.row_format.columns(outgoing.iter().map(|(_, row)| &row[..]));
            let operations = outgoing.iter().map(|(operation, _)| *operation).collect();
            output.emit(changes::batch(&self.schema, columns, operations)?);
        }
        Ok(())
    }

    fn is_ending(&self) -> bool {
        !self.outgoing.is_empty()
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let dirty = std::mem::take(&mut self.dirty);
        if self.keys.capacity() > 4 * self.keys.len() {
            self.keys.shrink_to_fit();
        }
        let mut keys: Vec<(KeyGroup, &Encoded)> = match writer.is_base() {
            true => self.keys.iter().map(|(key, rows)| (rows.group, key)).collect(),
            false if dirty.is_empty() => return Ok(()),
            false => dirty.iter().map(|(key, group)| (*group, key)).collect(),
        };
        keys.sort_unstable_by_key(|(group, _)| *group);
        writer.header(|bytes| bytes.push(FORMAT_VERSION));
        for keys in keys.chunk_by(|(one, _), (other, _)| one == other) {
            writer.block(keys[0].0, |bytes| {
                for (_, key) in keys {
                    let rows = self.keys.get(*key).map_or(&[][..], |rows| &rows.rows);
                    put_bytes(bytes, key);
                    bytes.extend_from_slice(&(rows.len() as u32).to_le_bytes());
                    for (input, row) in rows {
                        bytes.extend_from_slice(&input.to_le_bytes());
                        put_bytes(bytes, row);
                    }
                }
            });
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        require_version(part, FORMAT_VERSION)?;
        let mut blocks = part.blocks.iter();
        let restored = blocks.try_for_each(|(group, block)| self.restore_block(*group, block));
        restored.ok_or_else(corrupt_state)
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        self.bytes + self.keys.capacity() * size_of::<(Encoded, KeyRows)>()
    }

    fn state_entries(&self) -> usize {
        self.keys.values().map(|key| 1 + key.rows.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Int64Array};
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{DataType, Field, Schema};
    use crate::operators::testing::{Instances, between};

    fn schema() -> SchemaRef {
        let fields = ["id", "n"].map(|name| Field::new(name, DataType::Int64, true));
        Arc::new(Schema::new(fields.to_vec()))
    }

    fn change(operation: i8, id: i64, n: i64) -> RecordBatch {
        let columns = [id, n].map(|value| Arc::new(Int64Array::from(vec![value])) as ArrayRef);
        changes::batch(&changes::with(&schema()), columns.to_vec(), vec![operation]).unwrap()
    }

    fn instances() -> Instances<impl FnMut() -> Box<dyn Operator>> {
        let make = || Box::new(InputMerger::new(&schema(), &[0])) as Box<dyn Operator>;
        Instances::new(make, vec![vec![0]; 3], 2)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Any change may delete a row that its input never sent, as after a start without state.
        #[test]
        fn the_sink_has_the_row_of_the_last_input_that_has_one(
            epochs in prop::collection::vec(
                (prop::collection::vec((0..3_usize, 0..4_i64, prop::option::of(0..9_i64)), 0..6), between()),
                1..12,
            ),
        ) {
            let mut instances = instances();
            let (mut inputs, mut sink) = (BTreeMap::new(), BTreeMap::new());
            for (number, (changes, action)) in epochs.into_iter().enumerate() {
                for (input, id, n) in changes {
                    instances.batch(input, &change(n.map_or(DELETE, |_| INSERT), id, n.unwrap_or(0)));
                    inputs.insert((id, input), n);
                }
                instances.end_epoch();
                for row in instances.rows(0) {
                    let values: Vec<i64> = row.split(' ').map(|value| value.parse().unwrap()).collect();
                    sink.insert(values[0], (values[2] > 0).then_some(values[1]));
                }
                instances.forget_output();
                instances.between(&action, number as i64);
                let mut expected: BTreeMap<i64, Option<i64>> = BTreeMap::new();
                for ((id, _), n) in &inputs {
                    let winner = expected.entry(*id).or_default();
                    *winner = n.or(*winner);
                }
                prop_assert_eq!(&sink, &expected);
            }
        }
    }

    #[test]
    fn state_of_version_1_is_restored() {
        let number = |n: u8| [1, 0x80, 0, 0, 0, 0, 0, 0, n];
        let key = [&[9, 0, 0, 0][..], &number(7)].concat();
        let row = [&[18, 0, 0, 0][..], &number(7), &number(5)].concat();
        let block = [&key[..], &[1, 0, 0, 0], &[0; 4], &row].concat();
        let part = Part {
            base: true,
            blocks: vec![(0, &block)],
            common: vec![&[1]],
        };
        let (mut merger, mut output) = (InputMerger::new(&schema(), &[0]), Output::default());
        merger.restore(&part).unwrap();
        merger.batch(1, change(DELETE, 7, 0), &mut output).unwrap();
        merger.end_epoch(&mut output).unwrap();
        let rows = output.drain().flat_map(|(_, batch)| crate::operators::rows_of(&batch));
        assert_eq!(rows.collect::<Vec<_>>(), ["7 5 1"]);
    }
}

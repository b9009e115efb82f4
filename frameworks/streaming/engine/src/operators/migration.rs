//! Operators for a *migration*, the first epoch after a job's script has changed. None of them is part of a snapshot,
//! because that epoch is repeated after a crash.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{RecordBatch, new_null_array};

use crate::batch::{ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE};
use crate::key;
use crate::operators::batches::types_of;
use crate::operators::groups::Groups;
use crate::operators::{Operator, OperatorError, Output};
use crate::state::Part;

/// Runs an operator in the first epoch, and then frees it and drops all input.
#[derive(Debug)]
pub(crate) struct FirstEpochOnly(pub(crate) Option<Box<dyn Operator>>);

impl FirstEpochOnly {
    fn call(&mut self, call: impl FnOnce(&mut dyn Operator) -> Result<(), OperatorError>) -> Result<(), OperatorError> {
        self.0.as_mut().map_or(Ok(()), |operator| call(&mut **operator))
    }
}

impl Operator for FirstEpochOnly {
    fn open(&mut self) -> Result<(), OperatorError> {
        self.call(|operator| operator.open())
    }

    fn owns(&mut self, groups: Range<usize>) {
        self.0.iter_mut().for_each(|operator| operator.owns(groups.clone()));
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.call(|operator| operator.restore(part))
    }

    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        self.call(|operator| operator.batch(port, batch, output))
    }

    fn fan_out(&self, port: usize, batch: &RecordBatch) -> usize {
        self.0.as_ref().map_or(0, |operator| operator.fan_out(port, batch))
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        self.call(|operator| operator.end_epoch(output))
    }

    fn is_ending(&self) -> bool {
        self.0.as_ref().is_some_and(|operator| operator.is_ending())
    }

    fn settle(&mut self, _: u64) -> Result<bool, OperatorError> {
        self.0 = None;
        Ok(true)
    }

    fn tells_late(&self) -> bool {
        false
    }
}

/// Drops the rows of the first epoch, and forwards all later ones.
#[derive(Debug, Default)]
pub(crate) struct SkipFirstEpoch {
    is_over: bool,
}

impl Operator for SkipFirstEpoch {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if self.is_over {
            output.emit(batch);
        }
        Ok(())
    }

    fn settle(&mut self, _: u64) -> Result<bool, OperatorError> {
        self.is_over = true;
        Ok(true)
    }
}

/// Turns insertions into retractions, and retractions into insertions.
#[derive(Debug)]
pub(crate) struct Negate;

impl Operator for Negate {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let schema = batch.schema();
        let (rows, operations) = changes::split(batch);
        let operations = operations.iter().flat_map(|operations| operations.values().iter());
        let negated = operations.map(|operation| -operation).collect();
        output.emit(changes::batch(&schema, rows.columns().to_vec(), negated)?);
        Ok(())
    }
}

/// Deletes the keys that the old query of a sink wrote, and its new query does not. Input 0 is a changelog of the old
/// keys, and input 1 one of the new keys. The output has the sink's columns, which are NULL outside the key.
#[derive(Debug)]
pub(crate) struct StaleKeys {
    schema: SchemaRef,
    key_columns: Vec<usize>,
    keys: Groups,
    /// For each key, its number of rows in each input.
    counts: Vec<[i32; 2]>,
    /// The keys that remain to be deleted; `None` until the end of the epoch.
    stale: Option<Vec<u32>>,
}

impl StaleKeys {
    pub(crate) fn new(schema: SchemaRef, key_columns: &[usize]) -> StaleKeys {
        StaleKeys {
            keys: Groups::new(&types_of(&schema, key_columns)),
            key_columns: key_columns.to_vec(),
            schema,
            counts: Vec::new(),
            stale: None,
        }
    }
}

impl Operator for StaleKeys {
    fn batch(&mut self, port: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        let (keys, operations) = batch.columns().split_at(self.key_columns.len());
        let (mut hashes, mut slots) = (Vec::new(), Vec::new());
        key::hashes_of(keys, batch.num_rows(), &mut hashes);
        self.keys.slots(keys, &hashes, &mut slots);
        self.counts.resize(self.keys.len(), [0; 2]);
        for (slot, operation) in slots.iter().zip(operations[0].as_primitive::<Int8Type>().values()) {
            self.counts[*slot as usize][port] += i32::from(operation.signum());
        }
        Ok(())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        let stale = self.stale.get_or_insert_with(|| {
            let stale = (0..).zip(&self.counts).filter(|(_, [old, new])| *old > 0 && *new <= 0);
            stale.map(|(slot, _)| slot).collect()
        });
        let slots = stale.split_off(stale.len().saturating_sub(ROWS_MAX));
        if slots.is_empty() {
            return Ok(());
        }
        let row_schema = changes::without(&self.schema);
        let fields = row_schema.fields().iter();
        let mut columns: Vec<_> = fields
            .map(|field| new_null_array(field.data_type(), slots.len()))
            .collect();
        for (column, key) in self.key_columns.iter().zip(self.keys.columns(&slots)) {
            columns[*column] = Arc::clone(&key);
        }
        output.emit(changes::batch(&self.schema, columns, vec![DELETE; slots.len()])?);
        Ok(())
    }

    fn is_ending(&self) -> bool {
        self.stale.as_ref().is_some_and(|stale| !stale.is_empty())
    }
}

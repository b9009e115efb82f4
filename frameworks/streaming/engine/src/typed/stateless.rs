//! Stateless operators that call a closure for each row.

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;

use arrow_array::{ArrayRef, BooleanArray};
use arrow_select::filter::filter_record_batch;

use super::Record;
use super::dead_letters::DeadLetters;
use super::record::{Rows, build_batch};
use crate::batch::{RecordBatch, SchemaRef, batch_with_rows, row_text};
use crate::operators::{Operator, OperatorError, Output};

/// Calls `visit` with every row and its index, reusing the memory of the previous row.
#[inline]
pub(super) fn for_each<T: Record>(columns: &[ArrayRef], rows: usize, mut visit: impl FnMut(usize, &T)) {
    if rows == 0 {
        return;
    }
    let reader = T::reader(columns);
    let mut value = T::read(&reader, 0);
    visit(0, &value);
    for row in 1..rows {
        value.read_into(&reader, row);
        visit(row, &value);
    }
}

/// Keeps the rows for which a closure returns true.
pub(super) struct Filter<T, F> {
    pub(super) keep: F,
    pub(super) marker: PhantomData<fn() -> T>,
}

impl<T: Record, F: FnMut(&T) -> bool> Operator for Filter<T, F> {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let mut kept = Vec::with_capacity(batch.num_rows());
        for_each(batch.columns(), batch.num_rows(), |_, row: &T| {
            kept.push((self.keep)(row))
        });
        let kept = BooleanArray::from(kept);
        if kept.true_count() == batch.num_rows() {
            output.emit(batch);
        } else {
            output.emit(filter_record_batch(&batch, &kept).map_err(|error| OperatorError(error.to_string()))?);
        }
        Ok(())
    }
}

/// Maps each row to any number of rows, or rejects it.
pub(super) struct FlatMap<T: Record, U: Record, F> {
    pub(super) make: F,
    pub(super) rows: Rows<U>,
    pub(super) dead_letters: DeadLetters,
    pub(super) marker: PhantomData<fn() -> T>,
}

impl<T: Record, U: Record, F> FlatMap<T, U, F>
where
    F: FnMut(&T, &mut Rows<U>, &mut Output) -> Result<(), String>,
{
    pub(super) fn new(step: &str, make: F) -> FlatMap<T, U, F> {
        FlatMap {
            make,
            rows: Rows::new(),
            dead_letters: DeadLetters::new(step),
            marker: PhantomData,
        }
    }
}

impl<T: Record, U: Record, F> Operator for FlatMap<T, U, F>
where
    F: FnMut(&T, &mut Rows<U>, &mut Output) -> Result<(), String>,
{
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        for_each(batch.columns(), batch.num_rows(), |index, row: &T| {
            if let Err(reason) = (self.make)(row, &mut self.rows, output) {
                self.dead_letters.reject(reason, row_text(&batch, 0..T::WIDTH, index));
            }
        });
        self.rows.flush(0, output);
        self.dead_letters.flush(output);
        Ok(())
    }

    fn tells_late(&self) -> bool {
        false
    }
}

/// Computes a `U` from each row. The output has the columns of the `U`, followed by the input's columns if `schema` has
/// more columns than a `U`.
pub(super) struct Prepare<T, U: Record, F> {
    make: F,
    rows: Rows<U>,
    schema: SchemaRef,
    marker: PhantomData<fn() -> T>,
}

impl<T: Record, U: Record, F: FnMut(&T) -> U> Prepare<T, U, F> {
    /// `schema` is the output schema, which starts with the columns of a `U`.
    pub(super) fn new(make: F, schema: SchemaRef) -> Prepare<T, U, F> {
        Prepare {
            make,
            rows: Rows::new(),
            schema,
            marker: PhantomData,
        }
    }
}

impl<T: Record, U: Record, F: FnMut(&T) -> U> Operator for Prepare<T, U, F> {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        for_each(batch.columns(), batch.num_rows(), |_, row: &T| {
            self.rows.push(&(self.make)(row))
        });
        let mut columns = self.rows.columns();
        if self.schema.fields().len() > U::WIDTH {
            columns.extend_from_slice(batch.columns());
        }
        output.emit(build_batch(&self.schema, columns, batch.num_rows()));
        Ok(())
    }
}

/// A projection to these input columns.
#[derive(Debug)]
pub(super) struct SelectColumns {
    pub(super) columns: Vec<usize>,
    pub(super) schema: SchemaRef,
}

impl Operator for SelectColumns {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let columns = self
            .columns
            .iter()
            .map(|&column| batch.column(column).clone())
            .collect();
        output.emit(build_batch(&self.schema, columns, batch.num_rows()));
        Ok(())
    }
}

/// Rejects batches whose schema does not match the record type, which a custom source may produce.
#[derive(Debug)]
pub(super) struct CheckSchema(pub(super) SchemaRef);

impl Operator for CheckSchema {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if std::sync::Arc::ptr_eq(batch.schema_ref(), &self.0) {
            output.emit(batch);
            return Ok(());
        }
        let checked = batch_with_rows(&self.0, batch.columns().to_vec(), batch.num_rows());
        output.emit(checked.map_err(|error| {
            OperatorError(format!(
                "the source returned a batch that does not match its record type: {error}"
            ))
        })?);
        Ok(())
    }
}

impl<T, F> fmt::Debug for Filter<T, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Filter({})", type_name::<T>())
    }
}

impl<T: Record, U: Record, F> fmt::Debug for FlatMap<T, U, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Each({} -> {})", type_name::<T>(), type_name::<U>())
    }
}

impl<T, U: Record, F> fmt::Debug for Prepare<T, U, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Prepare({} -> {})", type_name::<T>(), type_name::<U>())
    }
}

//! Stateless operators: filter, projection, window assignment and union.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Int8Array, RecordBatch, TimestampMillisecondArray};
use arrow_select::filter::filter_record_batch;

use super::aggregate::slices::Slices;
use crate::batch::{SchemaRef, batch_with_rows};
use crate::changes;
use crate::expr::{CallError, Expr};
use crate::operators::batches::take_rows;
use crate::operators::{NULL_TIME, Operator, OperatorError, Output};
use crate::timestamp;

impl From<CallError> for OperatorError {
    fn from(error: CallError) -> OperatorError {
        OperatorError(error.message)
    }
}

/// Keeps the rows for which an expression is TRUE. One of its conjuncts may be an assertion: a condition with an error
/// message. A row that violates an assertion fails the job.
#[derive(Debug)]
pub struct Filter(pub Expr);

impl Operator for Filter {
    fn open(&mut self) -> Result<(), OperatorError> {
        Ok(self.0.open()?)
    }

    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let mask = self.0.try_evaluate(&batch)?;
        let mask = mask
            .as_boolean_opt()
            .ok_or_else(|| OperatorError(format!("filter {} is not BOOLEAN", self.0)))?;
        // `true_count` excludes NULLs, and `filter_record_batch` drops their rows.
        if mask.true_count() == batch.num_rows() {
            output.emit(batch);
        } else {
            if let Some(message) = self.0.failed_assertion(&batch) {
                return Err(OperatorError(message.to_owned()));
            }
            output.emit(filter_record_batch(&batch, mask)?);
        }
        Ok(())
    }
}

/// Computes each output column from the input columns.
#[derive(Debug)]
pub struct Project {
    exprs: Vec<Expr>,
    schema: SchemaRef,
}

impl Project {
    /// Creates the operator, with one expression for each column of `schema`.
    pub fn new(exprs: Vec<Expr>, schema: SchemaRef) -> Project {
        Project { exprs, schema }
    }
}

impl Operator for Project {
    fn open(&mut self) -> Result<(), OperatorError> {
        Ok(self.exprs.iter().try_for_each(Expr::open)?)
    }

    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let columns = self.exprs.iter().map(|expr| expr.try_evaluate(&batch));
        let columns = columns.collect::<Result<_, _>>()?;
        output.emit(batch_with_rows(&self.schema, columns, batch.num_rows())?);
        Ok(())
    }
}

/// Appends computed columns. Each may refer to all columns before it.
#[derive(Debug)]
pub struct Compute {
    exprs: Vec<Expr>,
    /// The schema after each expression.
    schemas: Vec<SchemaRef>,
}

impl Compute {
    /// Creates the operator. The expressions compute the last columns of `schema`.
    pub fn new(exprs: Vec<Expr>, schema: &SchemaRef) -> Compute {
        let input_width = schema.fields().len() - exprs.len();
        let first = |count: usize| {
            let columns: Vec<usize> = (0..count).collect();
            Arc::new(schema.project(&columns).expect("the indices are within the schema"))
        };
        Compute {
            schemas: (0..exprs.len()).map(|index| first(input_width + index + 1)).collect(),
            exprs,
        }
    }
}

impl Operator for Compute {
    fn open(&mut self) -> Result<(), OperatorError> {
        Ok(self.exprs.iter().try_for_each(Expr::open)?)
    }

    fn batch(&mut self, _: usize, mut batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        for (expr, schema) in self.exprs.iter().zip(&self.schemas) {
            let mut columns = batch.columns().to_vec();
            columns.push(expr.try_evaluate(&batch)?);
            batch = batch_with_rows(schema, columns, batch.num_rows())?;
        }
        output.emit(batch);
        Ok(())
    }
}

/// Emits each row once for each tumbling or hopping window that contains it, and appends the window's start and end.
/// Drops rows whose time is NULL.
#[derive(Debug)]
pub struct Assign {
    time: usize,
    slices: Slices,
    schema: SchemaRef,
}

impl Assign {
    /// Creates the operator. Windows are `size_ms` long, and start every `slide_ms`. `offset_ms` shifts tumbling
    /// windows.
    pub fn new(time: usize, size_ms: i64, slide_ms: i64, offset_ms: i64, schema: SchemaRef) -> Assign {
        let slices = if size_ms == slide_ms {
            Slices::tumble(size_ms, offset_ms)
        } else {
            Slices::hop(size_ms, slide_ms)
        };
        Assign { time, slices, schema }
    }
}

impl Operator for Assign {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let (mut rows, mut starts, mut timeless) = (Vec::new(), Vec::new(), Vec::new());
        let times = timestamp::event_times(batch.column(self.time));
        for (row, time) in times.iter().enumerate() {
            let Some(time) = time else {
                timeless.push(row as u32);
                continue;
            };
            for window in self.slices.windows_of(self.slices.slice_of(time)) {
                rows.push(row as u32);
                starts.push(window);
            }
        }
        if !timeless.is_empty() {
            output.count_dropped(NULL_TIME, &take_rows(&batch, timeless));
        }
        let ends: Vec<i64> = starts.iter().map(|&start| self.slices.end_of_window(start)).collect();
        let count = rows.len();
        let mut columns = take_rows(&batch, rows).columns().to_vec();
        for bounds in [starts, ends] {
            columns.push(Arc::new(TimestampMillisecondArray::from(bounds)));
        }
        output.emit(batch_with_rows(&self.schema, columns, count)?);
        Ok(())
    }
}

/// UNION ALL: forwards the rows of all inputs under one schema. If that is a changelog, rows of append-only inputs
/// become insertions.
#[derive(Debug)]
pub struct Union(pub SchemaRef);

impl Operator for Union {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let rows = batch.num_rows();
        let mut columns = batch.columns().to_vec();
        if columns.len() < self.0.fields().len() && changes::has_operation_column(&self.0) {
            columns.push(Arc::new(Int8Array::from(vec![changes::INSERT; rows])));
        }
        output.emit(batch_with_rows(&self.0, columns, rows)?);
        Ok(())
    }
}

/// Replaces a BOOLEAN deletion flag by a changelog operation, which becomes the last column.
#[derive(Debug)]
pub struct Deletions {
    column: usize,
    schema: SchemaRef,
}

impl Deletions {
    /// Creates the operator. `column` is the flag, and `schema` the output schema.
    pub fn new(column: usize, schema: SchemaRef) -> Deletions {
        Deletions { column, schema }
    }
}

impl Operator for Deletions {
    fn batch(&mut self, _: usize, mut batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let flags = batch.remove_column(self.column);
        let flags = flags
            .as_boolean_opt()
            .ok_or_else(|| OperatorError("the deletion column of the table is not BOOLEAN".to_owned()))?;
        let operation = |deletes: bool| if deletes { changes::DELETE } else { changes::INSERT };
        let operations = flags.values().iter().map(operation).collect();
        output.emit(changes::batch(&self.schema, batch.columns().to_vec(), operations)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{EVENT_TIME, Field, Schema};
    use crate::operators::rows_of;

    fn schema(names: &[&str]) -> SchemaRef {
        let fields = names.iter().map(|name| Field::new(*name, EVENT_TIME, true));
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }

    fn rows(operator: &mut dyn Operator, times: Vec<Option<i64>>) -> Vec<String> {
        let batch = RecordBatch::try_new(schema(&["at"]), vec![Arc::new(TimestampMillisecondArray::from(times))]);
        let mut output = Output::default();
        operator.batch(0, batch.unwrap(), &mut output).unwrap();
        output.drain().flat_map(|(_, batch)| rows_of(&batch)).collect()
    }

    #[test]
    fn a_row_is_emitted_for_each_of_its_windows() {
        let mut hop = Assign::new(0, 10, 5, 0, schema(&["at", "window_start", "window_end"]));
        assert_eq!(
            rows(&mut hop, vec![Some(7), None, Some(20)]),
            ["7 0 10", "7 5 15", "20 15 25", "20 20 30"]
        );
        let mut tumble = Assign::new(0, 10, 10, 3, schema(&["at", "window_start", "window_end"]));
        assert_eq!(rows(&mut tumble, vec![Some(2), Some(3)]), ["2 -7 3", "3 3 13"]);
    }

    #[test]
    fn computed_columns_can_use_earlier_ones() {
        let whole = schema(&["at", "one", "two"]);
        let exprs = vec![Expr::column(&whole, 0), Expr::column(&whole, 1)];
        assert_eq!(rows(&mut Compute::new(exprs, &whole), vec![Some(4)]), ["4 4 4"]);
        let only = schema(&["two"]);
        let mut project = Project::new(vec![Expr::column(&schema(&["at"]), 0)], only);
        assert_eq!(rows(&mut project, vec![Some(4), None]), ["4", "NULL"]);
    }

    #[test]
    fn a_non_boolean_filter_is_an_error() {
        let mut filter = Filter(Expr::column(&schema(&["at"]), 0));
        let batch = RecordBatch::new_empty(schema(&["at"]));
        assert!(filter.batch(0, batch, &mut Output::default()).is_err());
    }
}

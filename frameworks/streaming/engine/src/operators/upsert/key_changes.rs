//! Updates that change the primary key. Such an update also deletes the row of the old key.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch};
use arrow_schema::ArrowError;
use arrow_select::interleave::interleave;

use crate::operators::groups::RowFormat;
use crate::operators::{Operator, OperatorError, Output};

/// Inserts a deletion of the old key before each update that changes the key.
///
/// The columns of an input record are those of the row, then the deletion flag [`crate::changes::DELETES`], then the
/// old value of each key column ([`crate::changes::BEFORE`]). The output omits the old values.
#[derive(Debug)]
pub(crate) struct KeyChanges {
    pub(crate) keys: Vec<usize>,
}

impl KeyChanges {
    fn split(&self, batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let width = batch.num_columns() - self.keys.len();
        let (records, old_keys) = (
            batch.project(&(0..width).collect::<Vec<_>>())?,
            &batch.columns()[width..],
        );
        if old_keys.iter().any(|key| key.null_count() == key.len()) {
            return Ok(records);
        }
        let format = RowFormat::new(old_keys.iter().map(|key| (key.data_type().clone(), false)));
        let (old, new) = (format.rows(old_keys), format.rows(batch.project(&self.keys)?.columns()));
        let deletes = records.column(width - 1).as_boolean();
        // The output rows as (source, row) pairs for `interleave`. Source 0 is the record itself, and source 1 the
        // deletion of its old key.
        let mut picks = Vec::with_capacity(batch.num_rows());
        for row in 0..batch.num_rows() {
            let has_moved = old_keys.iter().all(|key| key.is_valid(row)) && old.row(row) != new.row(row);
            picks.extend((has_moved && !deletes.value(row)).then_some((1, row)));
            picks.push((0, row));
        }
        if picks.len() == batch.num_rows() {
            return Ok(records);
        }
        let mut deletions = records.columns().to_vec();
        for (key, old) in self.keys.iter().zip(old_keys) {
            deletions[*key] = Arc::clone(old);
        }
        deletions[width - 1] = Arc::new(BooleanArray::from(vec![true; batch.num_rows()]));
        let pick = |(row, deletion): (&ArrayRef, &ArrayRef)| interleave(&[row, deletion], &picks);
        let columns = records.columns().iter().zip(&deletions).map(pick);
        RecordBatch::try_new(records.schema(), columns.collect::<Result<_, _>>()?)
    }
}

impl Operator for KeyChanges {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        output.emit(self.split(&batch)?);
        Ok(())
    }
}

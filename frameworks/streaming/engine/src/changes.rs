//! Rows that may be taken back: a last column says what happened to each.
//!
//! Within an epoch their order means nothing: a row may be taken back before it was there. An update is two rows, the old one that
//! goes and the new one that comes. Steps that only add rows have no such column, and pay nothing for it.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, Int8Array, RecordBatch};
use arrow_schema::ArrowError;

use crate::batch::{DataType, Field, Schema, SchemaRef};

/// The name of the column, which no declaration can have.
pub const OPERATION: &str = "\0operation";

/// The name of a BOOLEAN column, which no declaration can have: it is TRUE for a record that deletes the row of its key.
pub const DELETES: &str = "\0deletes";

/// The prefix of the columns that hold the primary key of a row before an update. No declaration can have such a name.
pub(crate) const BEFORE: &str = "\0before.";

/// A row that comes.
pub const INSERT: i8 = 1;
/// A row that goes.
pub const DELETE: i8 = -1;
/// A row that comes in place of another one. Only sinks are told so.
pub const UPDATE_AFTER: i8 = 2;
/// A row in whose place another one comes. Only sinks are told so.
pub const UPDATE_BEFORE: i8 = -2;

/// Whether rows of a schema may be taken back.
pub fn are_in(schema: &Schema) -> bool {
    schema.fields().last().is_some_and(|field| field.name() == OPERATION)
}

/// The schema of the same rows when they may be taken back.
pub fn with(schema: &SchemaRef) -> SchemaRef {
    if are_in(schema) {
        return Arc::clone(schema);
    }
    let mut fields = schema.fields().to_vec();
    fields.push(Arc::new(Field::new(OPERATION, DataType::Int8, false)));
    Arc::new(Schema::new(fields))
}

/// The schema of the same rows without what happened to them.
pub fn without(schema: &SchemaRef) -> SchemaRef {
    match are_in(schema) {
        true => Arc::new(Schema::new(schema.fields()[..schema.fields().len() - 1].to_vec())),
        false => Arc::clone(schema),
    }
}

/// Takes what happened to the rows out of a batch, if it says so.
pub fn split(mut batch: RecordBatch) -> (RecordBatch, Option<Int8Array>) {
    if !are_in(batch.schema_ref()) {
        return (batch, None);
    }
    let last = batch.remove_column(batch.num_columns() - 1);
    let operations = last.as_primitive_opt::<Int8Type>().cloned();
    (batch, operations)
}

/// Rows of a schema that has the column, of their other columns and what happened to each.
pub(crate) fn batch(
    schema: &SchemaRef,
    mut columns: Vec<ArrayRef>,
    operations: Vec<i8>,
) -> Result<RecordBatch, ArrowError> {
    columns.push(Arc::new(Int8Array::from(operations)));
    RecordBatch::try_new(Arc::clone(schema), columns)
}

#[cfg(test)]
mod tests {
    use arrow_array::Int64Array;

    use super::*;

    #[test]
    fn what_happened_to_rows_is_put_to_them_and_taken_away() {
        let plain: SchemaRef = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]));
        let schema = with(&plain);
        assert!(are_in(&schema) && !are_in(&plain));
        assert_eq!(
            (with(&schema), without(&schema)),
            (Arc::clone(&schema), Arc::clone(&plain))
        );
        let made = batch(
            &schema,
            vec![Arc::new(Int64Array::from(vec![3, 4]))],
            vec![INSERT, DELETE],
        )
        .unwrap();
        let (rows, operations) = split(made);
        assert_eq!((rows.schema(), rows.num_rows()), (plain, 2));
        assert_eq!(operations.unwrap().values()[..], [INSERT, DELETE]);
        assert_eq!(split(rows).1, None);
    }
}

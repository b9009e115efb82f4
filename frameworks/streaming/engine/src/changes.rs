//! Changelog rows: an extra column at the end holds the operation of each row, such as insert or retract.
//!
//! Rows are unordered within an epoch, the interval between two snapshots: a retraction may come before its insert. An
//! update is two rows, the retraction of the old row and the insert of the new row. Append-only streams have no
//! operation column, and so no overhead.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, Int8Array, RecordBatch};
use arrow_schema::ArrowError;

use crate::batch::{DataType, Field, Schema, SchemaRef};
#[allow(deprecated)]
pub use crate::deprecated::are_in;

/// The name of the operation column. No declared column can have it.
pub const OPERATION: &str = "\0operation";

/// The name of a BOOLEAN column that is TRUE for a record that deletes the row of its key. The leading NUL keeps these
/// internal names distinct from the columns that a user declares.
pub const DELETES: &str = "\0deletes";

/// The name prefix of the internal columns that hold a row's primary key before an update.
pub(crate) const BEFORE: &str = "\0before.";
/// The internal columns with a hash of a Kafka record's topic and partition, and with its timestamp.
pub(crate) const RECORD_PARTITION: &str = "\0partition";
pub(crate) const RECORD_TIME: &str = "\0timestamp";

/// An inserted row.
pub const INSERT: i8 = 1;
/// A retracted row.
pub const DELETE: i8 = -1;
/// The new row of an update. Only sinks see this operation.
pub const UPDATE_AFTER: i8 = 2;
/// The old row of an update. Only sinks see this operation.
pub const UPDATE_BEFORE: i8 = -2;

/// The name of the only column of a [`truncation`].
const TRUNCATION: &str = "\0truncation";

/// Returns the marker by which the source of a table deletes all its earlier rows. It travels in order with the rows,
/// through stateless operators and to every worker, until it reaches an operator with state.
pub(crate) fn truncation() -> RecordBatch {
    let column: ArrayRef = Arc::new(Int8Array::from(vec![DELETE]));
    RecordBatch::try_from_iter([(TRUNCATION, column)]).expect("one column makes a batch")
}

pub(crate) fn is_truncation(batch: &RecordBatch) -> bool {
    matches!(&batch.schema_ref().fields()[..], [field] if field.name() == TRUNCATION)
}

/// Returns true if a schema has the operation column.
pub fn has_operation_column(schema: &Schema) -> bool {
    schema.fields().last().is_some_and(|field| field.name() == OPERATION)
}

/// Returns the schema with the operation column.
pub fn with(schema: &SchemaRef) -> SchemaRef {
    if has_operation_column(schema) {
        return Arc::clone(schema);
    }
    let mut fields = schema.fields().to_vec();
    fields.push(Arc::new(Field::new(OPERATION, DataType::Int8, false)));
    Arc::new(Schema::new(fields))
}

/// Returns the schema without the operation column.
pub fn without(schema: &SchemaRef) -> SchemaRef {
    match has_operation_column(schema) {
        true => Arc::new(Schema::new(schema.fields()[..schema.fields().len() - 1].to_vec())),
        false => Arc::clone(schema),
    }
}

/// Splits the operation column off a batch, if it has one.
pub fn split(mut batch: RecordBatch) -> (RecordBatch, Option<Int8Array>) {
    if !has_operation_column(batch.schema_ref()) {
        return (batch, None);
    }
    let last = batch.remove_column(batch.num_columns() - 1);
    let operations = last.as_primitive_opt::<Int8Type>().cloned();
    (batch, operations)
}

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
    fn operation_column_is_appended_and_split_off() {
        let plain: SchemaRef = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]));
        let schema = with(&plain);
        assert!(has_operation_column(&schema) && !has_operation_column(&plain));
        assert_eq!(
            (with(&schema), without(&schema)),
            (Arc::clone(&schema), Arc::clone(&plain))
        );
        let changelog = batch(
            &schema,
            vec![Arc::new(Int64Array::from(vec![3, 4]))],
            vec![INSERT, DELETE],
        )
        .unwrap();
        let (rows, operations) = split(changelog);
        assert_eq!((rows.schema(), rows.num_rows()), (plain, 2));
        assert_eq!(operations.unwrap().values()[..], [INSERT, DELETE]);
        assert_eq!(split(rows).1, None);
    }
}

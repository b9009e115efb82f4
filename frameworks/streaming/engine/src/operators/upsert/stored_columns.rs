//! Restoring a table whose snapshot has other columns than the job needs now.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, new_null_array};
use arrow_schema::ArrowError;

use crate::batch::SchemaRef;

/// The columns of a table's rows in a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct StoredColumns {
    pub(crate) schema: SchemaRef,
    /// For each column that the job needs: its index in `schema`. A missing one is NULL until the table is reloaded.
    pub(crate) positions: Vec<Option<usize>>,
}

impl StoredColumns {
    pub(crate) fn unchanged(schema: &SchemaRef) -> StoredColumns {
        StoredColumns {
            schema: Arc::clone(schema),
            positions: (0..schema.fields().len()).map(Some).collect(),
        }
    }

    /// Returns true if new rows are encoded like the stored ones.
    pub(crate) fn is_unchanged(&self) -> bool {
        self.positions
            .iter()
            .copied()
            .eq((0..self.schema.fields().len()).map(Some))
    }

    /// Builds rows of `schema` from stored columns.
    pub(super) fn select(&self, stored: &[ArrayRef], schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
        let rows = stored.first().map_or(0, |column| column.len());
        let columns = self
            .positions
            .iter()
            .zip(schema.fields())
            .map(|(position, field)| match position {
                Some(position) => Arc::clone(&stored[*position]),
                None => new_null_array(field.data_type(), rows),
            });
        RecordBatch::try_new(Arc::clone(schema), columns.collect())
    }
}

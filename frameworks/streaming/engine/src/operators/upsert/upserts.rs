//! Upsert semantics: how records change the rows of a table.
//!
//! An input record either replaces the row of its key, or deletes that row. Only the key columns of a deletion matter.
//!
//! PostgreSQL omits a large (TOASTed) value that an update did not change, and CDC sources send a placeholder instead.
//! This module replaces the placeholder by the value in the key's previous row or, without such a row, by NULL and a
//! warning. It does so only for sources that can delete rows, whose batches have an operation column.

use std::collections::{BTreeSet, HashMap};

use arrow_array::{Array, ArrayRef, Int8Array, RecordBatch, new_null_array};
use arrow_select::interleave::interleave;

use crate::batch::row_text;
use crate::changes;
use crate::format::toast_placeholder;
use crate::operators::{OperatorError, Output, UNKNOWN_VALUE};

/// Access to the rows that an operator has stored. A key is identified by its slot, the dense number that the operator
/// assigned to it.
pub(crate) trait RowStore {
    fn has_row(&self, slot: u32) -> bool;

    /// The columns of the newest rows of `slots`. There is at least one slot, and each has a row.
    fn newest(&self, slots: &[u32]) -> Vec<ArrayRef>;
}

/// A batch of records. A record with a negative value in `operations` is a deletion, and any other is an upsert.
#[derive(Debug)]
pub(crate) struct Upserts {
    pub(crate) rows: RecordBatch,
    operations: Option<Int8Array>,
}

/// Indices of the arrays that `resolve` passes to Arrow's `interleave`. Each value of the result is taken from the
/// batch itself, from an array with one NULL, or from the stored rows.
const BATCH: usize = 0;
const NULL: usize = 1;
const STORED: usize = 2;

impl Upserts {
    /// The last column of `batch` may be [`changes::OPERATION`].
    pub(crate) fn new(batch: RecordBatch) -> Upserts {
        let (rows, operations) = changes::split(batch);
        Upserts { rows, operations }
    }

    pub(crate) fn is_deletion(&self, row: usize) -> bool {
        self.operations
            .as_ref()
            .is_some_and(|operations| operations.value(row) < 0)
    }

    /// Replaces the placeholders of unchanged values. `keys` are the key columns, and `slots` has the key slot of each
    /// record.
    pub(crate) fn resolve(
        &mut self,
        keys: &[usize],
        slots: &[u32],
        stored: &impl RowStore,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        if self.operations.is_none() {
            return Ok(());
        }
        let values = (0..self.rows.num_columns()).filter(|column| !keys.contains(column));
        let marked =
            values.filter_map(|column| Some((column, toast_placeholder::find_rows(self.rows.column(column))?)));
        let marked: Vec<_> = marked.collect();
        if marked.is_empty() {
            return Ok(());
        }
        let stored_slots = marked
            .iter()
            .flat_map(|(_, rows)| rows.set_indices())
            .map(|row| slots[row]);
        let stored_slots: BTreeSet<u32> = stored_slots.filter(|slot| stored.has_row(*slot)).collect();
        let stored_slots: Vec<u32> = stored_slots.into_iter().collect();
        let previous = (!stored_slots.is_empty()).then(|| stored.newest(&stored_slots));
        let (mut columns, mut unknown) = (self.rows.columns().to_vec(), BTreeSet::new());
        for (column, placeholders) in marked {
            let mut last: HashMap<u32, (usize, usize)> = stored_slots
                .iter()
                .zip(0..)
                .map(|(slot, index)| (*slot, (STORED, index)))
                .collect();
            let mut picks = Vec::with_capacity(slots.len());
            for (row, slot) in slots.iter().enumerate() {
                let mut pick = (BATCH, row);
                if self.is_deletion(row) {
                    last.remove(slot);
                } else {
                    if placeholders.value(row) {
                        pick = last.get(slot).copied().unwrap_or_else(|| {
                            unknown.insert(row);
                            (NULL, 0)
                        });
                    }
                    last.insert(*slot, pick);
                }
                picks.push(pick);
            }
            let null = new_null_array(columns[column].data_type(), 1);
            let mut arrays: Vec<&dyn Array> = vec![&columns[column], &null];
            arrays.extend(previous.iter().map(|previous| &*previous[column]));
            columns[column] = interleave(&arrays, &picks)?;
        }
        if let Some(&first) = unknown.first() {
            let key = self.rows.project(keys)?;
            let key = row_text(&key, 0..keys.len(), first);
            // A NOT NULL column cannot show that its value is unknown.
            let mut fields = self.rows.schema_ref().fields().iter().zip(&columns);
            if let Some((field, _)) = fields.find(|(field, values)| !field.is_nullable() && values.null_count() > 0) {
                return Err(OperatorError(format!(
                    "column {} of {key} is NOT NULL, but {UNKNOWN_VALUE}",
                    field.name()
                )));
            }
            output.warn(UNKNOWN_VALUE, unknown.len() as u64, key);
        }
        self.rows = RecordBatch::try_new(self.rows.schema(), columns)?;
        Ok(())
    }
}

//! The rules by which the records of a table change its rows.
//!
//! A record replaces the row of its key, or deletes it whatever its other columns say. Where a table has deletions, Debezium's
//! placeholder stands for the value of the key's previous row. Without a previous row it becomes NULL, with a warning.

use std::collections::{BTreeSet, HashMap};

use arrow_array::{Array, ArrayRef, Int8Array, RecordBatch, new_null_array};
use arrow_select::interleave::interleave;

use crate::batch::row_text;
use crate::changes;
use crate::format::unavailable;
use crate::operator::{Fault, Output, UNKNOWN_VALUE};

/// The rows that an operator has stored, by the slots of their keys.
pub(crate) trait Stored {
    /// Whether a key has a row.
    fn has_row(&self, slot: u32) -> bool;

    /// The columns of the newest rows of some keys that have one. There is at least one key.
    fn newest(&self, slots: &[u32]) -> Vec<ArrayRef>;
}

/// A batch of records of a table.
#[derive(Debug)]
pub(crate) struct Upserts {
    pub(crate) rows: RecordBatch,
    operations: Option<Int8Array>,
}

/// The arrays that a resolved column takes its values from.
const BATCH: usize = 0;
const NULL: usize = 1;
const STORED: usize = 2;

impl Upserts {
    /// Records whose last column may be [`changes::OPERATION`].
    pub(crate) fn new(batch: RecordBatch) -> Upserts {
        let (rows, operations) = changes::split(batch);
        Upserts { rows, operations }
    }

    pub(crate) fn is_deletion(&self, row: usize) -> bool {
        self.operations
            .as_ref()
            .is_some_and(|operations| operations.value(row) < 0)
    }

    /// Replaces the placeholders of unchanged values. `slots` identifies the key of each record, whose columns are `keys`.
    pub(crate) fn resolve(
        &mut self,
        keys: &[usize],
        slots: &[u32],
        stored: &impl Stored,
        output: &mut Output,
    ) -> Result<(), Fault> {
        if self.operations.is_none() {
            return Ok(());
        }
        let values = (0..self.rows.num_columns()).filter(|column| !keys.contains(column));
        let marked = values.filter_map(|column| Some((column, unavailable::rows(self.rows.column(column))?)));
        let marked: Vec<_> = marked.collect();
        if marked.is_empty() {
            return Ok(());
        }
        let wanted = marked
            .iter()
            .flat_map(|(_, rows)| rows.set_indices())
            .map(|row| slots[row]);
        let wanted: BTreeSet<u32> = wanted.filter(|slot| stored.has_row(*slot)).collect();
        let wanted: Vec<u32> = wanted.into_iter().collect();
        let previous = (!wanted.is_empty()).then(|| stored.newest(&wanted));
        let (mut columns, mut unknown) = (self.rows.columns().to_vec(), BTreeSet::new());
        for (column, placeholders) in marked {
            let mut last: HashMap<u32, (usize, usize)> =
                wanted.iter().zip(0..).map(|(slot, at)| (*slot, (STORED, at))).collect();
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
            columns[column] = interleave(&arrays, &picks).map_err(|error| Fault(error.to_string()))?;
        }
        if let Some(&first) = unknown.first() {
            let key = self.rows.project(keys).map_err(|error| Fault(error.to_string()))?;
            let key = row_text(&key, 0..keys.len(), first);
            // A NOT NULL column cannot show that its value is unknown.
            let mut fields = self.rows.schema_ref().fields().iter().zip(&columns);
            if let Some((field, _)) = fields.find(|(field, values)| !field.is_nullable() && values.null_count() > 0) {
                return Err(Fault(format!(
                    "{} of {key} is NOT NULL, but {UNKNOWN_VALUE}",
                    field.name()
                )));
            }
            output.warn(UNKNOWN_VALUE, unknown.len() as u64, key);
        }
        self.rows = RecordBatch::try_new(self.rows.schema(), columns).map_err(|error| Fault(error.to_string()))?;
        Ok(())
    }
}

//! Consolidation of a changelog (a stream of row insertions and deletions) in front of a sink. An insertion and a
//! deletion of the same row within one *epoch*, the interval between two snapshots, cancel out. A deletion and an
//! insertion with the same key become an update.
//!
//! [`AdjacentConsolidator`] needs the changes of a key to be adjacent, and does not buffer. [`BufferedConsolidator`]
//! buffers until the end of the epoch. Neither has state between epochs.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, Int8Array, RecordBatch, UInt32Array};
use arrow_select::take::take_record_batch;

use crate::batch::{ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT, UPDATE_AFTER, UPDATE_BEFORE};
use crate::operators::batches::columns_of;
use crate::operators::groups::{RowFormat, in_schema_order};
use crate::operators::{Operator, OperatorError, Output};

/// The number of rows to emit before yielding to other operators.
const ROWS_PER_CALL: usize = 32 * ROWS_MAX;

/// Encodes rows in Arrow's row format, with the key as a prefix.
#[derive(Debug)]
struct KeyedRowFormat {
    /// The indices of the key columns, followed by those of the other columns.
    columns: Vec<usize>,
    /// The format of the key alone; `None` if the key is empty.
    key: Option<RowFormat>,
    whole_row: RowFormat,
    key_width: usize,
}

impl KeyedRowFormat {
    /// `schema` ends with the operation column, which is not encoded. Without `keys`, the key is the whole row.
    fn new(schema: &SchemaRef, keys: Option<&[usize]>) -> KeyedRowFormat {
        let width = schema.fields().len() - 1;
        let mut columns: Vec<usize> = keys.unwrap_or_default().to_vec();
        let others = (0..width).filter(|column| !columns.contains(column));
        let others: Vec<usize> = others.collect();
        let key_width = keys.map_or(width, <[usize]>::len);
        columns.extend(others);
        let descending = false;
        let format = |columns: &[usize]| {
            let types = columns
                .iter()
                .map(|&column| (schema.field(column).data_type().clone(), descending));
            RowFormat::new(types)
        };
        KeyedRowFormat {
            key: (key_width > 0).then(|| format(&columns[..key_width])),
            whole_row: format(&columns),
            key_width,
            columns,
        }
    }

    /// Encodes the rows of a batch, and their keys.
    fn rows(&self, batch: &RecordBatch) -> (arrow_row::Rows, Option<arrow_row::Rows>) {
        let columns = columns_of(batch, &self.columns);
        let keys = self.key.as_ref().map(|key| key.rows(&columns[..self.key_width]));
        (self.whole_row.rows(&columns), keys)
    }

    /// Decodes rows into columns, in schema order.
    fn columns<'a>(&self, rows: impl Iterator<Item = &'a [u8]>) -> Vec<ArrayRef> {
        in_schema_order(&self.columns, self.whole_row.columns(rows))
    }
}

/// Consolidates a changelog in which the changes of a key are adjacent within a batch: the old row, the new row, or
/// both.
#[derive(Debug)]
pub struct AdjacentConsolidator(KeyedRowFormat);

impl AdjacentConsolidator {
    /// Creates the operator. `schema` ends with the operation column.
    pub fn new(schema: &SchemaRef, keys: &[usize]) -> AdjacentConsolidator {
        AdjacentConsolidator(KeyedRowFormat::new(schema, Some(keys)))
    }
}

impl Operator for AdjacentConsolidator {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let last = batch.num_columns() - 1;
        let operations = batch.column(last).as_primitive::<Int8Type>().values().clone();
        if operations.iter().all(|operation| *operation == INSERT) {
            output.emit(batch);
            return Ok(());
        }
        let (rows, keys) = self.0.rows(&batch);
        let (mut kept_rows, mut outgoing) = (
            Vec::with_capacity(operations.len()),
            Vec::with_capacity(operations.len()),
        );
        let mut index = 0;
        while index < operations.len() {
            let next = index + 1;
            let is_update = operations[index] == DELETE
                && operations.get(next) == Some(&INSERT)
                && keys.as_ref().is_none_or(|keys| keys.row(index) == keys.row(next));
            if !is_update {
                kept_rows.push(index as u32);
                outgoing.push(operations[index]);
            } else if rows.row(index) != rows.row(next) {
                kept_rows.extend([index as u32, next as u32]);
                outgoing.extend([UPDATE_BEFORE, UPDATE_AFTER]);
            }
            index += if is_update { 2 } else { 1 };
        }
        let batch = match kept_rows.len() == operations.len() {
            true => batch,
            false => take_record_batch(&batch, &UInt32Array::from(kept_rows))?,
        };
        let mut columns = batch.columns().to_vec();
        columns[last] = Arc::new(Int8Array::from(outgoing));
        output.emit(RecordBatch::try_new(batch.schema(), columns)?);
        Ok(())
    }
}

/// A buffered change: its position in the buffer, the length of its key, and +1 or -1.
#[derive(Debug, Clone, Copy)]
struct Change {
    offset: usize,
    length: u32,
    key: u32,
    sign: i8,
}

/// Consolidates a changelog in any order, by buffering it until the end of the epoch.
#[derive(Debug)]
pub struct BufferedConsolidator {
    schema: SchemaRef,
    rows: KeyedRowFormat,
    /// True if each key has at most one row.
    is_unique: bool,
    /// If true, rows that share a key become deletions and insertions instead of an error.
    allows_duplicates: bool,
    bytes: Vec<u8>,
    buffered: Vec<Change>,
    /// The changes left to emit, in reverse order.
    outgoing: Vec<(Change, i8)>,
}

impl BufferedConsolidator {
    /// Creates the operator. `schema` ends with the operation column. `keys`, if given, must be unique at the end of
    /// each epoch.
    pub fn new(schema: &SchemaRef, keys: Option<&[usize]>) -> BufferedConsolidator {
        BufferedConsolidator {
            rows: KeyedRowFormat::new(schema, keys),
            schema: Arc::clone(schema),
            is_unique: keys.is_some(),
            allows_duplicates: false,
            bytes: Vec::new(),
            buffered: Vec::new(),
            outgoing: Vec::new(),
        }
    }

    /// For a sink that needs no key. In a FULL JOIN, unmatched rows of both sides share a key if it is NULL.
    pub(crate) fn allowing_duplicates(self, allows_duplicates: bool) -> BufferedConsolidator {
        BufferedConsolidator {
            allows_duplicates,
            ..self
        }
    }

    fn row(&self, change: &Change) -> &[u8] {
        &self.bytes[change.offset..change.offset + change.length as usize]
    }

    fn key(&self, change: &Change) -> &[u8] {
        &self.bytes[change.offset..change.offset + change.key as usize]
    }

    /// Computes the net changes of the epoch.
    fn consolidate(&mut self) -> Result<(), OperatorError> {
        let mut buffered = std::mem::take(&mut self.buffered);
        buffered.sort_unstable_by(|one, other| self.row(one).cmp(self.row(other)));
        // The net count of each distinct row.
        let mut net_changes: Vec<(Change, i64)> = Vec::new();
        for equal in buffered.chunk_by(|one, other| self.row(one) == self.row(other)) {
            let count: i64 = equal.iter().map(|change| i64::from(change.sign)).sum();
            if count != 0 {
                net_changes.push((equal[0], count));
            }
        }
        let mut outgoing = Vec::new();
        for key_changes in net_changes.chunk_by(|(one, _), (other, _)| self.key(one) == self.key(other)) {
            let deletions = key_changes.iter().filter(|(_, count)| *count < 0);
            let insertions = key_changes.iter().filter(|(_, count)| *count > 0);
            let counts = [
                deletions.clone().map(|(_, count)| -count).sum::<i64>(),
                insertions.clone().map(|(_, count)| count).sum(),
            ];
            if self.is_unique && counts[1] > 1 && !self.allows_duplicates {
                return Err(OperatorError(
                    "two rows have the same key, but the sink requires a unique key".to_owned(),
                ));
            }
            let is_update = self.is_unique && counts == [1, 1];
            let (before, after) = match is_update {
                true => (UPDATE_BEFORE, UPDATE_AFTER),
                false => (DELETE, INSERT),
            };
            for (operation, rows) in [(before, deletions.collect::<Vec<_>>()), (after, insertions.collect())] {
                for (change, count) in rows {
                    let times = count.unsigned_abs() as usize;
                    outgoing.extend(std::iter::repeat_n((*change, operation), times));
                }
            }
        }
        outgoing.reverse();
        self.outgoing = outgoing;
        Ok(())
    }
}

impl Operator for BufferedConsolidator {
    fn batch(&mut self, _: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        let operations = batch.column(batch.num_columns() - 1).as_primitive::<Int8Type>();
        let (rows, keys) = self.rows.rows(&batch);
        for (index, row) in rows.iter().enumerate() {
            let row = row.as_ref();
            let key = keys.as_ref().map_or(0, |keys| keys.row(index).as_ref().len());
            let length = |bytes: usize| {
                u32::try_from(bytes).map_err(|_| OperatorError("a row exceeds the size limit of 4 GiB".to_owned()))
            };
            self.buffered.push(Change {
                offset: self.bytes.len(),
                length: length(row.len())?,
                key: length(key)?,
                sign: operations.value(index).signum(),
            });
            self.bytes.extend_from_slice(row);
        }
        Ok(())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        if self.outgoing.is_empty() && !self.buffered.is_empty() {
            self.consolidate()?;
        }
        let mut emitted = 0;
        while emitted < ROWS_PER_CALL && !self.outgoing.is_empty() {
            let from = self.outgoing.len() - self.outgoing.len().min(ROWS_MAX);
            let mut outgoing = self.outgoing.split_off(from);
            outgoing.reverse();
            emitted += outgoing.len();
            let columns = self.rows.columns(outgoing.iter().map(|(change, _)| self.row(change)));
            let operations = outgoing.iter().map(|(_, operation)| *operation).collect();
            output.emit(changes::batch(&self.schema, columns, operations)?);
        }
        if self.outgoing.is_empty() {
            // Keep as much memory as this epoch needed, and not that of the largest one.
            self.bytes.shrink_to_fit();
            self.bytes.clear();
            self.outgoing = Vec::new();
        }
        Ok(())
    }

    fn is_ending(&self) -> bool {
        !self.outgoing.is_empty()
    }

    fn state_bytes(&self) -> usize {
        self.bytes.capacity() + self.buffered.capacity() * size_of::<Change>()
    }

    fn state_entries(&self) -> usize {
        self.buffered.len() + self.outgoing.len()
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::{Int64Array, StringArray};

    use super::*;
    use crate::batch::{DataType, Field, Schema};
    use crate::operators::rows_of;

    fn schema() -> SchemaRef {
        changes::with(&Arc::new(Schema::new(vec![
            Field::new("name", DataType::Utf8, true),
            Field::new("n", DataType::Int64, true),
        ])))
    }

    /// Returns the consolidated changes for one batch or epoch.
    fn outgoing(operator: &mut dyn Operator, rows: &[(&str, i64, i8)]) -> Result<Vec<String>, OperatorError> {
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values(rows.iter().map(|(name, ..)| *name))),
            Arc::new(Int64Array::from_iter_values(rows.iter().map(|(_, n, _)| *n))),
        ];
        let operations = rows.iter().map(|(.., operation)| *operation).collect();
        let mut output = Output::default();
        operator.batch(0, changes::batch(&schema(), columns, operations).unwrap(), &mut output)?;
        operator.end_epoch(&mut output)?;
        Ok(output.drain().flat_map(|(_, batch)| rows_of(&batch)).collect())
    }

    const ROWS: [(&str, i64, i8); 8] = [
        ("a", 1, -1),
        ("a", 2, 1),
        ("b", 3, -1),
        ("b", 3, 1),
        ("c", 4, 1),
        ("d", 5, -1),
        ("e", 6, -1),
        ("e", 7, 1),
    ];
    const EXPECTED: [&str; 6] = ["a 1 -2", "a 2 2", "c 4 1", "d 5 -1", "e 6 -2", "e 7 2"];

    #[test]
    fn updates_are_paired_and_unchanged_rows_omitted() {
        assert_eq!(
            outgoing(&mut AdjacentConsolidator::new(&schema(), &[0]), &ROWS).unwrap(),
            EXPECTED
        );
        let mut buffered = BufferedConsolidator::new(&schema(), Some(&[0]));
        assert_eq!(outgoing(&mut buffered, &ROWS).unwrap(), EXPECTED);
        let mut turned = ROWS;
        turned.reverse();
        assert_eq!(outgoing(&mut buffered, &turned).unwrap(), EXPECTED);
        assert_eq!(outgoing(&mut buffered, &[]).unwrap(), Vec::<String>::new());
    }

    #[test]
    fn rows_without_a_key_keep_their_multiplicity() {
        let mut buffered = BufferedConsolidator::new(&schema(), None);
        let rows = [("a", 1, 1), ("a", 1, 1), ("b", 1, -1), ("b", 1, 1), ("a", 2, -1)];
        assert_eq!(outgoing(&mut buffered, &rows).unwrap(), ["a 1 1", "a 1 1", "a 2 -1"]);
    }

    #[test]
    fn a_duplicate_key_is_an_error() {
        let mut buffered = BufferedConsolidator::new(&schema(), Some(&[0]));
        assert!(outgoing(&mut buffered, &[("a", 1, 1), ("a", 2, 1)]).is_err());
    }
}

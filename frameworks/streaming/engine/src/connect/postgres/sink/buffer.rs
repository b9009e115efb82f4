//! The PostgreSQL sink's rows since the last snapshot (the current *epoch*), encoded for binary COPY. Only the last
//! change of each key is kept.

use std::ops::Range;

use arrow_array::RecordBatch;
use arrow_row::{RowConverter, Rows, SortField};
use bytes::{BufMut as _, BytesMut};
use tokio_postgres::types::Type;

use super::super::encode::put_field;
use crate::batch::{SchemaRef, row_text};
use crate::changes::{self, DELETE, INSERT, UPDATE_BEFORE};
use crate::connect::ConnectError;
use crate::encoding::cells::{Cell, Cells, cells};

#[derive(Debug)]
pub(super) struct EpochBuffer {
    types: Vec<Type>,
    key: Vec<usize>,
    converter: RowConverter,
    /// The key of each written row, in a format that sorts as bytes.
    keys: Rows,
    tuples: BytesMut,
    /// Empty for a sink without a key.
    changes: Vec<Change>,
}

#[derive(Debug)]
struct Change {
    /// The index in `keys`.
    key: usize,
    tuple: Range<usize>,
    /// The tuple of a delete has only the key columns.
    is_delete: bool,
}

impl EpochBuffer {
    /// `types` has the wire type of each column.
    pub(super) fn new(schema: &SchemaRef, types: Vec<Type>, key: Vec<usize>) -> EpochBuffer {
        let fields = key
            .iter()
            .map(|index| SortField::new(schema.field(*index).data_type().clone()));
        let converter = RowConverter::new(fields.collect()).expect("the row format supports all scalar types");
        EpochBuffer {
            types,
            key,
            keys: converter.empty_rows(0, 0),
            converter,
            tuples: BytesMut::new(),
            changes: Vec::new(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.tuples.len()
    }

    /// Adds all rows of a batch, or none.
    pub(super) fn push(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let (bytes, changes) = (self.tuples.len(), self.changes.len());
        self.push_rows(batch).inspect_err(|_| {
            self.tuples.truncate(bytes);
            self.changes.truncate(changes);
        })
    }

    fn push_rows(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let (batch, operations) = changes::split(batch.clone());
        let columns = cells(&batch);
        let first_key = self.keys.num_rows();
        for row in 0..batch.num_rows() {
            let operation = operations.as_ref().map_or(INSERT, |operations| operations.value(row));
            if operation == UPDATE_BEFORE {
                continue;
            }
            let (start, is_delete) = (self.tuples.len(), operation == DELETE);
            self.put_tuple(&columns, row, is_delete).map_err(|(column, problem)| {
                let name = batch.schema_ref().field(column).name();
                let row = row_text(&batch, 0..batch.num_columns(), row);
                ConnectError::permanent_msg(format!("PostgreSQL cannot store the row {row}: {name} is {problem}"))
            })?;
            if !self.key.is_empty() {
                self.changes.push(Change {
                    key: first_key + row,
                    tuple: start..self.tuples.len(),
                    is_delete,
                });
            }
        }
        if !self.key.is_empty() {
            let keys: Vec<_> = self.key.iter().map(|index| batch.column(*index).clone()).collect();
            let appended = self.converter.append(&mut self.keys, &keys);
            appended.map_err(|error| ConnectError::permanent("failed to encode the keys of a batch", error))?;
        }
        Ok(())
    }

    /// Fails with the index of a column and a description of its value.
    fn put_tuple(&mut self, columns: &[Cells<'_>], row: usize, is_delete: bool) -> Result<(), (usize, String)> {
        if let Some(index) = self
            .key
            .iter()
            .find(|index| matches!(columns[**index].at(row), Cell::Null))
        {
            return Err((*index, "NULL, but it is a key column".to_owned()));
        }
        let count = if is_delete { self.key.len() } else { columns.len() };
        self.tuples.put_u16(count as u16);
        for position in 0..count {
            let index = if is_delete { self.key[position] } else { position };
            put_field(columns[index].at(row), &self.types[index], &mut self.tuples)
                .map_err(|problem| (index, problem.to_string()))?;
        }
        Ok(())
    }

    /// Takes the deleted keys and the written rows. Both are sorted by key, so that writers lock rows in one order.
    pub(super) fn take(&mut self) -> (Vec<u8>, Vec<u8>) {
        let tuples = std::mem::take(&mut self.tuples);
        if self.key.is_empty() {
            return (Vec::new(), tuples.into());
        }
        let keys = std::mem::replace(&mut self.keys, self.converter.empty_rows(0, 0));
        let mut changes = std::mem::take(&mut self.changes);
        changes.sort_by_key(|change| keys.row(change.key));
        let (mut deletes, mut rows) = (Vec::new(), Vec::new());
        for of_key in changes.chunk_by(|one, other| keys.row(one.key) == keys.row(other.key)) {
            let last = &of_key[of_key.len() - 1];
            let output = if last.is_delete { &mut deletes } else { &mut rows };
            output.extend_from_slice(&tuples[last.tuple.clone()]);
        }
        (deletes, rows)
    }
}

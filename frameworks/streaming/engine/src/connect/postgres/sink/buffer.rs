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
    /// The place of dead letters.
    place: String,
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
    kind: ChangeKind,
}

/// The tuple of an upsert has all columns, and the others only the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChangeKind {
    Upsert,
    Delete,
    /// The key's new row has become a dead letter.
    Replaced,
}

/// The tuples of an epoch.
#[derive(Debug, Default)]
pub(super) struct Staged {
    pub(super) deletes: Vec<u8>,
    /// The number of keys at the end of `deletes` whose new rows have become dead letters.
    pub(super) replaced: usize,
    pub(super) rows: Vec<u8>,
}

impl EpochBuffer {
    /// `types` has the wire type of each column.
    pub(super) fn new(schema: &SchemaRef, types: Vec<Type>, key: Vec<usize>, place: String) -> EpochBuffer {
        let fields = key
            .iter()
            .map(|index| SortField::new(schema.field(*index).data_type().clone()));
        let converter = RowConverter::new(fields.collect()).expect("the row format supports all scalar types");
        EpochBuffer {
            types,
            key,
            place,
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
        self.push_rows(batch, ChangeKind::Upsert).inspect_err(|_| {
            self.tuples.truncate(bytes);
            self.changes.truncate(changes);
        })
    }

    /// Adds the keys of rows that have become dead letters.
    pub(super) fn push_replaced(&mut self, rows: &RecordBatch) -> Result<(), ConnectError> {
        match self.key.is_empty() {
            true => Ok(()),
            false => self.push_rows(rows, ChangeKind::Replaced),
        }
    }

    /// `inserts` is the kind of change that an inserted row causes.
    fn push_rows(&mut self, batch: &RecordBatch, inserts: ChangeKind) -> Result<(), ConnectError> {
        let (batch, operations) = changes::split(batch.clone());
        let columns = cells(&batch);
        let first_key = self.keys.num_rows();
        for row in 0..batch.num_rows() {
            let kind = match operations.as_ref().map_or(INSERT, |operations| operations.value(row)) {
                UPDATE_BEFORE => continue,
                DELETE => ChangeKind::Delete,
                _ => inserts,
            };
            let start = self.tuples.len();
            if let Err((column, problem)) = self.put_tuple(&columns, row, kind != ChangeKind::Upsert) {
                self.tuples.truncate(start);
                // A key that PostgreSQL cannot store is not in the table.
                if kind != ChangeKind::Upsert {
                    continue;
                }
                let name = batch.schema_ref().field(column).name();
                let row = row_text(&batch, 0..batch.num_columns(), row);
                let message = format!("PostgreSQL cannot store the row {row}");
                return Err(ConnectError::rejected_row(
                    message,
                    &self.place,
                    format!("{name} is {problem}"),
                ));
            }
            if !self.key.is_empty() {
                self.changes.push(Change {
                    key: first_key + row,
                    tuple: start..self.tuples.len(),
                    kind,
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
    pub(super) fn take(&mut self) -> Staged {
        let tuples = std::mem::take(&mut self.tuples);
        if self.key.is_empty() {
            let rows = tuples.into();
            return Staged {
                rows,
                ..Staged::default()
            };
        }
        let keys = std::mem::replace(&mut self.keys, self.converter.empty_rows(0, 0));
        let mut changes = std::mem::take(&mut self.changes);
        changes.sort_by_key(|change| keys.row(change.key));
        let (mut staged, mut replaced) = (Staged::default(), Vec::new());
        for of_key in changes.chunk_by(|one, other| keys.row(one.key) == keys.row(other.key)) {
            let last = &of_key[of_key.len() - 1];
            let output = match last.kind {
                ChangeKind::Upsert => &mut staged.rows,
                ChangeKind::Delete => &mut staged.deletes,
                ChangeKind::Replaced => &mut replaced,
            };
            output.extend_from_slice(&tuples[last.tuple.clone()]);
            staged.replaced += usize::from(last.kind == ChangeKind::Replaced);
        }
        staged.deletes.append(&mut replaced);
        staged
    }
}

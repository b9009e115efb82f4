//! The row buffer of the PostgreSQL source. It decodes rows into the next *chunk*, the batch that the background task
//! sends to the worker together with its position.

use std::sync::Arc;

use tokio_postgres::types::Type;

use super::config::SourceConfig;
use super::position::Lsn;
use super::table::SourceTable;
use crate::batch::{DataType, Field, ROWS_MAX, Schema, row_text};
use crate::connect::postgres::decode::ColumnDecoder;
use crate::connect::{ConnectError, ReadResult};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::BatchBuilder;
use crate::format::{BATCH_BYTES_MAX, DecodeError};

/// The size at which a chunk is full.
const CHUNK_BYTES: u64 = 4 << 20;

/// The values of a row in the binary format, in the order of [`SourceTable::columns`]. `None` is NULL.
pub(super) type Values<'a> = [Option<&'a [u8]>];

pub(super) struct RowBuffer {
    builder: BatchBuilder,
    /// One decoder for each column that is read from the table.
    decoders: Vec<ColumnDecoder>,
    /// The decoder of the deletion flag, if the schema has that column after the table's columns.
    deletes: Option<ColumnDecoder>,
    pub(super) types: Vec<Type>,
    result: ReadResult,
}

impl RowBuffer {
    /// `types` are those of [`SourceTable::columns`].
    pub(super) fn new(config: &SourceConfig, types: Vec<Type>) -> Result<RowBuffer, ConnectError> {
        let unsupported = |reason: String| ConnectError::permanent(config.error_context(), reason);
        let decoders = types
            .iter()
            .zip(config.fields())
            .map(|(source, field)| ColumnDecoder::new(source, field));
        let decoders: Vec<_> = decoders.collect::<Result<_, _>>().map_err(unsupported)?;
        let deletes = config.schema.fields().get(decoders.len());
        let deletes = deletes.map(|field| ColumnDecoder::new(&Type::BOOL, field));
        let builder = BatchBuilder::new(&config.schema, &Patterns::default());
        Ok(RowBuffer {
            builder: builder.map_err(|error| unsupported(error.to_string()))?,
            decoders,
            deletes: deletes.transpose().map_err(unsupported)?,
            types,
            result: ReadResult::default(),
        })
    }

    /// Appends a row. If decoding fails, the row becomes a dead letter, and its key is deleted so no stale row remains.
    pub(super) fn upsert(&mut self, table: &SourceTable, values: &Values<'_>, lsn: Lsn) {
        let bytes: usize = values.iter().flatten().map(|value| value.len()).sum();
        self.result.bytes += bytes as u64;
        let is_too_long = bytes > BATCH_BYTES_MAX;
        let appended = match is_too_long {
            true => Err(DecodeError::too_long(BATCH_BYTES_MAX)),
            false => self.append(values, 0..self.decoders.len(), false),
        };
        let Err(error) = appended else { return };
        let mut location = format!("table {} at {}", table.name, self.text(table, values, &table.key));
        if lsn != Lsn::NONE {
            location = format!("{location}, LSN {lsn}");
        }
        let shown: Vec<usize> = (0..values.len()).filter(|_| !is_too_long).collect();
        let record = self.text(table, values, &shown);
        self.result.reject(&error, location, record.as_bytes());
        self.delete(table, values);
    }

    /// Appends the deletion of the key in `values`.
    pub(super) fn delete(&mut self, table: &SourceTable, values: &Values<'_>) {
        if self.deletes.is_some() {
            let key_bytes = table.key.iter().filter_map(|column| values[*column]).map(<[u8]>::len);
            self.result.bytes += key_bytes.sum::<usize>() as u64;
            // If the key cannot be decoded, no row with that key was ever emitted, so there is nothing to delete.
            let _ = self.append(values, table.key.iter().copied(), true);
        }
    }

    fn append(
        &mut self,
        values: &Values<'_>,
        mut columns: impl Iterator<Item = usize>,
        is_deletion: bool,
    ) -> Result<(), DecodeError> {
        let (builder, flag) = (&mut self.builder, [u8::from(is_deletion)]);
        columns
            .try_for_each(|column| self.decoders[column].append(builder, column, values[column]))
            .and_then(|()| match &mut self.deletes {
                Some(deletes) => deletes.append(builder, self.decoders.len(), Some(&flag)),
                None => Ok(()),
            })
            .and_then(|()| builder.end())
            .inspect_err(|_| builder.roll_back())
    }

    /// Formats some columns of a row for a dead letter.
    fn text(&self, table: &SourceTable, values: &Values<'_>, columns: &[usize]) -> String {
        let field = |column: &usize| Field::new(&table.columns[*column], DataType::Utf8, true);
        let schema = Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()));
        let mut builder = BatchBuilder::new(&schema, &Patterns::default()).expect("all columns are VARCHAR");
        for (index, column) in columns.iter().enumerate() {
            let decoder = ColumnDecoder::new(&self.types[*column], schema.field(index));
            if !decoder.is_ok_and(|mut decoder| decoder.append(&mut builder, index, values[*column]).is_ok()) {
                builder.column(index).null();
            }
        }
        builder.end().expect("all columns are nullable");
        row_text(&builder.take(), 0..columns.len(), 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns true if the next change, which can add two rows, may not fit.
    pub(super) fn is_full(&self) -> bool {
        self.len() + 2 > ROWS_MAX || self.result.bytes >= CHUNK_BYTES
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.len() >= ROWS_MAX / 2 || self.result.bytes >= CHUNK_BYTES / 2
    }

    fn len(&self) -> usize {
        self.builder.len() + self.result.rejected.len()
    }

    pub(super) fn take(&mut self) -> ReadResult {
        if self.builder.len() > 0 {
            self.result.batches.push(self.builder.take());
        }
        std::mem::take(&mut self.result)
    }
}

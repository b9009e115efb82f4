//! The row buffer of the PostgreSQL source. It decodes rows into the next *chunk*, the batch that the background task
//! sends to the worker together with its position.

use std::sync::Arc;

use super::config::SourceConfig;
use super::position::Lsn;
use super::table::SourceTable;
use crate::batch::{DataType, Field, ROWS_MAX, Schema, row_text, type_name};
use crate::changes;
use crate::connect::postgres::decode::{ColumnDecoder, Conversion};
use crate::connect::{ConnectError, ReadResult};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::BatchBuilder;
use crate::encoding::text::Timestamps;
use crate::format::{BATCH_BYTES_MAX, DecodeError};
use crate::timestamp::is_exact_key;

/// The size at which a chunk is full.
const CHUNK_BYTES: u64 = 4 << 20;

/// The values of a row in the text format, in the order of [`SourceTable::columns`]. `None` is NULL.
pub(super) type Values<'a> = [Option<&'a [u8]>];

pub(super) struct RowBuffer {
    builder: BatchBuilder,
    /// One decoder for each column that is read from the table.
    decoders: Vec<ColumnDecoder>,
    /// The columns of the declared key whose conversion can round a value.
    rounded_key: Vec<usize>,
    error_context: String,
    result: ReadResult,
}

impl RowBuffer {
    pub(super) fn new(
        config: &SourceConfig,
        table: &SourceTable,
        conversion: Conversion,
    ) -> Result<Self, ConnectError> {
        let unsupported = |reason: String| ConnectError::permanent(config.error_context(), reason);
        let columns = table.types.iter().zip(config.fields());
        let decoders = columns.map(|(source, field)| ColumnDecoder::new(source, field, conversion));
        let decoders: Vec<_> = decoders.collect::<Result<_, _>>().map_err(unsupported)?;
        let is_key = |field: &Field| config.key.contains(field.name()) || is_exact_key(field);
        let is_rounded =
            |column: &usize| is_key(config.schema.field(*column)) && decoders[*column].may_lose_precision();
        let builder = BatchBuilder::new(&config.schema, &Patterns::default());
        Ok(RowBuffer {
            builder: builder.map_err(|error| unsupported(error.to_string()))?,
            rounded_key: (0..decoders.len()).filter(is_rounded).collect(),
            decoders,
            error_context: config.error_context(),
            result: ReadResult::default(),
        })
    }

    /// Appends a row. If decoding fails, the row becomes a dead letter, its key is deleted so no stale row remains, and
    /// the result is false. Fails if the key would lose precision, because two rows could then become one.
    pub(super) fn upsert(&mut self, table: &SourceTable, values: &Values<'_>, lsn: Lsn) -> Result<bool, ConnectError> {
        if let Some(column) = self.rounded_column(values) {
            return Err(self.precision_error(table, values, column));
        }
        let sizes = self.decoders.iter().zip(values);
        let bytes: usize = sizes.map(|(decoder, value)| decoder.size(*value)).sum();
        self.result.bytes += bytes as u64;
        let is_too_long = bytes > BATCH_BYTES_MAX;
        let appended = match is_too_long {
            true => Err(DecodeError::too_long(BATCH_BYTES_MAX)),
            false => self.append(values, 0..self.decoders.len(), false),
        };
        let Err(error) = appended else { return Ok(true) };
        let mut location = format!("table {} at {}", table.name, text(table, values, &table.key));
        if lsn != Lsn::NONE {
            location = format!("{location}, LSN {lsn}");
        }
        let shown: Vec<usize> = (0..values.len()).filter(|_| !is_too_long).collect();
        let record = text(table, values, &shown);
        self.result.reject(&error, location, record.as_bytes());
        self.delete(table, values);
        Ok(false)
    }

    /// Appends the deletion of the key in `values`.
    pub(super) fn delete(&mut self, table: &SourceTable, values: &Values<'_>) {
        // If the key cannot be decoded exactly, no row with that key was ever emitted, so there is nothing to delete.
        if self.has_deletion_flag() && self.rounded_column(values).is_none() {
            let key_bytes = table.key.iter().filter_map(|column| values[*column]).map(<[u8]>::len);
            self.result.bytes += key_bytes.sum::<usize>() as u64;
            let _ = self.append(values, table.key.iter().copied(), true);
        }
    }

    /// Appends the deletion of all earlier rows.
    pub(super) fn truncate(&mut self) {
        self.result = self.take();
        self.result.batches.push(changes::truncation());
    }

    /// The value that stands for an unchanged large value of a column, if its declared type can hold one.
    pub(super) fn placeholder(&self, column: usize) -> Option<&'static [u8]> {
        self.decoders[column].placeholder()
    }

    /// Returns true if the schema has the deletion flag, which follows the table's columns.
    fn has_deletion_flag(&self) -> bool {
        self.builder.schema().fields().len() > self.decoders.len()
    }

    fn append(
        &mut self,
        values: &Values<'_>,
        mut columns: impl Iterator<Item = usize>,
        is_deletion: bool,
    ) -> Result<(), DecodeError> {
        if self.has_deletion_flag() {
            let flag = self.builder.column(self.decoders.len());
            flag.put_text(if is_deletion { b"true" } else { b"false" }, Timestamps::Iso);
        }
        let builder = &mut self.builder;
        columns
            .try_for_each(|column| self.decoders[column].append(builder, column, values[column]))
            .and_then(|()| builder.end())
            .inspect_err(|_| builder.roll_back())
    }

    /// Finds a key column whose value would lose precision.
    fn rounded_column(&self, values: &Values<'_>) -> Option<usize> {
        let is_rounded =
            |column: &usize| values[*column].is_some_and(|text| self.decoders[*column].loses_precision(text));
        self.rounded_key.iter().copied().find(is_rounded)
    }

    fn precision_error(&self, table: &SourceTable, values: &Values<'_>, column: usize) -> ConnectError {
        let field = self.builder.schema().field(column);
        let reason = format!(
            "the key {} would lose precision as {}, so two rows could become one; declare column {} as {}",
            text(table, values, &[column]),
            type_name(field.data_type()),
            field.name(),
            self.decoders[column].exact_types()
        );
        ConnectError::permanent(&self.error_context, reason)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.builder.len() == 0 && !self.result.has_records()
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

/// Formats some columns of a row for a message or a dead letter.
fn text(table: &SourceTable, values: &Values<'_>, columns: &[usize]) -> String {
    let field = |column: &usize| Field::new(&table.columns[*column], DataType::Utf8, true);
    let schema = Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()));
    let mut builder = BatchBuilder::new(&schema, &Patterns::default()).expect("all columns are VARCHAR");
    for (index, column) in columns.iter().enumerate() {
        if !values[*column].is_some_and(|value| builder.column(index).put_text(value, Timestamps::Iso)) {
            builder.column(index).null();
        }
    }
    builder.end().expect("all columns are nullable");
    row_text(&builder.take(), 0..columns.len(), 0)
}

//! The `Record` trait: conversion between Rust values and Arrow columns.
//!
//! A struct or tuple of records is itself a record. The columns of its fields are flattened, so every record is a row
//! of plain columns that SQL and connectors understand.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};

use super::Timestamp;
use crate::batch::{Field, ROWS_MAX, Schema, SchemaRef, batch_with_rows};
use crate::operators::Output;
use crate::state::codec::Reader as Bytes;

/// A value that is stored in the columns of a row. The trait is implemented for numbers, strings, `bool` and
/// [`Timestamp`], and for `Option`s and tuples of records. `#[derive(Record)]` implements it for a struct.
///
/// An `Option` of several columns is read as `None` if all of them are NULL.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a stream record",
    note = "put #[derive(Record)] on a struct; its fields may be i32, i64, f64, bool, String, Timestamp, Option and records"
)]
pub trait Record: Sized + 'static {
    /// The reader of the record's columns.
    type Reader<'columns>;
    /// The builder of the record's columns.
    type Writer: Default;
    /// The number of columns.
    const WIDTH: usize;

    /// Appends the record's Arrow fields. `name` is the name of a single column, or the name prefix of several.
    fn fields(name: &str, nullable: bool, fields: &mut Vec<Field>);
    /// Creates a reader. `columns` must have the number and the types of the record's columns.
    fn reader(columns: &[ArrayRef]) -> Self::Reader<'_>;
    /// Reads the value in a row.
    fn read(reader: &Self::Reader<'_>, row: usize) -> Self;
    /// Reads the value in a row into `self`, reusing its memory.
    #[inline]
    fn read_into(&mut self, reader: &Self::Reader<'_>, row: usize) {
        *self = Self::read(reader, row);
    }
    /// Returns true if all columns are NULL in a row.
    fn is_none(reader: &Self::Reader<'_>, row: usize) -> bool;
    /// Appends a row.
    fn write(&self, writer: &mut Self::Writer);
    /// Appends a row whose columns are all NULL.
    fn write_none(writer: &mut Self::Writer);
    /// The number of string bytes written so far.
    fn text_bytes(writer: &Self::Writer) -> usize;
    /// Appends the finished columns, and resets the writer.
    fn finish(writer: &mut Self::Writer, columns: &mut Vec<ArrayRef>);
    /// Serializes the value for a snapshot.
    fn put(&self, bytes: &mut Vec<u8>);
    /// Deserializes a value from a snapshot.
    fn get(bytes: &mut Bytes<'_>) -> Option<Self>;
    /// The index of the event time column, if there is one.
    fn event_time() -> Option<usize> {
        None
    }
}

/// A record with an event time.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no event time, which a window requires",
    note = "put #[record(event_time)] on a field of type Timestamp"
)]
pub trait Timed: Record {
    /// The event time.
    fn time(&self) -> Timestamp;
}

/// The schema of a stream of records.
pub fn schema<T: Record>() -> SchemaRef {
    let mut fields = Vec::with_capacity(T::WIDTH);
    T::fields("", false, &mut fields);
    Arc::new(Schema::new(fields))
}

/// A fingerprint of a record type in stored state. It covers the column types, but not their names.
pub(super) fn type_fingerprint<T: Record>() -> u32 {
    let schema = schema::<T>();
    let kinds = schema
        .fields()
        .iter()
        .map(|field| (field.data_type(), field.is_nullable()));
    crc32c::crc32c(format!("{:?}", kinds.collect::<Vec<_>>()).as_bytes())
}

/// Returns the column name of a nested field.
pub fn join(name: &str, part: &str) -> String {
    if name.is_empty() {
        part.to_owned()
    } else {
        format!("{name}_{part}")
    }
}

/// Limit on the string data of one batch, whose offsets have 32 bits.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// A batch builder for records.
pub(super) struct Rows<T: Record> {
    schema: SchemaRef,
    writer: T::Writer,
    count: usize,
}

impl<T: Record> Rows<T> {
    pub(super) fn new() -> Rows<T> {
        Rows {
            schema: schema::<T>(),
            writer: T::Writer::default(),
            count: 0,
        }
    }

    pub(super) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    #[inline]
    pub(super) fn push(&mut self, row: &T) {
        row.write(&mut self.writer);
        self.count += 1;
    }

    /// Returns true if the batch has reached its target size.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.count >= ROWS_MAX || T::text_bytes(&self.writer) >= TEXT_BYTES_MAX
    }

    /// Takes the columns of the rows so far.
    pub(super) fn columns(&mut self) -> Vec<ArrayRef> {
        let mut columns = Vec::with_capacity(T::WIDTH);
        T::finish(&mut self.writer, &mut columns);
        self.count = 0;
        columns
    }

    /// Emits the rows so far, if there are any, on an output port.
    pub(super) fn flush(&mut self, port: usize, output: &mut Output) {
        if let Some(batch) = self.take() {
            output.emit_to(port, batch);
        }
    }

    /// Appends a row, and emits the batch if it is full.
    #[inline]
    pub(super) fn emit(&mut self, row: &T, port: usize, output: &mut Output) {
        self.push(row);
        if self.is_full() {
            self.flush(port, output);
        }
    }

    /// Takes the rows so far as a batch, if there are any.
    pub(super) fn take(&mut self) -> Option<RecordBatch> {
        let count = self.count;
        (count > 0).then(|| {
            let columns = self.columns();
            build_batch(&self.schema, columns, count)
        })
    }
}

/// Builds a batch from columns that match its schema.
pub(super) fn build_batch(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> RecordBatch {
    batch_with_rows(schema, columns, rows).expect("records have the columns of their schema")
}

/// Converts records to batches, for sources and tests.
pub fn batches<T: Record>(records: impl IntoIterator<Item = T>) -> Vec<RecordBatch> {
    let (mut rows, mut batches) = (Rows::new(), Vec::new());
    for record in records {
        rows.push(&record);
        if rows.is_full() {
            batches.extend(rows.take());
        }
    }
    batches.extend(rows.take());
    batches
}

/// Iterates over the records of a batch, for sinks and tests.
///
/// # Panics
/// Panics if the batch does not have the columns of [`schema`].
pub fn records<T: Record>(batch: &RecordBatch) -> impl Iterator<Item = T> {
    let reader = T::reader(&batch.columns()[..T::WIDTH]);
    (0..batch.num_rows()).map(move |row| T::read(&reader, row))
}

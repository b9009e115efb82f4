//! The operation column of a sink. A changelog is a stream of row changes; this column names the change of each row:
//! `insert`, `update_before`, `update_after` or `delete`.

use std::sync::Arc;

use arrow_array::{RecordBatch, StringArray};

use super::{ConnectError, OptionError, Options, Rejected, Sink};
use crate::batch::{DataType, Field, Schema, SchemaRef};
use crate::capabilities::OPERATION_OPTION;
use crate::changes::{self, DELETE, UPDATE_AFTER, UPDATE_BEFORE};
use crate::options::table;

/// Returns the schema with the operation column, if the options ask for one.
pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Option<SchemaRef>, OptionError> {
    let Some(name) = options.text(OPERATION_OPTION) else {
        return Ok(None);
    };
    if name.is_empty() || schema.column_with_name(&name).is_some() {
        return Err(table::all::OPERATION.invalid());
    }
    let mut fields = schema.fields().to_vec();
    fields.push(Arc::new(Field::new(name, DataType::Utf8, false)));
    Ok(Some(Arc::new(Schema::new(fields))))
}

fn operation_name(operation: i8) -> &'static str {
    match operation {
        DELETE => "delete",
        UPDATE_BEFORE => "update_before",
        UPDATE_AFTER => "update_after",
        _ => "insert",
    }
}

/// Wraps a sink, and appends the operation column to each row.
#[derive(Debug)]
pub(super) struct WithOperation {
    pub(super) sink: Box<dyn Sink>,
    /// The schema of the wrapped sink, which includes the operation column.
    pub(super) schema: SchemaRef,
}

impl Sink for WithOperation {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let (batch, operations) = changes::split(batch.clone());
        let operation = |row| operations.as_ref().map_or(changes::INSERT, |column| column.value(row));
        let names = (0..batch.num_rows()).map(operation).map(operation_name);
        let mut columns = batch.columns().to_vec();
        columns.push(Arc::new(StringArray::from_iter_values(names)));
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns);
        self.sink
            .write(&batch.map_err(|error| ConnectError::permanent("failed to add the operation column", error))?)
    }

    fn end(&mut self) {
        self.sink.end();
    }

    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        self.sink.prepare(epoch)
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        self.sink.commit(handle)
    }

    fn sweep(&mut self) -> Result<(), ConnectError> {
        self.sink.sweep()
    }

    fn check_expiry(&mut self) -> Result<(), ConnectError> {
        self.sink.check_expiry()
    }

    fn needs_cleanup(&self) -> bool {
        self.sink.needs_cleanup()
    }

    fn enable_dead_letters(&mut self) {
        self.sink.enable_dead_letters();
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        self.sink.take_rejected()
    }

    fn rejects_at_commit(&self) -> bool {
        self.sink.rejects_at_commit()
    }
}

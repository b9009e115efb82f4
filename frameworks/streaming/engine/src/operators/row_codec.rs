//! Serialization of whole rows into a snapshot, which has a block of bytes for each *key group*, a fixed range of key
//! hashes.

use std::sync::Arc;

use arrow_array::RecordBatch;

use super::groups::RowFormat;
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::key;
use crate::operators::OperatorError;
use crate::operators::snapshot::write_rows;
use crate::state::Writer;
use crate::state::codec::put_bytes;

#[derive(Debug)]
pub(crate) struct RowCodec {
    schema: SchemaRef,
    format: RowFormat,
}

impl RowCodec {
    pub(crate) fn new(schema: &SchemaRef) -> RowCodec {
        RowCodec {
            schema: Arc::clone(schema),
            format: RowFormat::for_schema(schema),
        }
    }

    /// Writes rows into the blocks of their key groups. Each block starts with `tag`, and `write_prefix` writes a
    /// prefix for each row.
    pub(crate) fn serialize(
        &self,
        batch: &RecordBatch,
        hashes: &[u64],
        tag: u8,
        writer: &mut Writer,
        write_prefix: impl Fn(usize, &mut Vec<u8>),
    ) {
        let group_of = |row: &u32| key::group(hashes[*row as usize]);
        let rows = self.format.rows(batch.columns());
        write_rows(writer, hashes.len(), group_of, &[tag], |row, bytes| {
            write_prefix(row, bytes);
            put_bytes(bytes, rows.row(row).as_ref());
        });
    }

    /// Decodes rows that were read with [`crate::state::codec::Reader::bytes`].
    pub(crate) fn batches(&self, rows: &[&[u8]]) -> Result<Vec<RecordBatch>, OperatorError> {
        let batch = |rows: &[&[u8]]| {
            let columns = self.format.columns(rows.iter().copied());
            Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
        };
        rows.chunks(ROWS_MAX).map(batch).collect()
    }
}

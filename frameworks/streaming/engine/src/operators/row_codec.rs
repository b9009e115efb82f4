//! Serialization of whole rows into a snapshot, which has a block of bytes for each *key group*, a fixed range of key
//! hashes.

use std::sync::Arc;

use arrow_array::RecordBatch;

use super::groups::RowFormat;
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::key;
use crate::operators::OperatorError;
use crate::operators::snapshot::{sort_by_group, write_blocks};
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
        let mut order: Vec<(u16, u32)> = hashes.iter().map(|&hash| key::group(hash)).zip(0..).collect();
        sort_by_group(&mut order);
        let rows = self.format.rows(batch.columns());
        write_blocks(writer, &order, &[tag], |row, bytes| {
            write_prefix(row as usize, bytes);
            put_bytes(bytes, rows.row(row as usize).as_ref());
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

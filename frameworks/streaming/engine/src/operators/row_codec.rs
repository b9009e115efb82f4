//! Serialization of whole rows into snapshot blocks, by key group.

use std::sync::Arc;

use arrow_array::RecordBatch;

use super::aggregate::pane::sort_by_group;
use super::groups::RowFormat;
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::key;
use crate::operators::OperatorError;
use crate::state::Writer;
use crate::state::codec::put_bytes;

/// Encodes and decodes the rows of one schema.
#[derive(Debug)]
pub(crate) struct RowCodec {
    schema: SchemaRef,
    format: RowFormat,
}

impl RowCodec {
    pub(crate) fn new(schema: &SchemaRef) -> RowCodec {
        let types = schema.fields().iter().map(|field| (field.data_type().clone(), false));
        RowCodec {
            schema: Arc::clone(schema),
            format: RowFormat::new(types),
        }
    }

    /// Writes rows into the blocks of their key groups. Each block starts with `tag`, and `write_prefix` writes a prefix for
    /// each row.
    pub(crate) fn put(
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
        for rows_of_group in order.chunk_by(|(one, _), (other, _)| one == other) {
            writer.block(rows_of_group[0].0, |bytes| {
                bytes.push(tag);
                for (_, row) in rows_of_group {
                    write_prefix(*row as usize, bytes);
                    put_bytes(bytes, rows.row(*row as usize).as_ref());
                }
            });
        }
    }

    /// Decodes rows that were read with [`crate::state::codec::Reader::bytes`].
    pub(crate) fn batches(&self, rows: &[&[u8]]) -> Result<Vec<RecordBatch>, OperatorError> {
        let batch = |rows: &[&[u8]]| {
            let columns = self.format.columns(rows.iter().copied());
            RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(OperatorError::arrow)
        };
        rows.chunks(ROWS_MAX).map(batch).collect()
    }
}

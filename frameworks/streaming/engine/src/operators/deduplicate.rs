//! Deduplication: emits the first row of each key immediately, and stores only the keys.
//!
//! A snapshot has one block that is common to all keys, and blocks for each key group:
//!
//! ```text
//! common block:    format version u8 (1)
//! key group block: for each key, key · first seen u32 (0 if expired)
//! ```

use std::sync::Arc;

use arrow_array::{BooleanArray, Int64Array, RecordBatch};
use arrow_select::filter::filter_record_batch;

use crate::batch::SchemaRef;
use crate::operators::batches::{columns_of, types_of};
use crate::operators::keyed::Keyed;
use crate::operators::restore;
use crate::operators::ttl::{DELETED, Expiry, UNKNOWN};
use crate::operators::{Operator, OperatorError, Output};
use crate::state::{Part, Writer};

/// The version of the state format.
const FORMAT_VERSION: u8 = 1;

/// Emits the first row of each key.
#[derive(Debug)]
pub struct FirstRows {
    schema: SchemaRef,
    keys: Vec<usize>,
    /// The input columns to emit.
    columns: Vec<usize>,
    /// True if a row number column is appended. It is always 1.
    with_row_number: bool,
    /// The keys, with the time at which each was first seen. After a key has expired, its next row is emitted again.
    seen: Keyed,
    expiry: Option<Expiry>,
}

impl FirstRows {
    /// Creates the operator. `schema` has the input's `columns` and, if `with_row_number`, the row number 1. A key
    /// expires `ttl_ms` after its first row.
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        keys: &[usize],
        columns: Vec<usize>,
        with_row_number: bool,
        ttl_ms: Option<i64>,
    ) -> FirstRows {
        FirstRows {
            schema,
            keys: keys.to_vec(),
            seen: Keyed::new(&types_of(input, keys)),
            columns,
            with_row_number,
            expiry: ttl_ms.map(Expiry::new),
        }
    }
}

impl Operator for FirstRows {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let now = self.expiry.as_ref().map_or(UNKNOWN, Expiry::now);
        let mut is_first = Vec::with_capacity(batch.num_rows());
        for slot in self.seen.locate(&batch, &self.keys) {
            let is_new = !self.seen.has_time(slot);
            is_first.push(is_new);
            if is_new {
                self.seen.touch(slot, now);
            }
        }
        let first = match is_first.contains(&false) {
            true => filter_record_batch(&batch, &BooleanArray::from(is_first))?,
            false => batch,
        };
        let mut columns = columns_of(&first, &self.columns);
        if self.with_row_number {
            columns.push(Arc::new(Int64Array::from(vec![1; first.num_rows()])));
        }
        output.emit(RecordBatch::try_new(Arc::clone(&self.schema), columns)?);
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, OperatorError> {
        Ok(self.expiry.as_mut().map(|expiry| expiry.clock(now_ms)))
    }

    fn end_epoch(&mut self, _: &mut Output) -> Result<(), OperatorError> {
        for slot in self.seen.expired(self.expiry.as_mut()) {
            self.seen.touch(slot, DELETED);
        }
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.seen.write_version(writer, FORMAT_VERSION);
        let slots = self.seen.slots_to_write(writer.is_base(), Keyed::has_time);
        self.seen.write(writer, &slots, &[], |seen, slot, bytes| {
            bytes.extend_from_slice(&seen.time(slot).to_le_bytes());
        });
        self.seen.compact(Keyed::has_time);
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        restore::require_version(part, FORMAT_VERSION)?;
        restore::blocks(part, |reader| {
            restore::entries(reader, |reader| {
                let slot = self.seen.restore_key(reader)?;
                self.seen.set_time(slot, reader.u32()?);
                Some(())
            })
        })
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        self.seen.bytes()
    }

    fn state_entries(&self) -> usize {
        self.seen.len()
    }
}

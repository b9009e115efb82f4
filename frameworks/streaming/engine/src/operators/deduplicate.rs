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
use crate::key;
use crate::operators::batches::{columns_of, types_of};
use crate::operators::groups::Groups;
use crate::operators::restore;
use crate::operators::snapshot::write_blocks;
use crate::operators::ttl::{DELETED, Expiry, UNKNOWN};
use crate::operators::{Operator, OperatorError, Output};
use crate::state::codec::Reader;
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
    groups: Groups,
    /// The time at which each key was first seen, indexed by the key's number in `groups` (its slot). After a key has
    /// expired, its next row is emitted again.
    first_seen: Vec<u32>,
    /// The slots that changed since the last snapshot.
    changed: Vec<u32>,
    expired_count: usize,
    expiry: Option<Expiry>,
    hashes: Vec<u64>,
    slots: Vec<u32>,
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
            groups: Groups::new(&types_of(input, keys)),
            columns,
            with_row_number,
            first_seen: Vec::new(),
            changed: Vec::new(),
            expired_count: 0,
            expiry: ttl_ms.map(Expiry::new),
            hashes: Vec::new(),
            slots: Vec::new(),
        }
    }

    /// Drops expired keys once they are the majority. Call only directly after a snapshot.
    fn compact(&mut self) {
        if self.expired_count * 2 <= self.first_seen.len() {
            return;
        }
        if let Some(compaction) = self.groups.compact(|slot| self.first_seen[slot] != DELETED) {
            compaction.apply(&mut self.first_seen);
            self.expired_count = 0;
        }
    }

    fn deserialize(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.groups.deserialize(reader)? as usize;
        self.first_seen.resize(self.groups.len(), DELETED);
        self.first_seen[slot] = reader.u32()?;
        Some(())
    }
}

impl Operator for FirstRows {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        key::hashes(&batch, &self.keys, &mut self.hashes);
        let keys = columns_of(&batch, &self.keys);
        let old_group_count = self.groups.len();
        self.groups.slots(&keys, &self.hashes, &mut self.slots);
        self.first_seen.resize(self.groups.len(), DELETED);
        let now = self.expiry.as_ref().map_or(UNKNOWN, Expiry::now);
        let mut is_first = Vec::with_capacity(batch.num_rows());
        for &slot in &self.slots {
            let first_seen = &mut self.first_seen[slot as usize];
            is_first.push(*first_seen == DELETED);
            if *first_seen == DELETED {
                *first_seen = now;
                self.changed.push(slot);
                self.expired_count -= usize::from((slot as usize) < old_group_count);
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
        if let Some(expiry) = &mut self.expiry {
            let expired = expiry.take_expired(&mut self.first_seen);
            self.expired_count += expired.len();
            self.changed.extend(expired);
        }
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let changed = std::mem::take(&mut self.changed);
        let slots = match writer.is_base() {
            true => (0..self.first_seen.len() as u32)
                .filter(|slot| self.first_seen[*slot as usize] != DELETED)
                .collect(),
            false if changed.is_empty() => return Ok(()),
            false => changed,
        };
        writer.header(|bytes| bytes.push(FORMAT_VERSION));
        write_blocks(writer, &self.groups.by_key_group(slots), &[], |slot, bytes| {
            self.groups.serialize(slot as usize, bytes);
            bytes.extend_from_slice(&self.first_seen[slot as usize].to_le_bytes());
        });
        self.compact();
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        restore::require_version(part, FORMAT_VERSION)?;
        restore::blocks(part, |reader| {
            restore::entries(reader, |reader| self.deserialize(reader))
        })?;
        self.expired_count = self.first_seen.iter().filter(|time| **time == DELETED).count();
        Ok(())
    }

    fn continue_snapshot(&mut self) -> bool {
        self.expiry.is_none() || !self.first_seen.contains(&UNKNOWN)
    }

    fn state_bytes(&self) -> usize {
        self.groups.bytes() + self.first_seen.capacity() * 4
    }

    fn state_entries(&self) -> usize {
        self.groups.len()
    }
}

//! Materializes a changelog (a stream of row insertions and retractions), and emits the remaining rows at the end of
//! the input.
//!
//! A snapshot has one block that is common to all keys, and blocks for each key group:
//!
//! ```text
//! common block:    format version u8 (1)
//! key group block: for each row, row · count i64 (0 if deleted)
//! ```

use std::collections::HashMap;

use arrow_array::RecordBatch;

use crate::batch::{END, EventTime, ROWS_MAX, SchemaRef, batch_with_rows};
use crate::changes;
use crate::key::{self, KeyGroup};
use crate::operators::groups::RowFormat;
use crate::operators::restore::{corrupt_state, require_version};
use crate::operators::{Operator, OperatorError, Output};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// The version of the state format.
const FORMAT_VERSION: u8 = 1;

#[derive(Debug, Clone, Copy, Default)]
struct RowState {
    group: KeyGroup,
    count: i64,
    changed: bool,
}

/// Turns a bounded changelog into its final, append-only result.
#[derive(Debug)]
pub struct FinalRows {
    schema: SchemaRef,
    /// The columns by which the input is partitioned.
    partition_columns: Vec<usize>,
    format: RowFormat,
    rows: HashMap<Box<[u8]>, RowState>,
    /// True once the rows are emitted. The next snapshot then drops them.
    is_emitted: bool,
    bytes: usize,
    hashes: Vec<u64>,
}

impl FinalRows {
    /// Creates the operator. It emits rows of `schema`, and its input is partitioned among the workers by
    /// `partition_columns`.
    pub fn new(schema: SchemaRef, partition_columns: Vec<usize>) -> FinalRows {
        FinalRows {
            format: RowFormat::for_schema(&schema),
            schema,
            partition_columns,
            rows: HashMap::new(),
            is_emitted: false,
            bytes: 0,
            hashes: Vec::new(),
        }
    }

    fn add(&mut self, row: &[u8], group: KeyGroup, delta: i64) {
        if let Some(state) = self.rows.get_mut(row) {
            state.count += delta;
            state.changed = true;
            return;
        }
        self.bytes += row.len();
        let state = RowState {
            group,
            count: delta,
            changed: true,
        };
        self.rows.insert(row.into(), state);
    }

    fn deserialize(&mut self, group: KeyGroup, block: &[u8]) -> Option<()> {
        let mut reader = Reader(block);
        while !reader.is_empty() {
            let row = reader.bytes()?;
            let count = reader.i64()?;
            if self.rows.remove(row).is_some() {
                self.bytes -= row.len();
            }
            if count != 0 {
                self.add(row, group, count);
            }
        }
        Some(())
    }
}

impl Operator for FinalRows {
    fn batch(&mut self, _: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        key::hashes(&batch, &self.partition_columns, &mut self.hashes);
        let (batch, operations) = changes::split(batch);
        let rows = self.format.rows(batch.columns());
        for (index, row) in rows.iter().enumerate() {
            let sign = operations
                .as_ref()
                .map_or(1, |operations| operations.value(index).signum());
            self.add(row.as_ref(), key::group(self.hashes[index]), i64::from(sign));
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        if watermark < END {
            return Ok(());
        }
        let remaining = std::mem::take(&mut self.rows);
        (self.bytes, self.is_emitted) = (0, true);
        let mut remaining: Vec<(Box<[u8]>, i64)> =
            remaining.into_iter().map(|(row, state)| (row, state.count)).collect();
        remaining.sort_unstable();
        let expanded = remaining
            .iter()
            .flat_map(|(row, count)| std::iter::repeat_n(&**row, (*count).max(0) as usize));
        let expanded: Vec<&[u8]> = expanded.collect();
        for rows in expanded.chunks(ROWS_MAX) {
            let columns = self.format.columns(rows.iter().copied());
            output.emit(batch_with_rows(&self.schema, columns, rows.len())?);
        }
        Ok(())
    }

    /// The final rows can have any event time.
    fn watermark_delay_ms(&self) -> i64 {
        i64::MAX
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        if std::mem::take(&mut self.is_emitted) {
            writer.force_base();
        }
        let is_base = writer.is_base();
        let mut rows: Vec<(&[u8], RowState)> = self.rows.iter().map(|(row, state)| (&**row, *state)).collect();
        rows.retain(|(_, state)| match is_base {
            true => state.count != 0,
            false => state.changed,
        });
        if rows.is_empty() && !is_base {
            return Ok(());
        }
        rows.sort_unstable_by_key(|(row, state)| (state.group, *row));
        writer.header(|bytes| bytes.push(FORMAT_VERSION));
        for rows in rows.chunk_by(|(_, one), (_, other)| one.group == other.group) {
            writer.block(rows[0].1.group, |bytes| {
                for (row, state) in rows {
                    put_bytes(bytes, row);
                    bytes.extend_from_slice(&state.count.to_le_bytes());
                }
            });
        }
        self.rows.retain(|_, state| {
            state.changed = false;
            state.count != 0
        });
        self.bytes = self.rows.keys().map(|row| row.len()).sum();
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        require_version(part, FORMAT_VERSION)?;
        for (group, block) in &part.blocks {
            self.deserialize(*group, block).ok_or_else(corrupt_state)?;
        }
        Ok(())
    }

    fn continue_snapshot(&mut self) -> bool {
        self.rows.values_mut().for_each(|state| state.changed = false);
        true
    }

    fn state_bytes(&self) -> usize {
        self.rows.capacity() * 40 + self.bytes
    }

    fn state_entries(&self) -> usize {
        self.rows.len()
    }
}

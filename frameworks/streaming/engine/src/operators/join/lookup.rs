//! Lookup join: joins each row of a stream with the current table row for its key.
//!
//! The operator stores the last table row of each key, until a deletion arrives. Stream rows do not wait: a row that
//! arrives before its table row does not match. To avoid that at the start of a job, the stream's source waits until
//! the table is loaded.
//!
//! In a snapshot, each block of rows starts with a tag byte, which says whether the rows are present or deleted.

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_select::filter::filter_record_batch;

use super::JoinSpec;
use super::probe::{LEFT, Matcher, split_nulls};
use crate::batch::ROWS_MAX;
use crate::changes::{self, DELETE, INSERT};
use crate::key;
use crate::operators::batches::{columns_of, take_columns};
use crate::operators::groups::NO_SLOT;
use crate::operators::restore::corrupt_state;
use crate::operators::row_codec::RowCodec;
use crate::operators::upsert::{LastRows, RowStore, StoredColumns, Upserts};
use crate::operators::{NULL_KEY, Operator, OperatorError, Output};
use crate::state::codec::Reader;
use crate::state::{Part, Writer};

/// Joins a stream (left) with the current state of a table (right).
#[derive(Debug)]
pub struct LookupJoin {
    matcher: Matcher,
    keys: [Vec<usize>; 2],
    outer: bool,
    /// The BOOLEAN input column that marks deletions. It is not stored in the table.
    deletes: Option<usize>,
    table: LastRows,
    codec: RowCodec,
    stored: StoredColumns,
    hashes: Vec<u64>,
    slots: Vec<u32>,
}

/// The tag bytes of the blocks in a snapshot.
const PRESENT: u8 = 0;
const DELETED: u8 = 1;

impl LookupJoin {
    /// Creates the operator. The right key is the table's primary key, and only the left side can be outer. If the
    /// table's records end with [`changes::OPERATION`], a retraction deletes the row of its key.
    pub fn new(spec: &JoinSpec) -> LookupJoin {
        let (left, right) = (&spec.inputs[0], &changes::without(&spec.inputs[1]));
        LookupJoin {
            matcher: Matcher::new(left, &spec.schema, spec.condition.as_ref()),
            keys: spec.keys.clone(),
            outer: spec.is_outer(LEFT),
            deletes: None,
            table: LastRows::new(right, &spec.keys[1]),
            codec: RowCodec::new(right),
            stored: StoredColumns::unchanged(right),
            hashes: Vec::new(),
            slots: Vec::new(),
        }
    }

    /// Declares an extra column of the table's records, which is TRUE for deletions.
    pub fn with_deletes(self, column: usize) -> LookupJoin {
        LookupJoin {
            deletes: Some(column),
            ..self
        }
    }

    /// Declares the columns of the table's rows in the snapshot.
    pub(crate) fn restoring(self, stored: StoredColumns) -> LookupJoin {
        LookupJoin { stored, ..self }
    }

    fn update(&mut self, mut batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if let Some(column) = self.deletes {
            let flags = batch.remove_column(column);
            let flags = flags.as_boolean_opt();
            let flags =
                flags.ok_or_else(|| OperatorError("the deletion column of the table is not BOOLEAN".to_owned()))?;
            let operations = flags
                .iter()
                .map(|flag| if flag == Some(true) { DELETE } else { INSERT });
            let schema = changes::with(batch.schema_ref());
            batch = changes::batch(&schema, batch.columns().to_vec(), operations.collect())?;
        }
        let (batch, keyless) = split_nulls(batch, &self.keys[1])?;
        if let Some(keyless) = keyless {
            output.count_dropped(NULL_KEY, &changes::split(keyless).0);
        }
        self.table.apply(Upserts::new(batch), output, |_, _| {})?;
        self.table.compact()
    }

    fn join_stream_rows(&mut self, batch: &RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        key::hashes(batch, &self.keys[0], &mut self.hashes);
        let keys = columns_of(batch, &self.keys[0]);
        self.table.find(&keys, &self.hashes, &mut self.slots);
        let found = (0..).zip(&self.slots).filter(|(_, slot)| **slot != NO_SLOT);
        let (rows, slots): (Vec<u32>, Vec<u32>) = found.unzip();
        let table_columns = match slots.is_empty() {
            true => Vec::new(),
            false => self.table.newest(&slots),
        };
        emit_joined(&self.matcher, self.outer, batch, &rows.into(), table_columns, output)
    }
}

/// Emits the join of a batch of the stream, in row order. `table_columns` have the table's row for each of `rows`, and
/// the other rows have no match.
pub(super) fn emit_joined(
    matcher: &Matcher,
    is_outer: bool,
    batch: &RecordBatch,
    rows: &UInt32Array,
    table_columns: Vec<ArrayRef>,
    output: &mut Output,
) -> Result<(), OperatorError> {
    if rows.is_empty() {
        return match is_outer {
            true => matcher.emit_unmatched(LEFT, batch, output),
            false => Ok(()),
        };
    }
    let stream_columns = match rows.len() == batch.num_rows() {
        true => batch.columns().to_vec(),
        false => take_columns(batch.columns(), rows)?,
    };
    let pairs = matcher.batch([stream_columns, table_columns.clone()].concat(), rows.len())?;
    let mask = matcher.filter_mask(&pairs)?;
    if rows.len() == batch.num_rows() && mask.is_none() {
        output.emit(pairs);
    } else if is_outer {
        // Keep the row order, and pad unmatched rows with NULL.
        let mut indices = vec![None; batch.num_rows()];
        for (index, row) in rows.values().iter().enumerate() {
            let is_true = mask.as_ref().is_none_or(|mask| mask.value(index));
            indices[*row as usize] = is_true.then_some(index as u32);
        }
        let table_columns = take_columns(&table_columns, &UInt32Array::from(indices))?;
        let columns = [batch.columns().to_vec(), table_columns].concat();
        output.emit(matcher.batch(columns, batch.num_rows())?);
    } else {
        output.emit(match mask {
            Some(mask) => filter_record_batch(&pairs, &mask)?,
            None => pairs,
        });
    }
    Ok(())
}

impl Operator for LookupJoin {
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        match port {
            LEFT if batch.num_rows() > 0 => self.join_stream_rows(&batch, output),
            LEFT => Ok(()),
            _ => self.update(batch, output),
        }
    }

    fn truncate(&mut self, port: usize) {
        if port != LEFT {
            self.table.truncate();
        }
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let slots = self.table.slots_to_snapshot(writer.is_base());
        let table = &self.table;
        let (present, deleted): (Vec<u32>, Vec<u32>) = slots.into_iter().partition(|slot| table.has_row(*slot));
        writer.allow_division();
        if !deleted.is_empty() {
            // A restore applies the deletions of a part last.
            writer.forbid_merging();
        }
        for (tag, slots) in [(PRESENT, present), (DELETED, deleted)] {
            for slots in slots.chunks(ROWS_MAX) {
                let hashes: Vec<u64> = slots.iter().map(|&slot| table.keys().hash(slot as usize)).collect();
                self.codec
                    .serialize(&table.batch(slots)?, &hashes, tag, writer, |_, _| {});
            }
        }
        self.table.finish_snapshot()
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let (mut present, mut deleted) = (Vec::new(), Vec::new());
        for (_, block) in &part.blocks {
            let mut reader = Reader(block);
            let rows = match reader.u8().ok_or_else(corrupt_state)? {
                DELETED => &mut deleted,
                _ => &mut present,
            };
            while !reader.is_empty() {
                rows.push(reader.bytes().ok_or_else(corrupt_state)?);
            }
        }
        let codec = RowCodec::new(&self.stored.schema);
        for (rows, deletes) in [(present, false), (deleted, true)] {
            for batch in codec.batches(&rows)? {
                self.table.restore(&self.stored, batch.columns(), deletes)?;
            }
        }
        self.table.compact()
    }

    fn continue_snapshot(&mut self) -> bool {
        self.stored.is_unchanged() && self.table.finish_snapshot().is_ok()
    }

    fn state_bytes(&self) -> usize {
        self.table.bytes()
    }

    fn state_entries(&self) -> usize {
        self.table.entries()
    }
}

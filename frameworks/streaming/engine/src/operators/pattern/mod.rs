//! Pattern matching, for MATCH_RECOGNIZE and for the Rust API.
//!
//! The rows of each partition are *released* in order of event time when the watermark passes them. A late row goes to
//! the side output (output 1). An *attempt* searches for the best match that starts at one row. If it fails, the next
//! attempt starts at the following row. If it succeeds, the `AFTER MATCH SKIP` strategy selects the next start.
//!
//! A snapshot holds only the rows. Attempts are computed again after a restart, so the state does not depend on the
//! pattern or its conditions. An incremental snapshot has all rows of each changed partition.
//!
//! ```text
//! common block:    format version u8 (1) · fingerprint of the record layout u32 · watermarks
//! key group block: for each key, key · position of the start u32 · row count u32 · (event time i64 · record) ...
//! ```

mod attempt;
mod expressions;
mod partition;
mod rows;
mod search;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef};
use arrow_buffer::BooleanBuffer;

pub(crate) use self::expressions::Expressions;
use self::partition::Partition;
pub(crate) use self::rows::MatchView;
use self::rows::Records;
use self::search::Buffers;
use crate::batch::{BEGINNING, END, EventTime, RecordBatch, SchemaRef};
use crate::key;
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::{columns_of, take_rows, types_of};
use crate::operators::groups::{Groups, NO_SLOT};
use crate::operators::snapshot::write_blocks;
use crate::operators::{Operator, OperatorError, Output, restore};
use crate::plan::{Rules, Variables};
use crate::state::codec::Reader;
use crate::state::{Part, Writer};
use crate::timestamp;

const FORMAT_VERSION: u8 = 1;

/// The number of partitions that are searched together. Their rows stay in the CPU cache during the search.
const PARTITIONS_PER_SEARCH: usize = 1_024;

/// Selects the row condition or the match condition of a variable: see [`Rules`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConditionKind {
    Row,
    Match,
}

/// The conditions and measures of a pattern. The evaluator encodes the values that it needs from a row as a *record*.
pub(crate) trait Evaluator: fmt::Debug {
    /// Identifies the layout of records. State with another fingerprint is not restored.
    fn fingerprint(&self) -> u32;

    /// Returns a function that appends the record of a row of `batch` to a buffer.
    fn encoder(&self, batch: &RecordBatch) -> impl FnMut(usize, &mut Vec<u8>);

    /// Compares the records of rows with equal event times.
    fn compare_ties(&self, one: &[u8], other: &[u8]) -> Ordering;

    /// Evaluates a condition for the candidate row of each view.
    fn test(
        &mut self,
        variable: usize,
        kind: ConditionKind,
        views: &[MatchView<'_>],
    ) -> Result<BooleanBuffer, OperatorError>;

    /// Emits the results of matches. `keys` has the partition key of each match.
    fn emit(
        &mut self,
        keys: Vec<ArrayRef>,
        matches: &[MatchView<'_>],
        output: &mut Output,
    ) -> Result<(), OperatorError>;
}

/// Emits the matches of a pattern in each partition.
#[derive(Debug)]
pub(crate) struct PatternMatcher<E> {
    input: SchemaRef,
    keys: Vec<usize>,
    time: usize,
    rules: Rules,
    first_variables: Variables,
    evaluator: E,
    groups: Groups,
    /// Indexed by the key's number in `groups`, its slot.
    partitions: Vec<Partition>,
    records: Records,
    /// The number of rows in all partitions.
    row_count: usize,
    /// The slots to search when the watermark reaches each time. A time is a row's event time or an attempt's deadline.
    timers: BTreeMap<EventTime, Vec<u32>>,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    buffers: Buffers,
    hashes: Vec<u64>,
    slots: Vec<u32>,
}

impl<E: Evaluator> PatternMatcher<E> {
    /// `keys` and `time` are columns of `input`.
    pub(crate) fn new(input: &SchemaRef, keys: &[usize], time: usize, rules: Rules, evaluator: E) -> PatternMatcher<E> {
        PatternMatcher {
            input: Arc::clone(input),
            keys: keys.to_vec(),
            time,
            first_variables: rules.automaton.first_variables(),
            rules,
            evaluator,
            groups: Groups::new(&types_of(input, keys)),
            partitions: Vec::new(),
            records: Records::default(),
            row_count: 0,
            timers: BTreeMap::new(),
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            buffers: Buffers::default(),
            hashes: Vec::new(),
            slots: Vec::new(),
        }
    }

    /// Removes the timers that are due, and returns their slots in order.
    fn due_slots(&mut self) -> Vec<u32> {
        if self.watermark == END {
            self.timers.clear();
            return (0..self.partitions.len() as u32).collect();
        }
        let mut slots = Vec::new();
        while let Some(timer) = self.timers.first_entry()
            && *timer.key() <= self.watermark
        {
            slots.extend(timer.remove());
        }
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// Frees the records of dropped rows once they are the majority, and enough to pay for a pass over all partitions.
    fn compact_records(&mut self) {
        if self.records.count <= 2 * self.row_count + self.partitions.len() {
            return;
        }
        let old = std::mem::take(&mut self.records);
        for row in self.partitions.iter_mut().flat_map(|partition| &mut partition.rows) {
            row.record = self.records.push(|bytes| bytes.extend_from_slice(old.get(row.record)));
        }
    }

    /// Drops the keys without rows once they are the majority. Call only directly after a snapshot.
    fn compact_keys(&mut self) {
        let empty = self.partitions.iter().filter(|partition| partition.rows.is_empty());
        if empty.count() * 2 <= self.partitions.len() {
            return;
        }
        let mut groups = Groups::new(&types_of(&self.input, &self.keys));
        let mut new_slots = vec![NO_SLOT; self.partitions.len()];
        for (slot, partition) in std::mem::take(&mut self.partitions).into_iter().enumerate() {
            if !partition.rows.is_empty() {
                new_slots[slot] = groups.insert_from(&self.groups, slot);
                self.partitions.push(partition);
            }
        }
        self.groups = groups;
        for slots in self.timers.values_mut() {
            slots.iter_mut().for_each(|slot| *slot = new_slots[*slot as usize]);
            slots.retain(|slot| *slot != NO_SLOT);
        }
        self.compact_records();
    }

    fn restore_common(&mut self, block: &[u8]) -> Result<(), OperatorError> {
        let mut reader = Reader(block);
        if reader.u8() != Some(FORMAT_VERSION) {
            return Err(restore::newer_version());
        }
        if reader.u32() != Some(self.evaluator.fingerprint()) {
            let message = "failed to restore the rows of a pattern: its key or the columns that it reads have changed";
            return Err(OperatorError(message.to_owned()));
        }
        let watermarks = self.restored_watermarks.deserialize(reader.0);
        watermarks.ok_or_else(restore::corrupt_state)
    }

    fn restore_partition(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.groups.deserialize(reader)?;
        let partition = Partition::deserialize(reader, &mut self.records)?;
        for row in partition.pending() {
            self.timers.entry(row.time).or_default().push(slot);
        }
        self.partitions.resize_with(self.groups.len(), Partition::new);
        self.row_count += partition.rows.len();
        self.row_count -= std::mem::replace(&mut self.partitions[slot as usize], partition)
            .rows
            .len();
        Some(())
    }
}

impl<E: Evaluator> Operator for PatternMatcher<E> {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        key::hashes(&batch, &self.keys, &mut self.hashes);
        let keys = columns_of(&batch, &self.keys);
        self.groups.slots(&keys, &self.hashes, &mut self.slots);
        self.partitions.resize_with(self.groups.len(), Partition::new);
        let times = timestamp::event_times(batch.column(self.time));
        let mut encode = self.evaluator.encoder(&batch);
        let mut late = Vec::new();
        for (row, (&slot, &time)) in self.slots.iter().zip(times.values()).enumerate() {
            let has_passed = time <= self.watermark || self.restored_watermarks.has_passed(self.hashes[row], time);
            if has_passed || times.is_null(row) {
                late.push(row as u32);
                continue;
            }
            self.partitions[slot as usize].push(time, self.records.push(|bytes| encode(row, bytes)));
            self.timers.entry(time).or_default().push(slot);
            self.row_count += 1;
        }
        if !late.is_empty() {
            output.emit_to(LATE, take_rows(&batch, late));
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        self.watermark = watermark;
        self.restored_watermarks.release(watermark);
        for slots in self.due_slots().chunks(PARTITIONS_PER_SEARCH) {
            self.search(slots, output)?;
        }
        self.compact_records();
        Ok(())
    }

    fn watermark_delay_ms(&self) -> i64 {
        self.rules.watermark_delay_ms()
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let (owned, is_base) = (writer.owned(), writer.is_base());
        writer.common_for_owners(|bytes| {
            bytes.push(FORMAT_VERSION);
            bytes.extend_from_slice(&self.evaluator.fingerprint().to_le_bytes());
            self.restored_watermarks.serialize(owned, self.watermark, bytes);
        });
        let written = (0..).zip(&mut self.partitions).filter_map(|(slot, partition)| {
            let changed = std::mem::take(&mut partition.changed);
            let is_written = if is_base { !partition.rows.is_empty() } else { changed };
            is_written.then_some(slot)
        });
        write_blocks(writer, &self.groups.by_key_group(written), &[], |slot, bytes| {
            self.groups.serialize(slot as usize, bytes);
            self.partitions[slot as usize].serialize(&self.records, bytes);
        });
        self.compact_keys();
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        part.common.iter().try_for_each(|block| self.restore_common(block))?;
        restore::blocks(part, |reader| {
            restore::entries(reader, |reader| self.restore_partition(reader))
        })?;
        self.compact_records();
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        let rows: usize = self.partitions.iter().map(Partition::bytes).sum();
        let timers: usize = self.timers.values().map(|slots| 32 + slots.capacity() * 4).sum();
        let partitions = self.partitions.capacity() * size_of::<Partition>();
        self.groups.bytes() + partitions + rows + timers + self.records.bytes.capacity()
    }
}

//! Pattern matching, for MATCH_RECOGNIZE and for the Rust API.
//!
//! The rows of each partition are *released* in order of time when the watermark passes them. A late row goes to the
//! side output (output 1). In processing time, the clock gives both the times of the rows and the watermark. Input in
//! any other order is released when it ends. An *attempt* searches for the best match that starts at one row. If it
//! fails, the next attempt starts at the following row. If it succeeds, the `AFTER MATCH SKIP` strategy selects the
//! next start. The state TTL ends the partition of an idle key, like the end of the input.
//!
//! A snapshot holds only rows and counters. Attempts are computed again after a restart, so the state does not depend
//! on the pattern or its conditions. An entry drops the earliest rows that its key has so far, and adds rows.
//!
//! ```text
//! common block:    format version u8 (2) · fingerprint of the record layout u32 · watermarks
//! key group block: for each key, key · matches u64 · dropped rows u32 · end of the matched rows u32 ·
//!                  TTL timestamp u32 · position of the start u32 · added rows u32 · (time i64 · record) ...
//! ```
//!
//! In version 1, an entry has only the key and the fields from the position of the start on, and replaces all rows.

mod attempt;
mod expressions;
mod partition;
mod rows;
mod search;
mod terms;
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
use crate::operators::keyed::Keyed;
use crate::operators::ttl::{Expiry, UNKNOWN};
use crate::operators::{Operator, OperatorError, Output, restore};
use crate::plan::{Progress, Rules};
use crate::state::codec::Reader;
use crate::state::{Part, Writer};
use crate::timestamp;

const FORMAT_VERSION: u8 = 2;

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

    /// Compares the records of rows with equal times.
    fn compare_ties(&self, one: &[u8], other: &[u8]) -> Ordering;

    /// Evaluates a condition for the candidate row of each view.
    fn test(
        &mut self,
        variable: usize,
        kind: ConditionKind,
        views: &[MatchView<'_>],
    ) -> Result<BooleanBuffer, OperatorError>;

    /// Returns a *signature* for each of the partial matches of one attempt, or `None` if the conditions are opaque. No
    /// condition can distinguish partial matches with equal signatures, however they continue.
    fn signatures(&self, _: &[MatchView<'_>]) -> Result<Option<Vec<Vec<u8>>>, OperatorError> {
        Ok(None)
    }

    /// Emits one result for each view. `keys` has their partition keys.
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
    time: Option<usize>,
    rules: Rules,
    evaluator: E,
    partitions: Keyed<Partition>,
    records: Records,
    /// The number of rows in all partitions.
    row_count: usize,
    /// The slots to search when the watermark reaches each time. A time is that of a row, or an attempt's deadline.
    timers: BTreeMap<EventTime, Vec<u32>>,
    /// The number of partitions that hold the output watermark before each time.
    holds: BTreeMap<EventTime, usize>,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    /// True from a restore until the partitions are ready for the search.
    is_restoring: bool,
    expiry: Option<Expiry>,
    buffers: Buffers,
    hashes: Vec<u64>,
}

impl<E: Evaluator> PatternMatcher<E> {
    /// `keys` and `time` are columns of `input`.
    pub(crate) fn new(
        input: &SchemaRef,
        keys: &[usize],
        time: Option<usize>,
        rules: Rules,
        evaluator: E,
        ttl_ms: Option<i64>,
    ) -> PatternMatcher<E> {
        PatternMatcher {
            input: Arc::clone(input),
            keys: keys.to_vec(),
            time,
            buffers: Buffers::new(&rules.automaton),
            rules,
            evaluator,
            partitions: Keyed::new(&types_of(input, keys)),
            records: Records::default(),
            row_count: 0,
            timers: BTreeMap::new(),
            holds: BTreeMap::new(),
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            is_restoring: false,
            expiry: ttl_ms.map(Expiry::new),
            hashes: Vec::new(),
        }
    }

    /// Advances the watermark, and searches the partitions whose timers are due.
    fn advance(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        self.watermark = watermark;
        self.restored_watermarks.release(watermark);
        let mut slots = Vec::new();
        if watermark == END {
            self.timers.clear();
            slots.extend(0..self.partitions.len() as u32);
        }
        while let Some(timer) = self.timers.first_entry()
            && *timer.key() <= watermark
        {
            slots.extend(timer.remove());
        }
        slots.sort_unstable();
        slots.dedup();
        self.search(&slots, watermark, output)?;
        self.compact_records();
        Ok(())
    }

    /// Ends the partitions whose TTL has expired, unless they wait for the watermark.
    fn expire(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        let mut slots = self.partitions.expired(self.expiry.as_mut());
        slots.retain(|slot| {
            let partition = &self.partitions[*slot as usize];
            partition.pending().is_empty() && partition.timer <= self.watermark && partition.has_state()
        });
        self.search(&slots, END, output)?;
        for slot in slots {
            self.row_count -= self.partitions[slot as usize].clear(&self.records);
            self.partitions.mark(slot);
        }
        self.compact_records();
        Ok(())
    }

    /// Frees the records of dropped rows once they are the majority, and enough to pay for a pass over all partitions.
    fn compact_records(&mut self) {
        if self.records.count <= 2 * self.row_count + self.partitions.len() {
            return;
        }
        let old = std::mem::take(&mut self.records);
        let mut unsaved = Vec::new();
        for row in self.partitions.iter_mut().flat_map(|partition| &mut partition.rows) {
            match old.is_saved(row) {
                true => row.record = self.records.push(|bytes| bytes.extend_from_slice(old.get(row.record))),
                false => unsaved.push(row),
            }
        }
        self.records.saved = self.records.bytes.len();
        for row in unsaved {
            row.record = self.records.push(|bytes| bytes.extend_from_slice(old.get(row.record)));
        }
    }

    /// Drops the keys without state once they are the majority. Call only if all changes are in a snapshot.
    fn compact_keys(&mut self) {
        if let Some(compaction) = self
            .partitions
            .compact(|partitions, slot| partitions[slot as usize].has_state())
        {
            self.timers.values_mut().for_each(|slots| compaction.renumber(slots));
            self.compact_records();
        }
    }

    /// Returns the format version.
    fn restore_common(&mut self, block: &[u8]) -> Result<u8, OperatorError> {
        let mut reader = Reader(block);
        let Some(version @ 1..=FORMAT_VERSION) = reader.u8() else {
            return Err(restore::newer_version());
        };
        if reader.u32() != Some(self.evaluator.fingerprint()) {
            let message = "failed to restore the rows of a pattern: its key or the columns that it reads have changed";
            return Err(OperatorError(message.to_owned()));
        }
        let watermarks = self.restored_watermarks.deserialize(reader.0);
        watermarks.map(|()| version).ok_or_else(restore::corrupt_state)
    }

    fn restore_partition(&mut self, version: u8, reader: &mut Reader<'_>) -> Option<()> {
        let slot = self.partitions.restore_key(reader)?;
        let partition = &mut self.partitions[slot as usize];
        self.row_count -= partition.rows.len();
        let ties = |one: &[u8], other: &[u8]| self.evaluator.compare_ties(one, other);
        let touched = partition.deserialize(version, reader, &mut self.records, ties);
        self.row_count += partition.rows.len();
        self.partitions.set_time(slot, touched?);
        Some(())
    }

    /// Prepares the partitions for the search, if they were just restored.
    fn resume(&mut self) {
        if !std::mem::take(&mut self.is_restoring) {
            return;
        }
        let ties = |one: &[u8], other: &[u8]| self.evaluator.compare_ties(one, other);
        for (slot, partition) in (0..).zip(self.partitions.iter_mut()) {
            partition.resume(&self.records, ties);
            for row in partition.pending().iter().filter(|row| row.time < END) {
                self.timers.entry(row.time).or_default().push(slot);
            }
        }
    }
}

impl<E: Evaluator> Operator for PatternMatcher<E> {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.resume();
        key::hashes(&batch, &self.keys, &mut self.hashes);
        let keys = columns_of(&batch, &self.keys);
        let slots = self.partitions.locate_hashed(&keys, &self.hashes);
        let times = self.time.map(|column| timestamp::event_times(batch.column(column)));
        let touched = self.expiry.as_ref().map_or(UNKNOWN, Expiry::now);
        let mut encode = self.evaluator.encoder(&batch);
        let mut late = Vec::new();
        for (row, &slot) in slots.iter().enumerate() {
            let partition = &mut self.partitions[slot as usize];
            let time = times.as_ref().filter(|times| times.is_valid(row));
            let time = match (self.rules.progress, time.map(|times| times.value(row))) {
                (Progress::Watermark, Some(time))
                    if time > self.watermark && !self.restored_watermarks.has_passed(self.hashes[row], time) =>
                {
                    time
                }
                (Progress::Watermark, _) => {
                    late.push(row as u32);
                    continue;
                }
                // Restored rows can come from a machine whose clock is ahead.
                (Progress::ProcessingTime, _) => {
                    let now = self.watermark.saturating_add(1);
                    partition.rows.last().map_or(now, |last| now.max(last.time))
                }
                (Progress::EndOfInput, time) => time.unwrap_or(END),
            };
            partition.push(time, self.records.push(|bytes| encode(row, bytes)));
            self.partitions.set_time(slot, touched);
            self.partitions.mark(slot);
            self.row_count += 1;
            if self.rules.progress != Progress::EndOfInput {
                self.timers.entry(time).or_default().push(slot);
            }
        }
        if !late.is_empty() {
            output.emit_to(LATE, take_rows(&batch, late));
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        self.resume();
        match self.rules.progress == Progress::Watermark || watermark == END {
            true => self.advance(watermark, output),
            false => Ok(()),
        }
    }

    fn clock(&mut self, now_ms: i64, output: &mut Output) -> Result<Option<i64>, OperatorError> {
        self.resume();
        // More rows can arrive in the current millisecond.
        if self.rules.progress == Progress::ProcessingTime && now_ms - 1 > self.watermark {
            self.advance(now_ms - 1, output)?;
        }
        let next = self.expiry.as_mut().map(|expiry| expiry.clock(now_ms));
        self.expire(output)?;
        Ok(next)
    }

    fn clock_timer(&self) -> Option<i64> {
        let first = || self.timers.keys().next().map_or(END, |time| time.saturating_add(1));
        (self.rules.progress == Progress::ProcessingTime).then(first)
    }

    fn watermark_delay_ms(&self) -> i64 {
        self.rules.watermark_delay_ms()
    }

    fn watermark_hold(&self) -> EventTime {
        self.holds.keys().next().map_or(END, |time| time - 1)
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let (owned, is_base) = (writer.owned(), writer.is_base());
        let is_event_time = self.rules.progress == Progress::Watermark;
        writer.header(|bytes| {
            bytes.push(FORMAT_VERSION);
            bytes.extend_from_slice(&self.evaluator.fingerprint().to_le_bytes());
            let watermark = if is_event_time { self.watermark } else { BEGINNING };
            self.restored_watermarks.serialize(owned, watermark, bytes);
        });
        let mut slots = self.partitions.slots_to_write(is_base, |_, _| true);
        slots.retain(|slot| self.partitions[*slot as usize].prepare_snapshot(is_base));
        self.partitions.write(writer, &slots, &[], |partitions, slot, bytes| {
            let touched = partitions.time(slot);
            partitions[slot as usize].serialize(touched, is_base, &self.records, bytes);
        });
        self.records.saved = self.records.bytes.len();
        self.compact_keys();
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let version = (part.common.iter()).try_fold(FORMAT_VERSION, |_, block| self.restore_common(block))?;
        restore::blocks(part, |reader| {
            restore::entries(reader, |reader| self.restore_partition(version, reader))
        })?;
        (self.records.saved, self.is_restoring) = (self.records.bytes.len(), true);
        self.compact_keys();
        self.compact_records();
        Ok(())
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        let rows: usize = self.partitions.iter().map(Partition::bytes).sum();
        let timers: usize = self.timers.values().map(|slots| 64 + slots.capacity() * 4).sum();
        self.partitions.bytes() + rows + timers + self.holds.len() * 32 + self.records.bytes.capacity()
    }

    fn state_entries(&self) -> usize {
        let timers: usize = self.timers.values().map(Vec::len).sum();
        self.partitions.len() + self.records.count + timers + self.holds.len()
    }
}

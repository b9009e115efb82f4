//! Aggregation over session windows: rows of a key that are at most a gap apart form one session.
//!
//! A row starts a session, extends a session at either end, or merges several sessions. A session fires (emits its
//! result) when the watermark reaches its end, which is one gap after its last row. The event time of the result is one
//! millisecond before the end, so the output watermark lags by 1 ms. Rows whose session would already have fired are
//! late, and go unchanged to the side output for late rows (output 1).
//!
//! A snapshot stores the sessions that changed. A session only grows, so it replaces those within its bounds in earlier
//! snapshots, and merges need not be recorded. A snapshot also stores the watermark, so that a restore can drop the
//! sessions that have fired since they were stored; see [`firing_threshold`].
//!
//! ```text
//! key group block: for each key, key · count u32 · for each session, first time i64 · last time i64 · accumulators
//!                  (the count has the flag `PARTIAL` if the key has further, unchanged sessions)
//! ```

mod open_sessions;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch, TimestampMillisecondArray};

use self::open_sessions::{Change, OpenSessions};
use crate::batch::{BEGINNING, END, EventTime, ROWS_MAX, SchemaRef};
use crate::key;
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::accumulator::{self, Accumulator, AccumulatorInput};
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::{columns_of, take_rows, types_of};
use crate::operators::keyed::Keyed;
use crate::operators::restore;
use crate::operators::snapshot::PARTIAL;
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::Aggregate;
use crate::state::codec::Reader;
use crate::state::{Part, Writer};
use crate::timestamp;

/// Aggregates by key and session window.
#[derive(Debug)]
pub struct SessionAggregate {
    schema: SchemaRef,
    keys: Vec<usize>,
    aggregates: Vec<Aggregate>,
    time: usize,
    open: OpenSessions,
    groups: Keyed,
    /// One accumulator for each aggregate. Each is indexed by slot, the dense number that [`OpenSessions`] assigns to a
    /// session.
    accumulators: Vec<Box<dyn Accumulator>>,
    /// The serialized accumulators of an empty session.
    empty_state: Vec<u8>,
    /// Scratch accumulators for merging sessions.
    scratch: Vec<Box<dyn Accumulator>>,
    /// A session has fired if its last millisecond is at or before this watermark.
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    hashes: Vec<u64>,
}

impl SessionAggregate {
    /// Creates the operator. `schema` has the keys, the session's start and end, and the aggregates. `time` is the
    /// event-time column of `input`.
    ///
    /// There is no allowed lateness: a late row could merge sessions that were already emitted, and they cannot be
    /// retracted.
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        time: usize,
        gap_ms: i64,
        keys: &[usize],
        aggregates: &[Aggregate],
    ) -> SessionAggregate {
        let data_type = |column: usize| input.field(column).data_type().clone();
        let accumulator =
            |aggregate: &Aggregate| accumulator::new(aggregate, aggregate.argument.map(data_type).as_ref());
        let mut scratch: Vec<_> = aggregates.iter().map(accumulator).collect();
        let mut empty_state = Vec::new();
        for accumulator in &mut scratch {
            accumulator.resize(1);
            accumulator.serialize(0, &mut empty_state);
        }
        SessionAggregate {
            schema,
            keys: keys.to_vec(),
            groups: Keyed::new(&types_of(input, keys)),
            aggregates: aggregates.to_vec(),
            time,
            open: OpenSessions::new(gap_ms),
            accumulators: aggregates.iter().map(accumulator).collect(),
            empty_state,
            scratch,
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            hashes: Vec::new(),
        }
    }

    /// Appends the session of each row to `slots`. Returns the late rows, which get no slot.
    fn assign(&mut self, batch: &RecordBatch, slots: &mut Vec<u32>) -> Vec<u32> {
        let times = timestamp::event_times(batch.column(self.time));
        let mut late = Vec::new();
        key::hashes(batch, &self.keys, &mut self.hashes);
        let keys = self.groups.locate_hashed(&columns_of(batch, &self.keys), &self.hashes);
        for (row, key) in keys.into_iter().enumerate() {
            let effective_watermark = self.restored_watermarks.effective(self.watermark, self.hashes[row]);
            let time = times.is_valid(row).then(|| times.value(row));
            match time.and_then(|time| self.open.add_row(key, time, effective_watermark)) {
                Some(slot) => {
                    self.groups.mark(key);
                    slots.push(slot);
                }
                None => late.push(row as u32),
            }
        }
        late
    }

    fn update(&mut self, batch: &RecordBatch, slots: &[u32]) {
        let sessions = self.open.slots();
        let times = timestamp::counts(batch.column(self.time));
        for (accumulator, aggregate) in self.accumulators.iter_mut().zip(&self.aggregates) {
            accumulator.resize(sessions);
            let rows = AccumulatorInput {
                argument: aggregate.argument.map(|column| batch.column(column)),
                filter: aggregate.filter.map(|column| batch.column(column).as_boolean()),
                times: times.values(),
                operations: &[],
            };
            accumulator.update(slots, &rows);
        }
        for (into, from) in self.open.take_merges() {
            self.merge(into, from);
            self.clear(from);
        }
    }

    /// Merges the accumulators of session `from` into `into`.
    fn merge(&mut self, into: u32, from: u32) {
        for (accumulator, scratch) in self.accumulators.iter_mut().zip(&mut self.scratch) {
            let mut bytes = Vec::new();
            accumulator.serialize(from as usize, &mut bytes);
            scratch.deserialize(0, &mut Reader(&bytes));
            accumulator.merge(into as usize, &**scratch, 0);
        }
    }

    /// Resets a slot for reuse.
    fn clear(&mut self, slot: u32) {
        let mut reader = Reader(&self.empty_state);
        for accumulator in &mut self.accumulators {
            accumulator.deserialize(slot as usize, &mut reader);
        }
        self.open.free(slot);
    }

    fn emit(&self, slots: &[u32], output: &mut Output) {
        for slots in slots.chunks(ROWS_MAX) {
            let keys: Vec<u32> = slots.iter().map(|&slot| self.open.key_of(slot)).collect();
            let mut columns = self.groups.keys().columns(&keys);
            let bounds = slots.iter().map(|&slot| self.open.bounds(slot));
            let (starts, ends): (Vec<i64>, Vec<i64>) = bounds.unzip();
            columns.extend([starts, ends].map(|bound| Arc::new(TimestampMillisecondArray::from(bound)) as ArrayRef));
            columns.extend(self.accumulators.iter().map(|accumulator| accumulator.finish(slots)));
            let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns);
            output.emit(batch.expect("the columns match the planned schema"));
        }
    }

    /// Drops keys without sessions once they outnumber the others by more than `slack`.
    fn compact(&mut self, slack: usize) {
        if self.groups.len() > 2 * self.open.keys_in_use() + slack
            && let Some(compaction) = self
                .groups
                .compact_unmarked(|_, key| self.open.sessions(key).next().is_some())
        {
            self.open.renumber_keys(&compaction);
        }
    }

    fn deserialize(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let key = self.groups.restore_key(reader)?;
        for _ in 0..reader.u32()? & !PARTIAL {
            let slot = self.open.restore(key, reader.i64()?, reader.i64()?);
            self.open.take_change(slot);
            for (_, merged) in self.open.take_merges() {
                self.clear(merged);
            }
            let sessions = self.open.slots();
            for accumulator in &mut self.accumulators {
                accumulator.resize(sessions);
                accumulator.deserialize(slot as usize, reader)?;
            }
        }
        Some(())
    }
}

/// Writes the sessions of a key, or the changed ones.
fn serialize(
    open: &mut OpenSessions,
    accumulators: &mut [Box<dyn Accumulator>],
    key: u32,
    is_base: bool,
    bytes: &mut Vec<u8>,
) {
    let all: Vec<u32> = open.sessions(key).collect();
    let changes = all.iter().map(|&slot| (slot, open.take_change(slot)));
    let sessions: Vec<_> = changes
        .filter(|(_, change)| is_base || *change != Change::Unchanged)
        .collect();
    let flag = if sessions.len() < all.len() { PARTIAL } else { 0 };
    bytes.extend_from_slice(&(sessions.len() as u32 | flag).to_le_bytes());
    for (slot, change) in sessions {
        open.serialize(slot, bytes);
        for accumulator in accumulators.iter_mut() {
            accumulator.snapshot(slot as usize, is_base || change == Change::Created, bytes);
        }
    }
}

/// Sessions whose last millisecond is at or before the result have fired at `watermark`.
fn firing_threshold(watermark: EventTime) -> EventTime {
    match watermark {
        END => END,
        watermark => watermark.saturating_sub(1),
    }
}

impl Operator for SessionAggregate {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let mut slots = Vec::with_capacity(batch.num_rows());
        let late = self.assign(&batch, &mut slots);
        if late.is_empty() {
            self.update(&batch, &slots);
        } else {
            let mut rest = (0..batch.num_rows() as u32).collect::<Vec<_>>();
            rest.retain(|row| late.binary_search(row).is_err());
            self.update(&take_rows(&batch, rest), &slots);
            output.emit_to(LATE, take_rows(&batch, late));
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        let watermark = firing_threshold(watermark);
        self.watermark = watermark;
        let due = self.open.take_due(watermark);
        if !due.is_empty() {
            let mut to_emit = due.clone();
            to_emit.retain(|&slot| {
                let hash = self.groups.keys().hash(self.open.key_of(slot) as usize);
                !self
                    .restored_watermarks
                    .has_passed(hash, self.open.last_millisecond(slot))
            });
            self.emit(&to_emit, output);
            for slot in due {
                self.open.close(slot);
                self.clear(slot);
            }
            self.compact(ROWS_MAX);
        }
        self.restored_watermarks.release(watermark);
        Ok(())
    }

    fn watermark_delay_ms(&self) -> i64 {
        1
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.restored_watermarks.snapshot(self.watermark, writer);
        let is_base = writer.is_base();
        let mut keys = self.groups.slots_to_write(is_base, |_, _| true);
        keys.retain(|key| self.open.sessions(*key).next().is_some());
        self.groups.write(writer, &keys, &[], |_, key, bytes| {
            serialize(&mut self.open, &mut self.accumulators, key, is_base, bytes);
        });
        self.compact(0);
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.restored_watermarks.restore(part)?;
        restore::blocks(part, |reader| {
            restore::entries(reader, |reader| self.deserialize(reader))
        })
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        let accumulators = self.accumulators.iter().map(|accumulator| accumulator.bytes());
        self.groups.bytes() + self.open.bytes() + accumulators.sum::<usize>()
    }

    fn state_entries(&self) -> usize {
        let values = self.accumulators.iter().map(|accumulator| accumulator.stored_values());
        self.groups.len() + self.open.slots() + values.sum::<u64>() as usize
    }
}

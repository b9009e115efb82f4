//! Temporal join: joins each row of a stream with the table version that was valid at the row's event time.
//!
//! The table stores, for each key, the versions that can still be needed. A stream row waits until the watermark passes
//! its time. A late version affects only later rows: emitted results are not corrected.
//!
//! A deletion record may have no time, or only the time of the row that it deletes. It therefore takes effect no
//! earlier than the newest version of its key. The key is forgotten at the first snapshot after the watermark has passed
//! its deletion.
//!
//! In a snapshot, each block starts with a tag byte, which says whether the block holds table versions or waiting
//! stream rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch};

use super::JoinSpec;
use super::key_versions::KeyVersions;
use super::lookup::emit_joined;
use super::probe::{LEFT, Matcher};
use crate::batch::{BEGINNING, EventTime, ROWS_MAX, SchemaRef};
use crate::changes;
use crate::key;
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::{columns_of, take_rows, types_of};
use crate::operators::groups::{NO_SLOT, RowFormat};
use crate::operators::keyed::Keyed;
use crate::operators::restore;
use crate::operators::upsert::{RowStore, Upserts};
use crate::operators::{NULL_KEY, NULL_TIME, Operator, OperatorError, Output};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};
use crate::timestamp;

/// The tag bytes of the blocks in a snapshot.
const VERSIONS_TAG: u8 = 0;
const BUFFERED_ROWS_TAG: u8 = 1;

type Row = Box<[u8]>;

/// Joins a stream (left) with a versioned table (right).
#[derive(Debug)]
pub struct TemporalJoin {
    matcher: Matcher,
    stream: SchemaRef,
    formats: [RowFormat; 2],
    keys: [Vec<usize>; 2],
    times: [usize; 2],
    /// The unit of the times in `versions`, which is that of the table's column.
    counts_per_ms: i64,
    outer: bool,
    versions: Keyed<KeyVersions>,
    /// The stream rows that wait for the watermark, by event time. Each entry has the hash of the key, the row, and
    /// whether the row has been written to a snapshot.
    buffered_rows: BTreeMap<EventTime, Vec<(u64, Row, bool)>>,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    hashes: Vec<u64>,
}

/// The times of a column, in the unit with `counts_per_ms`.
fn times(batch: &RecordBatch, column: usize, counts_per_ms: i64) -> Vec<Option<i64>> {
    match counts_per_ms {
        1 => timestamp::event_times(batch.column(column)).iter().collect(),
        _ => timestamp::micros(batch.column(column)).iter().collect(),
    }
}

impl TemporalJoin {
    /// Creates the operator. The right key is the table's primary key. `times` are the stream's event-time column and
    /// the table's valid-from column.
    pub fn new(spec: &JoinSpec, times: [usize; 2]) -> TemporalJoin {
        let (left, right) = (&spec.inputs[0], &changes::without(&spec.inputs[1]));

        TemporalJoin {
            matcher: Matcher::new(left, &spec.schema, spec.condition.as_ref()),
            formats: [left, right].map(RowFormat::for_schema),
            stream: Arc::clone(left),
            keys: spec.keys.clone(),
            times,
            counts_per_ms: timestamp::counts_per_ms(right.field(times[1]).data_type()),
            outer: spec.is_outer(LEFT),
            versions: Keyed::new(&types_of(right, &spec.keys[1])),
            buffered_rows: BTreeMap::new(),
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            hashes: Vec::new(),
        }
    }

    fn update(&mut self, mut records: Upserts, output: &mut Output) -> Result<(), OperatorError> {
        key::hashes(&records.rows, &self.keys[1], &mut self.hashes);
        let keys = columns_of(&records.rows, &self.keys[1]);
        let slots = self.versions.locate_hashed(&keys, &self.hashes);
        records.resolve(&self.keys[1], &slots, self, output)?;
        let rows = self.formats[1].rows(records.rows.columns());
        let times = times(&records.rows, self.times[1], self.counts_per_ms);
        let (mut keyless, mut timeless) = (Vec::new(), Vec::new());
        for (row, (time, &slot)) in times.into_iter().zip(&slots).enumerate() {
            let horizon = self.horizon(self.hashes[row]);
            let versions = &mut self.versions[slot as usize];
            match (records.is_deletion(row), time, versions.newest_time()) {
                _ if keys.iter().any(|key| key.is_null(row)) => keyless.push(row as u32),
                (false, None, _) => timeless.push(row as u32),
                (false, Some(time), _) => versions.insert(time, rows.row(row).as_ref()),
                (true, time, Some(newest)) => versions.insert(time.map_or(newest, |time| time.max(newest)), &[]),
                (true, _, None) => continue,
            }
            versions.drop_superseded(horizon);
            self.versions.mark(slot);
        }
        for (reason, dropped) in [(NULL_KEY, keyless), (NULL_TIME, timeless)] {
            output.count_dropped(reason, &take_rows(&records.rows, dropped));
        }
        Ok(())
    }

    /// The last time that the watermark has passed for the key with this hash, in the unit of the versions.
    fn horizon(&self, hash: u64) -> i64 {
        let watermark = self.restored_watermarks.effective(self.watermark, hash);
        watermark
            .saturating_add(1)
            .saturating_mul(self.counts_per_ms)
            .saturating_sub(1)
    }

    fn buffer_stream_rows(&mut self, batch: &RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        key::hashes(batch, &self.keys[LEFT], &mut self.hashes);
        let rows = self.formats[LEFT].rows(batch.columns());
        let mut late = Vec::new();
        for (row, time) in times(batch, self.times[LEFT], 1).into_iter().enumerate() {
            let hash = self.hashes[row];
            match time.filter(|time| *time > self.restored_watermarks.effective(self.watermark, hash)) {
                Some(time) => {
                    let row = rows.row(row).as_ref().into();
                    self.buffered_rows.entry(time).or_default().push((hash, row, false));
                }
                None => late.push(row as u32),
            }
        }
        if !late.is_empty() {
            output.emit_to(LATE, take_rows(batch, late));
        }
        Ok(())
    }

    /// Joins and emits rows that the watermark has passed.
    fn emit(&mut self, rows: &[Row], output: &mut Output) -> Result<(), OperatorError> {
        let columns = self.formats[LEFT].columns(rows.iter().map(AsRef::as_ref));
        let batch = RecordBatch::try_new(Arc::clone(&self.stream), columns)?;
        key::hashes(&batch, &self.keys[LEFT], &mut self.hashes);
        let keys = columns_of(&batch, &self.keys[LEFT]);
        let mut slots = Vec::new();
        self.versions.keys().find(&keys, &self.hashes, &mut slots);
        let (mut matched_rows, mut table_rows) = (Vec::new(), Vec::new());
        for (row, (time, slot)) in times(&batch, self.times[LEFT], self.counts_per_ms)
            .into_iter()
            .zip(&slots)
            .enumerate()
        {
            let time = time.filter(|_| *slot != NO_SLOT && keys.iter().all(|key| key.is_valid(row)));
            if let Some(version) = time.and_then(|time| self.versions[*slot as usize].at(time)) {
                matched_rows.push(row as u32);
                table_rows.push(version);
            }
        }
        let (rows, table_columns) = (matched_rows.into(), self.formats[1].columns(table_rows.into_iter()));
        emit_joined(&self.matcher, self.outer, &batch, &rows, table_columns, output)
    }

    fn deserialize(&mut self, tag: u8, reader: &mut Reader<'_>) -> Option<()> {
        if tag == BUFFERED_ROWS_TAG {
            let (time, hash, row) = (reader.i64()?, reader.u64()?, reader.bytes()?);
            self.buffered_rows
                .entry(time)
                .or_default()
                .push((hash, row.into(), true));
            return Some(());
        }
        let slot = self.versions.restore_key(reader)? as usize;
        self.versions[slot].deserialize(reader)
    }
}

impl RowStore for TemporalJoin {
    fn has_row(&self, slot: u32) -> bool {
        self.versions[slot as usize].at(i64::MAX).is_some()
    }

    fn newest(&self, slots: &[u32]) -> Vec<ArrayRef> {
        let versions = slots
            .iter()
            .filter_map(|slot| self.versions[*slot as usize].at(i64::MAX));
        self.formats[1].columns(versions)
    }
}

impl Operator for TemporalJoin {
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        match port {
            _ if batch.num_rows() == 0 => Ok(()),
            LEFT => self.buffer_stream_rows(&batch, output),
            _ => self.update(Upserts::new(batch), output),
        }
    }

    /// Like a deletion without a time, for each key.
    fn truncate(&mut self, port: usize) {
        if port != LEFT {
            for slot in 0..self.versions.len() {
                self.versions.mark(slot as u32);
                let versions = &mut self.versions[slot];
                if let Some(newest) = versions.newest_time() {
                    versions.insert(newest, &[]);
                }
            }
        }
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        let mut due = Vec::new();
        while let Some(entry) = self.buffered_rows.first_entry()
            && *entry.key() <= watermark
        {
            let (time, mut rows) = entry.remove_entry();
            // Skip rows that were emitted before the restore.
            rows.retain(|(hash, ..)| !self.restored_watermarks.has_passed(*hash, time));
            due.extend(rows.into_iter().map(|(_, row, _)| row));
            if due.len() >= ROWS_MAX {
                self.emit(&std::mem::take(&mut due), output)?;
            }
        }
        if !due.is_empty() {
            self.emit(&due, output)?;
        }
        self.watermark = watermark;
        self.restored_watermarks.release(watermark);
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.restored_watermarks.snapshot(self.watermark, writer);
        let all = writer.is_base();
        for slot in 0..self.versions.len() {
            let horizon = self.horizon(self.versions.keys().hash(slot));
            self.versions[slot].compact(horizon);
        }
        let is_live = |versions: &Keyed<KeyVersions>, slot: u32| !versions[slot as usize].is_empty();
        let slots = self.versions.slots_to_write(all, is_live);
        self.versions
            .write(writer, &slots, &[VERSIONS_TAG], |versions, slot, bytes| {
                versions[slot as usize].serialize(all, bytes);
            });
        self.versions.compact_unmarked(is_live);
        for (time, rows) in &mut self.buffered_rows {
            for (hash, row, _) in rows.iter().filter(|(.., written)| all || !written) {
                writer.block(key::group(*hash), |bytes| {
                    bytes.push(BUFFERED_ROWS_TAG);
                    bytes.extend_from_slice(&time.to_le_bytes());
                    bytes.extend_from_slice(&hash.to_le_bytes());
                    put_bytes(bytes, row);
                });
            }
            rows.iter_mut().for_each(|(.., written)| *written = true);
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.restored_watermarks.restore(part)?;
        restore::blocks(part, |reader| {
            let tag = reader.u8()?;
            restore::entries(reader, |reader| self.deserialize(tag, reader))
        })
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        let versions = self.versions.iter().map(KeyVersions::bytes);
        let buffered_rows = self.buffered_rows.values().map(|rows| {
            let tree_entry = 2 * size_of::<(EventTime, Vec<Row>)>();
            let bytes: usize = rows.iter().map(|(_, row, _)| row.len()).sum();
            tree_entry + rows.capacity() * size_of::<(u64, Row, bool)>() + bytes
        });
        self.versions.bytes() + versions.chain(buffered_rows).sum::<usize>()
    }

    fn state_entries(&self) -> usize {
        let versions = self.versions.iter().map(KeyVersions::len);
        self.versions.len() + versions.chain(self.buffered_rows.values().map(Vec::len)).sum::<usize>()
    }
}

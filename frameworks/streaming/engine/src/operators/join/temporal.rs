//! Temporal join: joins each row of a stream with the table version that was valid at the row's event time.
//!
//! The table stores, for each key, the versions that can still be needed. A stream row waits until the watermark passes
//! its time. A late version affects only later rows: emitted results are not corrected.
//!
//! A deletion record may have no time, or only the time of the row that it deletes. It therefore takes effect no
//! earlier than the newest version of its key.
//!
//! In a snapshot, each block starts with a tag byte, which says whether the block holds table versions or waiting
//! stream rows. A deletion is stored as a version of zero bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch};

use super::JoinSpec;
use super::lookup::emit_joined;
use super::probe::{LEFT, Matcher};
use crate::batch::{BEGINNING, EventTime, ROWS_MAX, SchemaRef};
use crate::changes;
use crate::key;
use crate::operators::aggregate::LATE;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::{columns_of, take_rows, types_of};
use crate::operators::groups::{Groups, NO_SLOT, RowFormat};
use crate::operators::restore;
use crate::operators::snapshot::write_blocks;
use crate::operators::upsert::{RowStore, Upserts};
use crate::operators::{Operator, OperatorError, Output};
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
    groups: Groups,
    /// The versions of each key, sorted by time.
    versions: Vec<Vec<(EventTime, Row)>>,
    changed: Vec<bool>,
    /// The stream rows that wait for the watermark, by event time. Each entry has the hash of the key, the row, and
    /// whether the row has been written to a snapshot.
    buffered_rows: BTreeMap<EventTime, Vec<(u64, Row, bool)>>,
    watermark: EventTime,
    restored_watermarks: RestoredWatermarks,
    hashes: Vec<u64>,
    slots: Vec<u32>,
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
            groups: Groups::new(&types_of(right, &spec.keys[1])),
            versions: Vec::new(),
            changed: Vec::new(),
            buffered_rows: BTreeMap::new(),
            watermark: BEGINNING,
            restored_watermarks: RestoredWatermarks::default(),
            hashes: Vec::new(),
            slots: Vec::new(),
        }
    }

    fn update(&mut self, mut records: Upserts, output: &mut Output) -> Result<(), OperatorError> {
        key::hashes(&records.rows, &self.keys[1], &mut self.hashes);
        let keys = columns_of(&records.rows, &self.keys[1]);
        self.groups.slots(&keys, &self.hashes, &mut self.slots);
        self.versions.resize_with(self.groups.len(), Vec::new);
        self.changed.resize(self.groups.len(), false);
        records.resolve(&self.keys[1], &self.slots, self, output)?;
        let rows = self.formats[1].rows(records.rows.columns());
        for (row, (time, slot)) in times(&records.rows, self.times[1], self.counts_per_ms)
            .into_iter()
            .zip(&self.slots)
            .enumerate()
        {
            let versions = &mut self.versions[*slot as usize];
            let (time, bytes) = match records.is_deletion(row) {
                true => (
                    versions.last().and_then(|(newest, _)| time.max(Some(*newest))),
                    Row::default(),
                ),
                false => (time, Row::from(rows.row(row).as_ref())),
            };
            let has_key = keys.iter().all(|key| key.is_valid(row));
            let (Some(time), true) = (time, has_key) else { continue };
            let index = versions.partition_point(|(valid_from, _)| *valid_from < time);
            let version = (time, bytes);
            match versions.get_mut(index).filter(|(valid_from, _)| *valid_from == time) {
                Some(existing) => *existing = version,
                None => versions.insert(index, version),
            }
            // Versions older than the one valid at the watermark are no longer needed.
            let has_passed = |time: i64| time.div_euclid(self.counts_per_ms) <= self.watermark;
            let past = versions.partition_point(|(valid_from, _)| has_passed(*valid_from));
            versions.drain(..past.saturating_sub(1));
            self.changed[*slot as usize] = true;
        }
        Ok(())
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
        self.groups.find(&keys, &self.hashes, &mut self.slots);
        let (mut matched_rows, mut table_rows) = (Vec::new(), Vec::new());
        for (row, (time, slot)) in times(&batch, self.times[LEFT], self.counts_per_ms)
            .into_iter()
            .zip(&self.slots)
            .enumerate()
        {
            let versions = match *slot != NO_SLOT && keys.iter().all(|key| key.is_valid(row)) {
                true => &self.versions[*slot as usize][..],
                false => &[],
            };
            let valid_count = versions.partition_point(|(valid_from, _)| time.is_some_and(|time| *valid_from <= time));
            if let Some((_, version)) = versions[..valid_count]
                .last()
                .filter(|(_, version)| !version.is_empty())
            {
                matched_rows.push(row as u32);
                table_rows.push(&**version);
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
        let slot = self.groups.deserialize(reader)? as usize;
        self.versions.resize_with(self.groups.len(), Vec::new);
        self.changed.resize(self.groups.len(), false);
        let versions = (0..reader.u32()?).map(|_| Some((reader.i64()?, reader.bytes()?.into())));
        self.versions[slot] = versions.collect::<Option<_>>()?;
        Some(())
    }
}

impl RowStore for TemporalJoin {
    fn has_row(&self, slot: u32) -> bool {
        self.versions[slot as usize]
            .last()
            .is_some_and(|(_, row)| !row.is_empty())
    }

    fn newest(&self, slots: &[u32]) -> Vec<ArrayRef> {
        let versions = slots.iter().filter_map(|slot| self.versions[*slot as usize].last());
        self.formats[1].columns(versions.map(|(_, row)| &**row))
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
            let newest = self.versions.iter_mut().filter_map(|versions| versions.last_mut());
            newest.for_each(|(_, row)| *row = Row::default());
            self.changed.fill(true);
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
        let slots = self.groups.slots_to_write(&self.changed, all);
        write_blocks(writer, &slots, &[VERSIONS_TAG], |slot, bytes| {
            let versions = &self.versions[slot as usize];
            self.groups.serialize(slot as usize, bytes);
            bytes.extend_from_slice(&(versions.len() as u32).to_le_bytes());
            for (time, row) in versions {
                bytes.extend_from_slice(&time.to_le_bytes());
                put_bytes(bytes, row);
            }
        });
        self.changed.fill(false);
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

    fn state_bytes(&self) -> usize {
        let versions = self.versions.iter().flatten().map(|(_, row)| 32 + row.len());
        let buffered_rows = self.buffered_rows.values().flatten().map(|(_, row, _)| 40 + row.len());
        self.groups.bytes() + versions.chain(buffered_rows).sum::<usize>()
    }
}

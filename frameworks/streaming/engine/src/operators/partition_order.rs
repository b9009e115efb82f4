//! The order of a key's records across Kafka partitions. A key moves when its topic gains a partition, and the old
//! partition may be read after the new one. This operator drops a record if another partition had a newer one.
//!
//! It remembers the origin of each key's latest record by the key's hash. That matters only while partitions are read
//! unevenly, so an entry expires after one to two [`GENERATION`]s of running time.
//!
//! A temporal join orders a key's versions by event time, and needs the older ones too. It reads [`VERSIONS_PORT`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, BooleanArray, Int64Array};
use hashbrown::HashTable;

use super::batches::take_rows;
use super::{Operator, OperatorError, Output, restore};
use crate::batch::RecordBatch;
use crate::state::{Part, Writer};
use crate::{key, timestamp};

pub(crate) const SUPERSEDED: &str = "another partition has a newer record of the key";
pub(crate) const VERSIONS_PORT: usize = 1;

const GENERATION: Duration = Duration::from_secs(6 * 3_600);

#[derive(Debug, Clone, Copy, PartialEq)]
struct Record {
    partition: i64,
    time: i64,
    /// This and `is_deletion` are set only for a temporal join. It has the unit of its column, and NULL is the minimum.
    event_time: i64,
    is_deletion: bool,
}

#[derive(Debug, Clone, Copy)]
struct Origin {
    key_hash: u64,
    latest: Record,
    /// True if it was written in the current generation.
    is_recent: bool,
    /// True if it was written since the last snapshot.
    is_changed: bool,
}

/// The output columns by which a temporal join orders and deletes versions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VersionColumns {
    pub(crate) event_time: usize,
    pub(crate) deletes: Option<usize>,
}

#[derive(Debug)]
pub(crate) struct PartitionOrder {
    keys: Vec<usize>,
    /// The input column of the partition. The timestamp follows it, and the output has neither.
    origin_column: usize,
    versions: Option<VersionColumns>,
    origins: HashTable<Origin>,
    changed: Vec<u64>,
    generation_start: Instant,
}

impl PartitionOrder {
    pub(crate) fn new(keys: Vec<usize>, origin_column: usize, versions: Option<VersionColumns>) -> PartitionOrder {
        PartitionOrder {
            keys,
            origin_column,
            versions,
            origins: HashTable::new(),
            changed: Vec::new(),
            generation_start: Instant::now(),
        }
    }

    /// Returns the stored origin of a key, or stores the given one.
    fn entry(&mut self, key_hash: u64, latest: Record) -> &mut Origin {
        // A worker's hashes have similar bits, which select its key groups.
        let entry = self.origins.entry(
            key::mix(key_hash),
            |other| other.key_hash == key_hash,
            |other| key::mix(other.key_hash),
        );
        let origin = Origin {
            key_hash,
            latest,
            is_recent: true,
            is_changed: false,
        };
        entry.or_insert(origin).into_mut()
    }

    /// Makes a record the latest of its key, or returns the one that supersedes it.
    fn admit(&mut self, key_hash: u64, record: Record) -> Option<Record> {
        let origin = self.entry(key_hash, record);
        if origin.latest.partition != record.partition && origin.latest.time > record.time {
            return Some(origin.latest);
        }
        origin.latest = record;
        origin.is_recent = true;
        if !std::mem::replace(&mut origin.is_changed, true) {
            self.changed.push(key_hash);
        }
        None
    }

    /// Removes the columns of the origin from a batch.
    fn take_records(&self, batch: &mut RecordBatch) -> Vec<Record> {
        let partitions = batch.remove_column(self.origin_column);
        let partitions = partitions.as_primitive::<Int64Type>();
        let times = batch.remove_column(self.origin_column);
        let times = times.as_primitive::<Int64Type>();
        let event_times = self
            .versions
            .map(|columns| timestamp::counts(batch.column(columns.event_time)));
        let deletes = self.versions.and_then(|columns| columns.deletes);
        let deletes = deletes.map(|column| batch.column(column).as_boolean());

        let record = |row| Record {
            partition: partitions.value(row),
            time: times.value(row),
            event_time: match &event_times {
                Some(times) if times.is_valid(row) => times.value(row),
                _ => i64::MIN,
            },
            is_deletion: deletes.is_some_and(|deletes| deletes.value(row)),
        };
        (0..batch.num_rows()).map(record).collect()
    }
}

impl VersionColumns {
    /// Returns the versions in a batch. `newer` has the record that supersedes each of its `records`, if there is one.
    fn select(
        self,
        batch: &RecordBatch,
        records: &[Record],
        newer: &[Option<Record>],
    ) -> Result<RecordBatch, OperatorError> {
        let mut versions: Vec<(u32, Record)> = Vec::new();
        for (row, (&record, &newer)) in (0..).zip(records.iter().zip(newer)) {
            match newer {
                // The join would delete the newer version.
                Some(_) if record.is_deletion => {}
                // The join has ignored the deletion if the key had no version yet.
                Some(deletion) if deletion.is_deletion => {
                    let event_time = deletion.event_time.max(record.event_time);
                    versions.extend([(row, record), (row, Record { event_time, ..deletion })]);
                }
                // The join would replace the newer version.
                Some(newer) if newer.event_time == record.event_time => {}
                _ => versions.push((row, record)),
            }
        }

        let rows = take_rows(batch, versions.iter().map(|(row, _)| *row).collect());
        let mut columns = rows.columns().to_vec();
        let column = rows.column(self.event_time);
        let times = versions.iter().map(|(_, version)| version.event_time).collect();
        let times = Int64Array::new(times, column.nulls().cloned());
        columns[self.event_time] = timestamp::from_counts(&times, column.data_type());
        if let Some(deletes) = self.deletes {
            let flags = Vec::from_iter(versions.iter().map(|(_, version)| version.is_deletion));
            columns[deletes] = Arc::new(BooleanArray::from(flags));
        }
        Ok(RecordBatch::try_new(rows.schema(), columns)?)
    }
}

impl Operator for PartitionOrder {
    fn batch(&mut self, _: usize, mut batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let mut hashes = Vec::new();
        key::hashes(&batch, &self.keys, &mut hashes);
        let records = self.take_records(&mut batch);
        let newer = Vec::from_iter(
            hashes
                .iter()
                .zip(&records)
                .map(|(hash, record)| self.admit(*hash, *record)),
        );
        if let Some(columns) = self.versions {
            output.emit_to(VERSIONS_PORT, columns.select(&batch, &records, &newer)?);
        }

        let rows = 0..batch.num_rows() as u32;
        let (current, superseded): (Vec<u32>, Vec<u32>) = rows.partition(|row| newer[*row as usize].is_none());
        if !superseded.is_empty() {
            output.count_dropped(SUPERSEDED, &take_rows(&batch, superseded));
            batch = take_rows(&batch, current);
        }
        output.emit(batch);
        Ok(())
    }

    fn tells_late(&self) -> bool {
        false
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        if self.generation_start.elapsed() >= GENERATION {
            self.generation_start = Instant::now();
            self.origins.retain(|origin| std::mem::take(&mut origin.is_recent));
            self.origins.shrink_to_fit(|origin| key::mix(origin.key_hash));
            writer.force_base();
        }
        let mut hashes = std::mem::take(&mut self.changed);
        if writer.is_base() {
            hashes = self.origins.iter().map(|origin| origin.key_hash).collect();
        }

        writer.allow_division();
        hashes.sort_unstable_by_key(|hash| key::group(*hash));
        for hashes in hashes.chunk_by(|one, other| key::group(*one) == key::group(*other)) {
            writer.block(key::group(hashes[0]), |bytes| {
                for &hash in hashes {
                    let origin = self.origins.find_mut(key::mix(hash), |other| other.key_hash == hash);
                    let origin = origin.expect("a changed key is stored");
                    origin.is_changed = false;
                    let latest = origin.latest;
                    bytes.extend(hash.to_le_bytes());
                    for number in [latest.partition, latest.time, latest.event_time] {
                        bytes.extend(number.to_le_bytes());
                    }
                    bytes.push(u8::from(latest.is_deletion));
                }
            });
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        restore::blocks(part, |block| {
            restore::entries(block, |entry| {
                let key_hash = entry.u64()?;
                let latest = Record {
                    partition: entry.i64()?,
                    time: entry.i64()?,
                    event_time: entry.i64()?,
                    is_deletion: entry.u8()? != 0,
                };
                self.entry(key_hash, latest).latest = latest;
                Some(())
            })
        })
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        self.origins.allocation_size()
    }

    fn state_entries(&self) -> usize {
        self.origins.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KEY_GROUPS;

    /// The key with the hash 1 was deleted in partition 2 at time 3 and event time 4.
    const STORED: &[u8] = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x01";

    fn record(partition: i64, time: i64) -> Record {
        Record {
            partition,
            time,
            event_time: 4,
            is_deletion: true,
        }
    }

    #[test]
    fn a_key_expires_after_a_generation_without_a_record() {
        let mut order = PartitionOrder::new(vec![0], 1, None);
        for generation in 1..4 {
            assert!(order.admit(0, record(0, 0)).is_none() && order.admit(generation, record(0, 0)).is_none());
            order.generation_start -= GENERATION;
            let mut writer = Writer::new(false, generation, 0..KEY_GROUPS);
            order.snapshot(&mut writer).unwrap();
            assert!(writer.is_base());
            assert_eq!(order.state_entries(), 2);
        }
    }

    #[test]
    fn a_stored_origin_supersedes_only_older_records_of_other_partitions() {
        let mut order = PartitionOrder::new(vec![0], 1, None);
        assert!(order.admit(1, record(2, 3)).is_none());
        let mut writer = Writer::new(false, 1, 0..KEY_GROUPS);
        order.snapshot(&mut writer).unwrap();
        let bytes = writer.finish().0;
        let part = Part::read(false, &bytes, &(0..KEY_GROUPS)).unwrap();
        assert_eq!(part.blocks, [(key::group(1), STORED)]);

        let mut order = PartitionOrder::new(vec![0], 1, None);
        order.restore(&part).unwrap();
        assert_eq!(order.admit(1, record(7, 2)), Some(record(2, 3)));
        assert!(order.admit(1, record(2, 1)).is_none());
        assert!(order.admit(1, record(7, 2)).is_none());
    }
}

//! The order of a key's records across Kafka partitions. A key moves when its topic gains a partition, and the old
//! partition may be read after the new one. This operator drops a record if another partition had a newer one.
//!
//! It remembers the origin of each key's latest record by the key's hash. That matters only while partitions are read
//! unevenly, so an entry expires after one to two [`GENERATION`]s of running time.

use std::time::{Duration, Instant};

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use hashbrown::HashTable;

use super::batches::take_rows;
use super::{Operator, OperatorError, Output, restore};
use crate::batch::RecordBatch;
use crate::key;
use crate::state::{Part, Writer};

pub(crate) const SUPERSEDED: &str = "another partition has a newer record of the key";

const GENERATION: Duration = Duration::from_secs(6 * 3_600);

#[derive(Debug, Clone, Copy)]
struct Origin {
    key_hash: u64,
    partition: i64,
    time: i64,
    /// True if it was written in the current generation.
    is_recent: bool,
    /// True if it was written since the last snapshot.
    is_changed: bool,
}

#[derive(Debug)]
pub(crate) struct PartitionOrder {
    keys: Vec<usize>,
    /// The input column of the partition. The timestamp follows it, and the output has neither.
    origin_column: usize,
    origins: HashTable<Origin>,
    changed: Vec<u64>,
    generation_start: Instant,
}

impl PartitionOrder {
    pub(crate) fn new(keys: Vec<usize>, origin_column: usize) -> PartitionOrder {
        PartitionOrder {
            keys,
            origin_column,
            origins: HashTable::new(),
            changed: Vec::new(),
            generation_start: Instant::now(),
        }
    }

    /// Returns the stored origin of a key, or stores the given one.
    fn entry(&mut self, key_hash: u64, partition: i64, time: i64) -> &mut Origin {
        // A worker's hashes have similar bits, which select its key groups.
        let entry = self.origins.entry(
            key::mix(key_hash),
            |other| other.key_hash == key_hash,
            |other| key::mix(other.key_hash),
        );
        entry
            .or_insert(Origin {
                key_hash,
                partition,
                time,
                is_recent: true,
                is_changed: false,
            })
            .into_mut()
    }

    /// Returns false if the record is superseded.
    fn admit(&mut self, key_hash: u64, partition: i64, time: i64) -> bool {
        let origin = self.entry(key_hash, partition, time);
        if origin.partition != partition && origin.time > time {
            return false;
        }
        origin.partition = partition;
        origin.time = time;
        origin.is_recent = true;
        if !std::mem::replace(&mut origin.is_changed, true) {
            self.changed.push(key_hash);
        }
        true
    }
}

impl Operator for PartitionOrder {
    fn batch(&mut self, _: usize, mut batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let mut hashes = Vec::new();
        key::hashes(&batch, &self.keys, &mut hashes);
        let partitions = batch.remove_column(self.origin_column);
        let partitions = partitions.as_primitive::<Int64Type>();
        let times = batch.remove_column(self.origin_column);
        let times = times.as_primitive::<Int64Type>();

        let (current, superseded): (Vec<u32>, Vec<u32>) = (0..batch.num_rows() as u32).partition(|row| {
            let row = *row as usize;
            self.admit(hashes[row], partitions.value(row), times.value(row))
        });
        if !superseded.is_empty() {
            output.count_dropped(SUPERSEDED, &take_rows(&batch, superseded));
            batch = take_rows(&batch, current);
        }
        output.emit(batch);
        Ok(())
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

        hashes.sort_unstable_by_key(|hash| key::group(*hash));
        for hashes in hashes.chunk_by(|one, other| key::group(*one) == key::group(*other)) {
            writer.block(key::group(hashes[0]), |bytes| {
                for &hash in hashes {
                    let origin = self.origins.find_mut(key::mix(hash), |other| other.key_hash == hash);
                    let origin = origin.expect("a changed key is stored");
                    origin.is_changed = false;
                    bytes.extend(
                        [
                            hash.to_le_bytes(),
                            origin.partition.to_le_bytes(),
                            origin.time.to_le_bytes(),
                        ]
                        .as_flattened(),
                    );
                }
            });
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        restore::blocks(part, |block| {
            restore::entries(block, |entry| {
                let origin = self.entry(entry.u64()?, 0, 0);
                origin.partition = entry.i64()?;
                origin.time = entry.i64()?;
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

    /// The key with the hash 1 was last seen in partition 2 at time 3.
    const STORED: &[u8] = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0";

    #[test]
    fn a_key_expires_after_a_generation_without_a_record() {
        let mut order = PartitionOrder::new(vec![0], 1);
        for generation in 1..4 {
            assert!(order.admit(0, 0, 0) && order.admit(generation, 0, 0));
            order.generation_start -= GENERATION;
            let mut writer = Writer::new(false, generation, 0..KEY_GROUPS);
            order.snapshot(&mut writer).unwrap();
            assert!(writer.is_base());
            assert_eq!(order.state_entries(), 2);
        }
    }

    #[test]
    fn a_stored_origin_supersedes_only_older_records_of_other_partitions() {
        let mut order = PartitionOrder::new(vec![0], 1);
        assert!(order.admit(1, 2, 3));
        let mut writer = Writer::new(false, 1, 0..KEY_GROUPS);
        order.snapshot(&mut writer).unwrap();
        let bytes = writer.finish().0;
        let part = Part::read(false, &bytes, &(0..KEY_GROUPS)).unwrap();
        assert_eq!(part.blocks, [(key::group(1), STORED)]);

        let mut order = PartitionOrder::new(vec![0], 1);
        order.restore(&part).unwrap();
        assert!(!order.admit(1, 7, 2));
        assert!(order.admit(1, 2, 1));
        assert!(order.admit(1, 7, 2));
    }
}

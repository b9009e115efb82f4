//! Keyed state: the keys of an operator, a value for each, and their bookkeeping for snapshots, TTL and compaction.
//!
//! A *slot* is the dense number of a key. An operator may also index its own columns by slot. It [marks](Keyed::mark)
//! each key that it changes or deletes, and supplies the encoding of what follows a key in a snapshot.

use std::ops::{Deref, DerefMut};

use arrow_array::{ArrayRef, RecordBatch};

use super::batches::columns_of;
use super::groups::{Compaction, Groups};
use super::snapshot::sorted_by_group;
use super::ttl::{DELETED, Expiry, UNKNOWN};
use crate::batch::DataType;
use crate::key::{self, KeyGroup};
use crate::state::Writer;
use crate::state::codec::Reader;

/// A map from keys to values. It dereferences to the values, by slot.
#[derive(Debug)]
pub(crate) struct Keyed<V = ()> {
    keys: Groups,
    values: Vec<V>,
    /// The slots that changed since the last snapshot, as flags and as a list.
    is_changed: Vec<bool>,
    changed: Vec<u32>,
    /// The TTL timestamps, if the operator sets any.
    times: Vec<u32>,
    /// An upper bound on the dead keys that are not in `changed`.
    dead_max: usize,
}

impl<V: Default> Keyed<V> {
    pub(crate) fn new(types: &[DataType]) -> Keyed<V> {
        Keyed::with_table(Groups::new(types))
    }

    /// `keys` must be empty.
    pub(crate) fn with_table(keys: Groups) -> Keyed<V> {
        Keyed {
            keys,
            values: Vec::new(),
            is_changed: Vec::new(),
            changed: Vec::new(),
            times: Vec::new(),
            dead_max: 0,
        }
    }

    pub(crate) fn keys(&self) -> &Groups {
        &self.keys
    }

    /// Returns the slot of each row, whose key is in `columns`. A new key gets the default value.
    pub(crate) fn locate(&mut self, batch: &RecordBatch, columns: &[usize]) -> Vec<u32> {
        let mut hashes = Vec::new();
        key::hashes(batch, columns, &mut hashes);
        self.locate_hashed(&columns_of(batch, columns), &hashes)
    }

    /// Like [`Keyed::locate`], for keys whose hashes are known.
    pub(crate) fn locate_hashed(&mut self, keys: &[ArrayRef], hashes: &[u64]) -> Vec<u32> {
        let mut slots = Vec::with_capacity(hashes.len());
        self.keys.slots(keys, hashes, &mut slots);
        self.grow();
        slots
    }

    /// Finds or inserts the key that `slot` has in `other`.
    pub(crate) fn insert_from(&mut self, other: &Keyed<V>, slot: usize) -> u32 {
        let slot = self.keys.insert_from(&other.keys, slot);
        self.grow();
        slot
    }

    /// Reads the key of an entry in a snapshot, and returns its slot.
    pub(crate) fn restore_key(&mut self, reader: &mut Reader<'_>) -> Option<u32> {
        let slot = self.keys.deserialize(reader)?;
        self.grow();
        // The entry may be a deletion.
        self.dead_max += 1;
        Some(slot)
    }

    fn grow(&mut self) {
        let count = self.keys.len();
        if count > self.len() {
            self.dead_max += count - self.len();
            self.values.resize_with(count, V::default);
            self.is_changed.resize(count, false);
        }
    }

    /// Adds a key to the next snapshot. Returns true for its first change since the last one.
    pub(crate) fn mark(&mut self, slot: u32) -> bool {
        let is_first = !std::mem::replace(&mut self.is_changed[slot as usize], true);
        if is_first {
            self.changed.push(slot);
        }
        is_first
    }

    /// Marks many keys, and returns those that were not marked before.
    pub(crate) fn mark_all(&mut self, slots: &[u32]) -> &[u32] {
        let start = self.changed.len();
        if start < self.len() {
            // A branch on each flag would often be mispredicted.
            self.changed.resize(start + slots.len(), 0);
            let added = &mut self.changed[start..];
            let is_changed = &mut self.is_changed[..];
            let mut count = 0;
            for &slot in slots {
                added[count] = slot;
                count += usize::from(!std::mem::replace(&mut is_changed[slot as usize], true));
            }
            self.changed.truncate(start + count);
        }
        &self.changed[start..]
    }

    pub(crate) fn is_changed(&self, slot: u32) -> bool {
        self.is_changed[slot as usize]
    }

    pub(crate) fn changed(&self) -> &[u32] {
        &self.changed
    }

    /// Clears the marks, and returns the slots that had one.
    pub(crate) fn take_changed(&mut self) -> Vec<u32> {
        self.changed
            .iter()
            .for_each(|slot| self.is_changed[*slot as usize] = false);
        self.dead_max += self.changed.len();
        std::mem::take(&mut self.changed)
    }

    /// The TTL timestamp of a key, which is [`DELETED`] until one is set.
    pub(crate) fn time(&self, slot: u32) -> u32 {
        self.times.get(slot as usize).copied().unwrap_or(DELETED)
    }

    pub(crate) fn has_time(&self, slot: u32) -> bool {
        self.time(slot) != DELETED
    }

    /// Returns true if the key had another timestamp.
    pub(crate) fn set_time(&mut self, slot: u32, time: u32) -> bool {
        if self.times.len() <= slot as usize {
            self.times.resize(self.values.len(), DELETED);
        }
        std::mem::replace(&mut self.times[slot as usize], time) != time
    }

    /// Sets a timestamp, and marks the key if it had another one.
    pub(crate) fn touch(&mut self, slot: u32, time: u32) {
        if self.set_time(slot, time) {
            self.mark(slot);
        }
    }

    /// If a scan is due, returns the keys whose TTL has passed, and starts the TTL of those that were stored without one.
    pub(crate) fn expired(&mut self, expiry: Option<&mut Expiry>) -> Vec<u32> {
        let mut expired = Vec::new();
        let Some(expiry) = expiry else { return expired };
        let Some(cutoff) = expiry.cutoff() else { return expired };
        for slot in 0..self.times.len() as u32 {
            match self.time(slot) {
                UNKNOWN => self.touch(slot, expiry.now()),
                time if time != DELETED && time <= cutoff => expired.push(slot),
                _ => {}
            }
        }
        expired
    }

    fn group_of(&self, slot: u32) -> KeyGroup {
        key::group(self.keys.hash(slot as usize))
    }

    /// Clears the marks, and returns the live keys for a base or the changed ones for a delta, sorted by key group.
    pub(crate) fn slots_to_write(&mut self, is_base: bool, is_live: impl Fn(&Self, u32) -> bool) -> Vec<u32> {
        let changed = self.take_changed();
        let group_of = |slot: &u32| self.group_of(*slot);
        if !is_base {
            return sorted_by_group(changed.iter().copied(), group_of);
        }
        drop(changed);
        sorted_by_group((0..self.len() as u32).filter(|slot| is_live(self, *slot)), group_of)
    }

    /// Writes a block for each key group in `slots`. It has `prefix`, and each key followed by what `encode` appends.
    pub(crate) fn write(
        &mut self,
        writer: &mut Writer,
        mut slots: &[u32],
        prefix: &[u8],
        mut encode: impl FnMut(&mut Self, u32, &mut Vec<u8>),
    ) {
        while let Some(&first) = slots.first() {
            let group = self.group_of(first);
            let count = slots.iter().take_while(|slot| self.group_of(**slot) == group).count();
            writer.block(group, |bytes| {
                bytes.extend_from_slice(prefix);
                for &slot in &slots[..count] {
                    self.keys.serialize(slot as usize, bytes);
                    encode(self, slot, bytes);
                }
            });
            slots = &slots[count..];
        }
    }

    /// Writes the format version as the part's header, unless the part is an empty delta.
    pub(crate) fn write_version(&self, writer: &mut Writer, version: u8) {
        if writer.is_base() || !self.changed.is_empty() {
            writer.header(|bytes| bytes.push(version));
        }
    }

    /// Like [`Keyed::compact_unmarked`], but looks at the keys only if enough of them were marked to matter.
    pub(crate) fn compact(&mut self, is_live: impl Fn(&Self, u32) -> bool) -> Option<Compaction> {
        if (self.dead_max + self.changed.len()) * 2 <= self.len() {
            return None;
        }
        self.compact_unmarked(is_live)
    }

    /// Removes the dead keys if they are the majority, and renumbers the others in order. The caller must apply the
    /// result to its own columns. Deletions that a snapshot needs must have been written.
    pub(crate) fn compact_unmarked(&mut self, is_live: impl Fn(&Self, u32) -> bool) -> Option<Compaction> {
        self.dead_max = (0..self.len() as u32).filter(|slot| !is_live(self, *slot)).count();
        if self.dead_max * 2 <= self.len() {
            return None;
        }

        let (keys, compaction) = self.keys.compacted(|slot| is_live(self, slot as u32));
        self.keys = keys;
        self.dead_max = 0;
        compaction.apply(&mut self.values);
        compaction.apply(&mut self.is_changed);
        compaction.apply(&mut self.times);
        compaction.renumber(&mut self.changed);
        Some(compaction)
    }

    /// The approximate memory size, without what the values point to.
    pub(crate) fn bytes(&self) -> usize {
        let bookkeeping = self.is_changed.capacity() + (self.changed.capacity() + self.times.capacity()) * 4;
        self.keys.bytes() + self.values.capacity() * size_of::<V>() + bookkeeping
    }
}

impl<V> Deref for Keyed<V> {
    type Target = [V];

    fn deref(&self) -> &[V] {
        &self.values
    }
}

impl<V> DerefMut for Keyed<V> {
    fn deref_mut(&mut self) -> &mut [V] {
        &mut self.values
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::StringArray;

    use super::*;

    fn locate(keyed: &mut Keyed<u32>, numbers: std::ops::Range<u32>) -> Vec<u32> {
        let keys: ArrayRef = Arc::new(StringArray::from_iter_values(numbers.map(|number| number.to_string())));
        keyed.locate(&RecordBatch::try_from_iter([("k", keys)]).unwrap(), &[0])
    }

    #[test]
    fn a_delta_visits_no_unchanged_key_and_a_compaction_keeps_values_times_and_marks() {
        let mut keyed = Keyed::new(&[DataType::Utf8]);
        for slot in locate(&mut keyed, 0..3_000) {
            keyed[slot as usize] = slot;
            keyed.touch(slot, 100 + slot);
        }
        let base = keyed.slots_to_write(true, Keyed::has_time);
        assert_eq!(base.len(), 3_000);
        assert!(base.is_sorted_by_key(|slot| keyed.group_of(*slot)));
        assert!(keyed.compact(Keyed::has_time).is_none());

        assert_eq!(keyed.mark_all(&[7, 7]), [7]);
        assert_eq!(keyed.slots_to_write(false, |_, _| panic!("a scan")), [7]);
        assert!(keyed.compact(|_, _| panic!("a scan")).is_none());

        (0..1_900).for_each(|slot| keyed.touch(slot, DELETED));
        keyed.mark(2_999);
        assert!(keyed.compact(Keyed::has_time).is_some());
        assert_eq!(locate(&mut keyed, 2_999..3_000), [1_099]);
        assert_eq!(keyed.changed(), [1_099]);
        assert_eq!((keyed[1_099], keyed.time(1_099)), (2_999, 3_099));
    }
}

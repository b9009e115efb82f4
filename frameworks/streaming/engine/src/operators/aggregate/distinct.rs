//! COUNT(DISTINCT) over append-only input.
//!
//! Each group of the GROUP BY has a hash set of its values, in Arrow's row format. The set's table stores one `u64`, a
//! *word*, per value: the value itself if it is short, or otherwise a reference to it. A snapshot has an entry for each
//! value: see [`ChangeLogs`].

use std::fmt;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array};

use super::accumulator::{Accumulator, AccumulatorInput, downcast};
use super::change_log::ChangeLogs;
use crate::batch::DataType;
use crate::key::{hash_bytes, hash_number};
use crate::operators::groups::{RowFormat, canonical_doubles};
use crate::state::codec::{Reader, put_bytes};

pub(super) fn new(argument: Option<&DataType>) -> Box<dyn Accumulator> {
    let descending = false;
    let format = RowFormat::new(argument.cloned().map(|argument| (argument, descending)));
    match argument.and_then(DataType::primitive_width) {
        Some(4) => Box::new(CountDistinct::<FixedWidthSet<4>>::new(format)),
        Some(8) => Box::new(CountDistinct::<FixedWidthSet<8>>::new(format)),
        _ => Box::new(CountDistinct::<VariableWidthSet>::new(format)),
    }
}

/// A hash table of words, with linear probing. Unlike in hashbrown, a lookup costs only one cache miss, which can be
/// prefetched.
#[derive(Debug, Default)]
struct WordTable {
    /// The length is zero or a power of two. The load factor is at most 3/4.
    buckets: Vec<u64>,
    len: usize,
}

const EMPTY: u64 = 0;

impl WordTable {
    /// Loads the first bucket for a hash, which brings it into the CPU cache.
    #[inline]
    fn prefetch(&self, hash: u64) -> u64 {
        let mask = self.buckets.len().wrapping_sub(1);
        self.buckets.get(hash as usize & mask).copied().unwrap_or(EMPTY)
    }

    /// Inserts a word other than [`EMPTY`]. Returns false if an equal word is present.
    #[inline]
    fn insert(&mut self, word: u64, hash_of: impl Fn(u64) -> u64, is_equal: impl Fn(u64) -> bool) -> bool {
        if self.len * 4 >= self.buckets.len() * 3 {
            self.grow(&hash_of);
        }
        let bucket = self.probe(hash_of(word), is_equal);
        let is_new = *bucket == EMPTY;
        if is_new {
            *bucket = word;
            self.len += 1;
        }
        is_new
    }

    /// The bucket with an equal word, or the empty one where it belongs.
    #[inline]
    fn probe(&mut self, hash: u64, is_equal: impl Fn(u64) -> bool) -> &mut u64 {
        let mask = self.buckets.len() - 1;
        let mut index = hash as usize & mask;
        while self.buckets[index] != EMPTY && !is_equal(self.buckets[index]) {
            index = (index + 1) & mask;
        }
        &mut self.buckets[index]
    }

    #[cold]
    fn grow(&mut self, hash_of: impl Fn(u64) -> u64) {
        let larger = vec![EMPTY; (self.buckets.len() * 2).max(4)];
        for word in std::mem::replace(&mut self.buckets, larger) {
            if word != EMPTY {
                *self.probe(hash_of(word), |_| false) = word;
            }
        }
    }
}

/// The distinct values of one group. None of them is NULL.
trait DistinctSet: Default + fmt::Debug + 'static {
    /// The table entry for a value, or `None` if the value has the wrong type.
    fn word(value: &[u8]) -> Option<u64>;
    /// Prefetches the memory that inserting `word` will touch.
    fn prefetch(&self, word: u64) -> u64;
    fn insert(&mut self, word: u64, value: &[u8]);
    fn for_each(&self, visit: impl FnMut(&[u8]));
    fn len(&self) -> usize;
    fn bytes(&self) -> usize;
}

/// In the row format, the first byte of a fixed-width value that is not NULL.
const VALID: u8 = 1;

/// Values of `WIDTH` bytes, stored inline in the table.
#[derive(Debug, Default)]
struct FixedWidthSet<const WIDTH: usize> {
    table: WordTable,
    /// True if the set contains the value whose word equals [`EMPTY`].
    has_empty: bool,
}

impl<const WIDTH: usize> DistinctSet for FixedWidthSet<WIDTH> {
    #[inline]
    fn word(value: &[u8]) -> Option<u64> {
        let mut padded = [0; 8];
        padded[..WIDTH].copy_from_slice(value.strip_prefix(&[VALID]).filter(|bytes| bytes.len() == WIDTH)?);
        Some(u64::from_le_bytes(padded))
    }

    #[inline]
    fn prefetch(&self, word: u64) -> u64 {
        self.table.prefetch(hash_number(word))
    }

    #[inline]
    fn insert(&mut self, word: u64, _: &[u8]) {
        match word {
            EMPTY => self.has_empty = true,
            _ => drop(self.table.insert(word, hash_number, |stored_word| stored_word == word)),
        }
    }

    fn for_each(&self, mut visit: impl FnMut(&[u8])) {
        let words = self.table.buckets.iter().filter(|word| **word != EMPTY);
        let mut value = [VALID; 9];
        for word in words.chain(self.has_empty.then_some(&EMPTY)) {
            value[1..].copy_from_slice(&word.to_le_bytes());
            visit(&value[..=WIDTH]);
        }
    }

    fn len(&self) -> usize {
        self.table.len + usize::from(self.has_empty)
    }

    fn bytes(&self) -> usize {
        self.table.buckets.len() * size_of::<u64>()
    }
}

/// Values of any length. A word has the value's offset in its upper [`OFFSET_BITS`], and a part of its hash in the
/// others.
#[derive(Debug, Default)]
struct VariableWidthSet {
    table: WordTable,
    /// The values, each prefixed with its length.
    buffer: Vec<u8>,
}

/// Enough for 64 GiB in one group.
const OFFSET_BITS: u32 = 36;
const HASH_BITS: u32 = u64::BITS - OFFSET_BITS;
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;

fn hash_of_string(word: u64) -> u64 {
    hash_number(word & HASH_MASK)
}

impl DistinctSet for VariableWidthSet {
    #[inline]
    fn word(value: &[u8]) -> Option<u64> {
        Some((hash_bytes(value) & HASH_MASK).max(EMPTY + 1))
    }

    #[inline]
    fn prefetch(&self, word: u64) -> u64 {
        self.table.prefetch(hash_of_string(word)) ^ u64::from(self.buffer.last().copied().unwrap_or(0))
    }

    #[inline]
    fn insert(&mut self, word: u64, value: &[u8]) {
        let offset = self.buffer.len() as u64;
        assert!(
            offset >> OFFSET_BITS == 0,
            "the distinct values of a group exceed 64 GiB"
        );
        let stored = |stored_word: u64| Reader(&self.buffer[(stored_word >> HASH_BITS) as usize..]).bytes();
        let is_equal = |stored_word: u64| stored_word & HASH_MASK == word && stored(stored_word) == Some(value);
        if self.table.insert(offset << HASH_BITS | word, hash_of_string, is_equal) {
            put_bytes(&mut self.buffer, value);
        }
    }

    fn for_each(&self, visit: impl FnMut(&[u8])) {
        let mut reader = Reader(&self.buffer);
        std::iter::from_fn(|| reader.bytes()).for_each(visit);
    }

    fn len(&self) -> usize {
        self.table.len
    }

    fn bytes(&self) -> usize {
        self.table.buckets.len() * size_of::<u64>() + self.buffer.capacity()
    }
}

#[derive(Debug)]
struct CountDistinct<S> {
    format: RowFormat,
    sets: Vec<S>,
    changes: ChangeLogs,
}

impl<S: DistinctSet> CountDistinct<S> {
    fn new(format: RowFormat) -> Self {
        CountDistinct {
            format,
            sets: Vec::new(),
            changes: ChangeLogs::default(),
        }
    }

    #[inline]
    fn insert(&mut self, slot: usize, word: u64, value: &[u8]) {
        let set = &mut self.sets[slot];
        let len = set.len();
        set.insert(word, value);
        if set.len() > len {
            self.changes.record(slot, |bytes| put_bytes(bytes, value));
        }
    }
}

const PREFETCHED_ROWS: usize = 128;
const TYPE_INVARIANT: &str = "the values have the planned type";

impl<S: DistinctSet> Accumulator for CountDistinct<S> {
    fn resize(&mut self, groups: usize) {
        self.sets.resize_with(groups, S::default);
        self.changes.truncate(groups);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = self.format.rows(&[canonical_doubles(argument)]);
        let mut words = Vec::with_capacity(slots.len());
        rows.for_each(slots, |row, slot| {
            let value = values.row(row).data();
            words.push((slot, S::word(value).expect(TYPE_INVARIANT), value));
        });
        for words in words.chunks(PREFETCHED_ROWS) {
            // Prefetch: no branch depends on these loads, so their cache misses overlap.
            let prefetched = words.iter().map(|&(slot, word, _)| self.sets[slot].prefetch(word));
            std::hint::black_box(prefetched.fold(0, u64::wrapping_add));
            for &(slot, word, value) in words {
                self.insert(slot, word, value);
            }
        }
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let other = &downcast::<Self>(accumulator).sets[from];
        other.for_each(|value| self.insert(slot, S::word(value).expect(TYPE_INVARIANT), value));
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let counts = slots.iter().map(|&slot| self.sets[slot as usize].len() as i64);
        Arc::new(Int64Array::from_iter_values(counts))
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&(self.sets[slot].len() as u32).to_le_bytes());
        self.sets[slot].for_each(|value| put_bytes(bytes, value));
    }

    fn snapshot(&mut self, slot: usize, is_base: bool, bytes: &mut Vec<u8>) {
        if !self.changes.snapshot(slot, self.sets[slot].len(), is_base, bytes) {
            self.serialize(slot, bytes);
        }
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        for _ in 0..self.changes.restore(slot, reader, || self.sets[slot] = S::default())? {
            let value = reader.bytes()?;
            self.insert(slot, S::word(value)?, value);
        }
        Some(())
    }

    fn bytes(&self) -> usize {
        self.sets.capacity() * size_of::<S>() + self.sets.iter().map(S::bytes).sum::<usize>() + self.changes.bytes()
    }

    fn stored_values(&self) -> u64 {
        self.sets.iter().map(|set| set.len() as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::{Int32Array, StringArray};

    use super::*;

    #[test]
    fn counts_survive_growth_merges_and_snapshots() {
        // The least integer is stored as the word of an empty bucket.
        let numbers = || (0..6_000).map(|number| number % 3_000).chain([i32::MIN, i32::MIN]);
        let wide = |number: i32| if number == i32::MIN { i64::MIN } else { number.into() };
        let columns: [ArrayRef; 3] = [
            Arc::new(Int32Array::from_iter_values(numbers())),
            Arc::new(Int64Array::from_iter_values(numbers().map(wide))),
            Arc::new(StringArray::from_iter_values(
                numbers().map(|number| number.to_string()),
            )),
        ];
        for column in &columns {
            let [mut first, mut second] = [(); 2].map(|()| new(Some(column.data_type())));
            first.resize(2);
            second.resize(1);
            let rows = AccumulatorInput::unfiltered(Some(column));
            first.update(&(0..6_002).map(|row| row % 2).collect::<Vec<_>>(), &rows);
            assert_eq!(*first.finish(&[0, 1]), Int64Array::from(vec![1_501, 1_501]));
            let mut bytes = Vec::new();
            first.serialize(0, &mut bytes);
            second.deserialize(0, &mut Reader(&bytes)).unwrap();
            second.merge(0, &*first, 1);
            assert_eq!(*second.finish(&[0]), Int64Array::from(vec![3_001]));
        }
    }
}

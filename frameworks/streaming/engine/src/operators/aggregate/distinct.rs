//! COUNT(DISTINCT) over append-only input.
//!
//! Values are compared and stored in Arrow's row format. A snapshot has the number of values of each group, and then the values.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::accumulator::{Accumulator, Rows, other};
use crate::batch::DataType;
use crate::key::{hash_bytes, hash_number};
use crate::operators::groups::{RowFormat, canonical_doubles};
use crate::state::codec::{Reader, put_bytes};

/// An accumulator for an argument of this type.
pub(super) fn new(argument: Option<&DataType>) -> Box<dyn Accumulator> {
    let format = RowFormat::new(argument.cloned().map(|argument| (argument, false)));
    match argument.and_then(DataType::primitive_width) {
        Some(4) => Box::new(CountDistinct::<Words<4>>::new(format)),
        Some(8) => Box::new(CountDistinct::<Words<8>>::new(format)),
        _ => Box::new(CountDistinct::<Strings>::new(format)),
    }
}

/// The distinct values of one group. None of them is NULL.
trait Set: Default + fmt::Debug + 'static {
    /// Adds a value. Returns `None` if it is not of the set's type.
    fn insert(&mut self, value: &[u8]) -> Option<()>;
    fn for_each(&self, visit: impl FnMut(&[u8]));
    fn len(&self) -> usize;
    fn bytes(&self) -> usize;
}

/// The first byte of a value of fixed width that is not NULL.
const VALID: u8 = 1;

/// Values of `WIDTH` bytes, which the table holds itself.
#[derive(Debug, Default)]
struct Words<const WIDTH: usize>(HashTable<[u8; WIDTH]>);

fn hash_word<const WIDTH: usize>(word: &[u8; WIDTH]) -> u64 {
    let mut padded = [0; 8];
    padded[..WIDTH].copy_from_slice(word);
    hash_number(u64::from_le_bytes(padded))
}

impl<const WIDTH: usize> Set for Words<WIDTH> {
    #[inline]
    fn insert(&mut self, value: &[u8]) -> Option<()> {
        let word: [u8; WIDTH] = value.strip_prefix(&[VALID])?.try_into().ok()?;
        let entry = self.0.entry(hash_word(&word), |known| *known == word, hash_word);
        entry.or_insert(word);
        Some(())
    }

    fn for_each(&self, mut visit: impl FnMut(&[u8])) {
        let mut value = [VALID; 9];
        for word in &self.0 {
            value[1..=WIDTH].copy_from_slice(word);
            visit(&value[..=WIDTH]);
        }
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn bytes(&self) -> usize {
        self.0.allocation_size()
    }
}

/// Values of any length, in one buffer.
#[derive(Debug, Default)]
struct Strings {
    /// The hash of each value, and its offset in the buffer.
    table: HashTable<(u64, usize)>,
    /// Each value behind its length.
    buffer: Vec<u8>,
}

impl Set for Strings {
    #[inline]
    fn insert(&mut self, value: &[u8]) -> Option<()> {
        let hash = hash_bytes(value);
        let is_equal =
            |&(known, offset): &(u64, usize)| known == hash && Reader(&self.buffer[offset..]).bytes() == Some(value);
        if let Entry::Vacant(entry) = self.table.entry(hash, is_equal, |(hash, _)| *hash) {
            entry.insert((hash, self.buffer.len()));
            put_bytes(&mut self.buffer, value);
        }
        Some(())
    }

    fn for_each(&self, visit: impl FnMut(&[u8])) {
        let mut reader = Reader(&self.buffer);
        std::iter::from_fn(|| reader.bytes()).for_each(visit);
    }

    fn len(&self) -> usize {
        self.table.len()
    }

    fn bytes(&self) -> usize {
        self.table.allocation_size() + self.buffer.capacity()
    }
}

#[derive(Debug)]
struct CountDistinct<S> {
    format: RowFormat,
    sets: Vec<S>,
}

impl<S: Set> CountDistinct<S> {
    fn new(format: RowFormat) -> Self {
        CountDistinct {
            format,
            sets: Vec::new(),
        }
    }
}

const PLANNED: &str = "the values are of the planned type";

impl<S: Set> Accumulator for CountDistinct<S> {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn resize(&mut self, groups: usize) {
        self.sets.resize_with(groups, S::default);
    }

    fn update(&mut self, slots: &[u32], rows: &Rows<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = self.format.rows(&[canonical_doubles(argument)]);
        rows.each(slots, |row, slot| {
            self.sets[slot].insert(values.row(row).data()).expect(PLANNED);
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let set = &mut self.sets[slot];
        other::<Self>(accumulator).sets[from].for_each(|value| set.insert(value).expect(PLANNED));
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let counts = slots.iter().map(|&slot| self.sets[slot as usize].len() as i64);
        Arc::new(Int64Array::from_iter_values(counts))
    }

    fn put(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&(self.sets[slot].len() as u32).to_le_bytes());
        self.sets[slot].for_each(|value| put_bytes(bytes, value));
    }

    fn get(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let set = &mut self.sets[slot];
        *set = S::default();
        (0..reader.u32()?).try_for_each(|_| set.insert(reader.bytes()?))
    }

    fn bytes(&self) -> usize {
        self.sets.capacity() * size_of::<S>() + self.sets.iter().map(S::bytes).sum::<usize>()
    }

    fn values_kept(&self) -> u64 {
        self.sets.iter().map(|set| set.len() as u64).sum()
    }
}

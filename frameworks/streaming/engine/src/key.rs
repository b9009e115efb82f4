//! Key hashing and partitioning: the hash of a row's key selects one of 4,096 key groups, and each worker owns a range
//! of them.
//!
//! State is stored by key group, so that a job can be rescaled. Hashes must therefore be the same on every machine and
//! in every version.

use std::ops::Range;

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, Decimal128Type, Float64Type, Int32Type, Int64Type, Time64MicrosecondType};
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, PrimitiveArray};

use crate::batch::{DataType, RecordBatch, TIME, TimeUnit};
use crate::timestamp;

/// The number of key groups.
pub const KEY_GROUPS: usize = 4_096;

/// A key group: less than [`KEY_GROUPS`].
pub type KeyGroup = u16;

/// The hash of a NULL value.
pub(crate) const NULL: u64 = 0x6e75_6c6c_6e75_6c6c;

/// Returns the key group of a hash: its highest bits, which leaves the lowest for hash tables.
pub fn group(hash: u64) -> KeyGroup {
    (hash >> 52) as KeyGroup
}

/// Returns the index of the worker that owns a key group, among `peers` workers.
pub fn owner(group: KeyGroup, peers: usize) -> usize {
    usize::from(group) * peers / KEY_GROUPS
}

/// Returns the key groups that worker `index` of `peers` workers owns.
pub fn owned(index: usize, peers: usize) -> Range<usize> {
    let first = |index: usize| (index * KEY_GROUPS).div_ceil(peers);
    first(index)..first(index + 1)
}

/// Mixes the bits of a number (the finalizer of splitmix64).
#[inline]
pub fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// The hash of a key that is one number.
#[inline]
pub fn hash_number(number: u64) -> u64 {
    mix(number.wrapping_add(0x9e37_79b9_7f4a_7c15))
}

/// The hash of bytes.
#[inline]
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut hash = bytes.len() as u64 ^ 0x5bd1_e995_9d1b_a3c7;
    for word in words {
        hash = (hash ^ u64::from_le_bytes(*word))
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(29);
    }
    // The rest as a little-endian number. A copy of variable length would take longer than the hash.
    let last = match bytes.last_chunk::<8>() {
        Some(word) => u64::from_le_bytes(*word).unbounded_shr(64 - 8 * rest.len() as u32),
        None => rest.iter().rfold(0, |last, byte| last << 8 | u64::from(*byte)),
    };
    mix((hash ^ last).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Hashes the key columns of each row. Without columns, all rows have the same hash.
pub fn hashes(batch: &RecordBatch, columns: &[usize], hashes: &mut Vec<u64>) {
    let columns = columns.iter().map(|&column| batch.column(column));
    hash_columns(columns, batch.num_rows(), hashes);
}

/// Like [`hashes`], for separate columns.
pub(crate) fn hashes_of(columns: &[ArrayRef], rows: usize, hashes: &mut Vec<u64>) {
    hash_columns(columns.iter(), rows, hashes);
}

fn hash_columns<'a>(columns: impl Iterator<Item = &'a ArrayRef>, rows: usize, hashes: &mut Vec<u64>) {
    hashes.clear();
    hashes.resize(rows, 0);
    for (index, column) in columns.enumerate() {
        hash_column(column, index > 0, hashes);
    }
}

pub(crate) fn can_be_key(data_type: &DataType) -> bool {
    matches!(
        data_type,
        DataType::Boolean
            | DataType::Int32
            | DataType::Int64
            | DataType::Date32
            | DataType::Float64
            | DataType::Utf8
            | DataType::Binary
            | &TIME
            | DataType::Decimal128(..)
    ) || matches!(
        data_type,
        DataType::Timestamp(TimeUnit::Millisecond | TimeUnit::Microsecond, _)
    )
}

#[inline]
fn hash_values<T>(values: impl Iterator<Item = Option<T>>, combine: bool, hashes: &mut [u64], hash: impl Fn(T) -> u64) {
    for (value, row) in values.zip(hashes) {
        let next = value.map_or(NULL, &hash);
        *row = if combine { mix(row.rotate_left(21) ^ next) } else { next };
    }
}

/// With `combine`, mixes the column into the hashes of the preceding key columns.
fn hash_column(array: &dyn Array, combine: bool, hashes: &mut [u64]) {
    match array.data_type() {
        DataType::Int64 => hash_primitives::<Int64Type>(array.as_primitive(), combine, hashes, |value| value as u64),
        DataType::Timestamp(TimeUnit::Millisecond | TimeUnit::Microsecond, _) => {
            hash_primitives(&timestamp::counts(array), combine, hashes, |value| value as u64);
        }
        &TIME => hash_primitives::<Time64MicrosecondType>(array.as_primitive(), combine, hashes, |value| value as u64),
        DataType::Date32 => {
            hash_primitives::<Date32Type>(array.as_primitive(), combine, hashes, |value| value as i64 as u64)
        }
        DataType::Int32 => {
            hash_primitives::<Int32Type>(array.as_primitive(), combine, hashes, |value| value as i64 as u64)
        }
        // Both zeros hash alike, and so do all NaNs.
        DataType::Float64 => hash_primitives::<Float64Type>(array.as_primitive(), combine, hashes, |value| {
            if value == 0.0 {
                0
            } else if value.is_nan() {
                f64::NAN.to_bits()
            } else {
                value.to_bits()
            }
        }),
        DataType::Decimal128(..) => hash_primitives::<Decimal128Type>(array.as_primitive(), combine, hashes, |value| {
            value as u64 ^ ((value >> 64) as u64).rotate_left(32)
        }),
        DataType::Boolean => {
            let values = array.as_boolean().iter();
            hash_values(values, combine, hashes, |value| hash_number(u64::from(value)));
        }
        DataType::Utf8 => {
            let values = array.as_string::<i32>().iter();
            hash_values(values, combine, hashes, |value| hash_bytes(value.as_bytes()));
        }
        DataType::Binary => hash_values(array.as_binary::<i32>().iter(), combine, hashes, hash_bytes),
        other => panic!("{other} is not a supported key type"),
    }
}

fn hash_primitives<T: ArrowPrimitiveType>(
    array: &PrimitiveArray<T>,
    combine: bool,
    hashes: &mut [u64],
    bits: impl Fn(T::Native) -> u64,
) {
    if array.null_count() == 0 && !combine {
        for (hash, &value) in hashes.iter_mut().zip(array.values()) {
            *hash = hash_number(bits(value));
        }
        return;
    }
    hash_values(array.iter(), combine, hashes, |value| hash_number(bits(value)));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{Float64Array, Int64Array, StringArray};

    use super::*;

    #[test]
    fn every_group_has_one_owner_and_each_owns_a_range() {
        for peers in 1..40 {
            let owners: Vec<_> = (0..KEY_GROUPS).map(|group| owner(group as KeyGroup, peers)).collect();
            for index in 0..peers {
                assert!(
                    owned(index, peers).all(|group| owners[group] == index),
                    "{index} of {peers}"
                );
            }
            assert_eq!(
                (0..peers).map(|index| owned(index, peers).len()).sum::<usize>(),
                KEY_GROUPS
            );
        }
    }

    #[test]
    fn hashes_are_stable_across_releases() {
        let columns: [(&str, ArrayRef); 3] = [
            ("n", Arc::new(Int64Array::from(vec![Some(7), None]))),
            ("w", Arc::new(StringArray::from(vec!["a word", "another word"]))),
            ("f", Arc::new(Float64Array::from(vec![0.0, -0.0]))),
        ];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let mut found = Vec::new();
        hashes(&batch, &[0, 1], &mut found);
        assert_eq!(found, [HASHED.0, HASHED.1]);
        hashes(&batch, &[2], &mut found);
        assert_eq!(found[0], found[1]);
    }

    #[test]
    fn the_last_bytes_of_a_text_are_hashed_as_a_word_padded_with_zeros() {
        let bytes: Vec<u8> = (200..=230).collect();
        for length in 0..bytes.len() {
            let mut padded = bytes[..length].to_vec();
            padded.resize(length / 8 * 8 + 8, 0);
            let words = padded.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word));
            let step = |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
            let hash = words.fold(length as u64 ^ 0x5bd1_e995_9d1b_a3c7, step);
            assert_eq!(hash_bytes(&bytes[..length]), mix(hash.rotate_right(29)), "{length}");
        }
    }

    const HASHED: (u64, u64) = (6_315_244_212_012_884_207, 12_248_910_674_301_624_067);
}

//! The removal of repeated short texts from a key column, so that each is encoded and looked up only once in a batch.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, UInt32Array};
use arrow_select::take::take;

/// The entries of the direct-mapped cache of recent texts.
const CACHE_ENTRIES: usize = 1_024;
/// The bytes of a text that fit into a number together with its length.
const PACKED_BYTES_MAX: usize = 15;
/// Stands for a longer text, and for an empty cache entry.
const NOT_PACKED: u128 = u128::MAX;

/// A key column in order of first appearance. Long texts, and those that share a cache entry, may still repeat.
#[derive(Debug)]
pub(super) struct DistinctTexts {
    pub(super) keys: [ArrayRef; 1],
    pub(super) hashes: Vec<u64>,
    /// The index in `keys` of each original row.
    pub(super) indexes: Vec<u32>,
}

impl DistinctTexts {
    /// Returns `None` unless the key is one column of mostly short texts without NULL.
    pub(super) fn of(keys: &[ArrayRef], hashes: &[u64]) -> Option<DistinctTexts> {
        let [column] = keys else { return None };
        let texts = column.as_string_opt::<i32>()?;
        let (offsets, bytes) = (texts.value_offsets(), texts.value_data());
        let total = (offsets[texts.len()] - offsets[0]) as usize;
        if texts.len() < CACHE_ENTRIES / 4 || texts.null_count() > 0 || total > texts.len() * PACKED_BYTES_MAX {
            return None;
        }
        let mut cache = vec![(NOT_PACKED, 0); CACHE_ENTRIES];
        let mut rows: Vec<u32> = Vec::new();
        let index_of = |(row, (bounds, hash)): (u32, (&[i32], &u64))| {
            let text = pack(&bytes[bounds[0] as usize..], (bounds[1] - bounds[0]) as usize);
            let entry = &mut cache[*hash as usize % CACHE_ENTRIES];
            if entry.0 != text || text == NOT_PACKED {
                *entry = (text, rows.len() as u32);
                rows.push(row);
            }
            entry.1
        };
        let indexes = (0..).zip(offsets.windows(2).zip(hashes)).map(index_of).collect();
        Some(DistinctTexts {
            hashes: rows.iter().map(|row| hashes[*row as usize]).collect(),
            keys: [take(column, &UInt32Array::from(rows), None).ok()?],
            indexes,
        })
    }
}

/// Packs the first `length` bytes, and that length, into one number.
fn pack(bytes: &[u8], length: usize) -> u128 {
    match bytes.first_chunk::<16>() {
        Some(word) if length <= PACKED_BYTES_MAX => {
            let text = u128::from_le_bytes(*word) & ((1 << (8 * length)) - 1);
            text << 8 | length as u128
        }
        _ => NOT_PACKED,
    }
}

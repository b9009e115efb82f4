//! Indexes over a join side whose input has ended. A probe of a large side mostly waits for memory, so they replace
//! several cache misses for each row by one.

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use arrow_array::{ArrayRef, RecordBatch, UInt16Array};
use arrow_select::take::take;

use crate::batch::{DataType, ROWS_MAX};
use crate::key;
use crate::operators::groups::Groups;

/// A smaller side fits into the CPU's caches as it is.
const ROWS_MIN: usize = ROWS_MAX;
/// A direct index has at most this many entries for each row. Each worker has only its share of a range of keys.
const ENTRIES_PER_ROW_MAX: usize = 16;
/// A column gets a dictionary if it has at most this many distinct values.
const DICTIONARY_VALUES_MAX: usize = 4_096;
/// An entry of a direct index without a row. Row numbers start after it.
const NO_ROW: u32 = 0;

#[derive(Debug)]
pub(super) struct Sealed {
    /// The number of the first row.
    first: u32,
    direct: Option<DirectIndex>,
    dictionaries: Vec<Option<Dictionary>>,
}

/// The row number of each key, for unique integer keys in a narrow range.
#[derive(Debug)]
struct DirectIndex {
    min: i64,
    rows: Vec<u32>,
}

/// A text column with few distinct values.
#[derive(Debug)]
struct Dictionary {
    codes: Vec<u16>,
    values: ArrayRef,
}

impl Sealed {
    /// Indexes all rows of a side, which are numbered from `first`. `key` is the join key, if it is one column.
    pub(super) fn new(first: u32, rows: &RecordBatch, key: Option<usize>) -> Option<Sealed> {
        (rows.num_rows() >= ROWS_MIN).then(|| Sealed {
            first,
            direct: key.and_then(|key| DirectIndex::new(first, rows.column(key))),
            dictionaries: rows.columns().iter().map(Dictionary::new).collect(),
        })
    }

    /// Appends the index of each key that has a row, with that row's number. Returns false without a direct index.
    pub(super) fn find(&self, keys: &ArrayRef, matches: &mut Vec<(u32, u32)>) -> bool {
        let (Some(DirectIndex { min, rows }), Some(keys)) = (&self.direct, integers(keys)) else {
            return false;
        };
        // The last entry is empty, and stands for all keys outside the range.
        let entry = |key: &i64| (key.wrapping_sub(*min) as u64).min(rows.len() as u64 - 1) as usize;
        matches.extend((0..).zip(keys.iter().map(|key| rows[entry(key)])));
        matches.retain(|(_, row)| *row != NO_ROW);
        true
    }

    /// Gathers a column that has a dictionary.
    pub(super) fn column(&self, column: usize, rows: impl Iterator<Item = u32>) -> Option<ArrayRef> {
        let Dictionary { codes, values } = self.dictionaries[column].as_ref()?;
        let codes = UInt16Array::from_iter_values(rows.map(|row| codes[(row - self.first) as usize]));
        Some(take(values, &codes, None).expect("each code has a value"))
    }

    pub(super) fn bytes(&self) -> usize {
        let dictionaries = self.dictionaries.iter().flatten();
        let dictionaries =
            dictionaries.map(|column| size_of_val(&*column.codes) + column.values.get_array_memory_size());
        dictionaries.sum::<usize>() + self.direct.as_ref().map_or(0, |direct| size_of_val(&*direct.rows))
    }
}

fn integers(keys: &ArrayRef) -> Option<arrow_buffer::ScalarBuffer<i64>> {
    match keys.data_type() {
        DataType::Int64 => Some(keys.as_primitive::<Int64Type>().values().clone()),
        DataType::Int32 => {
            let values = keys.as_primitive::<Int32Type>().values().iter();
            Some(values.map(|key| i64::from(*key)).collect())
        }
        _ => None,
    }
}

impl DirectIndex {
    fn new(first: u32, keys: &ArrayRef) -> Option<DirectIndex> {
        let keys = integers(keys)?;
        let (min, max) = (*keys.iter().min()?, *keys.iter().max()?);
        if max.abs_diff(min) >= (keys.len() * ENTRIES_PER_ROW_MAX) as u64 {
            return None;
        }
        let mut rows = vec![NO_ROW; max.abs_diff(min) as usize + 2];
        for (row, key) in (first..).zip(&keys) {
            if std::mem::replace(&mut rows[key.abs_diff(min) as usize], row) != NO_ROW {
                return None;
            }
        }
        Some(DirectIndex { min, rows })
    }
}

impl Dictionary {
    fn new(column: &ArrayRef) -> Option<Dictionary> {
        column.as_string_opt::<i32>()?;
        let mut groups = Groups::new(&[DataType::Utf8]);
        let (mut codes, mut hashes, mut slots) = (Vec::new(), Vec::new(), Vec::new());
        for start in (0..column.len()).step_by(ROWS_MAX) {
            let values = [column.slice(start, ROWS_MAX.min(column.len() - start))];
            key::hashes_of(&values, values[0].len(), &mut hashes);
            groups.slots(&values, &hashes, &mut slots);
            if groups.len() > DICTIONARY_VALUES_MAX {
                return None;
            }
            codes.extend(slots.iter().map(|slot| *slot as u16));
        }
        let all: Vec<u32> = (0..groups.len() as u32).collect();
        let values = groups.columns(&all).pop()?;
        Some(Dictionary { codes, values })
    }
}

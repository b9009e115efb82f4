//! The sorted rows of each partition of a top-N: only the first N, or all if rows can be retracted.

use std::collections::BTreeMap;

/// Rows in the row format, whose bytes sort in the requested order.
#[derive(Debug)]
pub(super) enum SortedPartitions {
    /// Only the first `most` rows.
    First {
        most: usize,
        rows: Vec<Vec<Box<[u8]>>>,
        bytes: usize,
    },
    /// All rows with their multiplicity, which can be negative within an epoch.
    All {
        rows: Vec<BTreeMap<Box<[u8]>, i32>>,
        count: usize,
        bytes: usize,
    },
}

impl SortedPartitions {
    pub(super) fn first(most: usize) -> SortedPartitions {
        SortedPartitions::First {
            most,
            rows: Vec::new(),
            bytes: 0,
        }
    }

    pub(super) fn all() -> SortedPartitions {
        SortedPartitions::All {
            rows: Vec::new(),
            count: 0,
            bytes: 0,
        }
    }

    pub(super) fn resize(&mut self, partitions: usize) {
        match self {
            SortedPartitions::First { rows, .. } => rows.resize_with(partitions, Vec::new),
            SortedPartitions::All { rows, .. } => rows.resize_with(partitions, BTreeMap::new),
        }
    }

    /// Returns true if adding `row` may change the first rows of its partition.
    pub(super) fn wants(&self, slot: usize, row: &[u8]) -> bool {
        match self {
            SortedPartitions::First { most, rows, .. } => {
                let rows = &rows[slot];
                rows.len() < *most || rows.last().is_some_and(|last| &**last > row)
            }
            SortedPartitions::All { .. } => true,
        }
    }

    /// Adds `more` to the count of a row. For `First`, `more` is 1 and [`SortedPartitions::wants`] must hold.
    pub(super) fn add(&mut self, slot: usize, row: &[u8], more: i32) {
        match self {
            SortedPartitions::First { most, rows, bytes } => {
                let rows = &mut rows[slot];
                if rows.len() == *most
                    && let Some(last) = rows.pop()
                {
                    *bytes -= last.len();
                }
                *bytes += row.len();
                let place = rows.partition_point(|other| &**other <= row);
                rows.insert(place, row.into());
            }
            SortedPartitions::All { rows, count, bytes } => match rows[slot].get_mut(row) {
                Some(times) => {
                    *times += more;
                    if *times == 0 {
                        rows[slot].remove(row);
                        *bytes -= row.len();
                        *count -= 1;
                    }
                }
                None => {
                    rows[slot].insert(row.into(), more);
                    *bytes += row.len();
                    *count += 1;
                }
            },
        }
    }

    /// Replaces all rows of a partition by `row`.
    pub(super) fn replace(&mut self, slot: usize, row: Option<&[u8]>) {
        if let SortedPartitions::First { rows, bytes, .. } = self {
            let rows = &mut rows[slot];
            *bytes -= rows.iter().map(|row| row.len()).sum::<usize>();
            rows.clear();
            *bytes += row.map_or(0, <[u8]>::len);
            rows.extend(row.map(Into::into));
        }
    }

    pub(super) fn times(&self, slot: usize, row: &[u8]) -> i32 {
        match self {
            SortedPartitions::First { rows, .. } => rows[slot].iter().filter(|known| ***known == *row).count() as i32,
            SortedPartitions::All { rows, .. } => rows[slot].get(row).copied().unwrap_or(0),
        }
    }

    /// The first `most` rows of a partition.
    pub(super) fn leading(&self, slot: usize, most: usize) -> Vec<&[u8]> {
        match self {
            SortedPartitions::First { rows, .. } => rows[slot].iter().take(most).map(|row| &**row).collect(),
            SortedPartitions::All { rows, .. } => {
                let each = rows[slot].iter();
                let each = each.flat_map(|(row, times)| std::iter::repeat_n(&**row, (*times).max(0) as usize));
                each.take(most).collect()
            }
        }
    }

    /// All rows, with their partition and multiplicity.
    pub(super) fn rows(&self) -> Vec<(u32, &[u8], i32)> {
        match self {
            SortedPartitions::First { rows, .. } => {
                let each = (0..).zip(rows);
                each.flat_map(|(slot, rows)| rows.iter().map(move |row| (slot, &**row, 1)))
                    .collect()
            }
            SortedPartitions::All { rows, .. } => {
                let each = (0..).zip(rows);
                each.flat_map(|(slot, rows)| rows.iter().map(move |(row, times)| (slot, &**row, *times)))
                    .collect()
            }
        }
    }

    /// The approximate memory size.
    pub(super) fn bytes(&self) -> usize {
        match self {
            SortedPartitions::First { rows, bytes, .. } => {
                let places: usize = rows.iter().map(Vec::capacity).sum();
                rows.capacity() * 24 + places * 16 + bytes
            }
            SortedPartitions::All { rows, count, bytes } => rows.capacity() * 24 + count * 32 + bytes,
        }
    }
}

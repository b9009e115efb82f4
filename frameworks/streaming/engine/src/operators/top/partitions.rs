//! The sorted rows of each partition of a top-N: only the first N, or all rows if rows can be retracted. A partition is
//! identified by its *slot*, the index (0, 1, 2, …) assigned to its key.

use std::collections::BTreeMap;

use crate::operators::groups::Compaction;

/// The rows of each partition, encoded so that their bytes sort in the requested order.
#[derive(Debug)]
pub(super) enum SortedPartitions {
    /// Only the first `limit` rows.
    First {
        limit: usize,
        rows: Vec<Vec<Box<[u8]>>>,
        bytes: usize,
    },
    /// All rows, each with its multiplicity: insertions minus retractions. It is temporarily negative if a retraction
    /// arrives before its insertion.
    All {
        rows: Vec<BTreeMap<Box<[u8]>, i32>>,
        count: usize,
        bytes: usize,
    },
}

impl SortedPartitions {
    pub(super) fn first(limit: usize) -> SortedPartitions {
        SortedPartitions::First {
            limit,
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

    pub(super) fn compact(&mut self, compaction: &Compaction) {
        match self {
            SortedPartitions::First { rows, .. } => compaction.apply(rows),
            SortedPartitions::All { rows, .. } => compaction.apply(rows),
        }
    }

    /// The number of stored rows of a partition.
    pub(super) fn len(&self, slot: usize) -> usize {
        match self {
            SortedPartitions::First { rows, .. } => rows[slot].len(),
            SortedPartitions::All { rows, .. } => rows[slot].len(),
        }
    }

    /// Returns true if adding `row` may change the first rows of its partition.
    pub(super) fn admits(&self, slot: usize, row: &[u8]) -> bool {
        match self {
            SortedPartitions::First { limit, rows, .. } => {
                let rows = &rows[slot];
                rows.len() < *limit || rows.last().is_some_and(|last| &**last > row)
            }
            SortedPartitions::All { .. } => true,
        }
    }

    /// Adds `delta` to the count of a row. For `First`, `delta` is 1 and [`SortedPartitions::admits`] must hold.
    pub(super) fn add(&mut self, slot: usize, row: &[u8], delta: i32) {
        match self {
            SortedPartitions::First { limit, rows, bytes } => {
                let rows = &mut rows[slot];
                if rows.len() == *limit
                    && let Some(last) = rows.pop()
                {
                    *bytes -= last.len();
                }
                *bytes += row.len();
                let index = rows.partition_point(|other| &**other <= row);
                rows.insert(index, row.into());
            }
            SortedPartitions::All { rows, count, bytes } => match rows[slot].get_mut(row) {
                Some(multiplicity) => {
                    *multiplicity += delta;
                    if *multiplicity == 0 {
                        rows[slot].remove(row);
                        *bytes -= row.len();
                        *count -= 1;
                        if rows[slot].is_empty() {
                            // An emptied tree keeps its first node.
                            rows[slot] = BTreeMap::new();
                        }
                    }
                }
                None => {
                    rows[slot].insert(row.into(), delta);
                    *bytes += row.len();
                    *count += 1;
                }
            },
        }
    }

    /// Removes all rows of a partition of append-only input.
    pub(super) fn clear(&mut self, slot: usize) {
        if let SortedPartitions::First { rows, bytes, .. } = self {
            *bytes -= std::mem::take(&mut rows[slot])
                .iter()
                .map(|row| row.len())
                .sum::<usize>();
        }
    }

    pub(super) fn multiplicity(&self, slot: usize, row: &[u8]) -> i32 {
        match self {
            SortedPartitions::First { rows, .. } => rows[slot].iter().filter(|stored| ***stored == *row).count() as i32,
            SortedPartitions::All { rows, .. } => rows[slot].get(row).copied().unwrap_or(0),
        }
    }

    /// The first `limit` rows of a partition.
    pub(super) fn first_rows(&self, slot: usize, limit: usize) -> Vec<&[u8]> {
        match self {
            SortedPartitions::First { rows, .. } => rows[slot].iter().take(limit).map(|row| &**row).collect(),
            SortedPartitions::All { rows, .. } => {
                let entries = rows[slot].iter();
                let entries = entries
                    .flat_map(|(row, multiplicity)| std::iter::repeat_n(&**row, (*multiplicity).max(0) as usize));
                entries.take(limit).collect()
            }
        }
    }

    /// All rows, with their partition and multiplicity.
    pub(super) fn rows(&self) -> Vec<(u32, &[u8], i32)> {
        match self {
            SortedPartitions::First { rows, .. } => {
                let entries = (0..).zip(rows);
                entries
                    .flat_map(|(slot, rows)| rows.iter().map(move |row| (slot, &**row, 1)))
                    .collect()
            }
            SortedPartitions::All { rows, .. } => {
                let entries = (0..).zip(rows);
                entries
                    .flat_map(|(slot, rows)| {
                        rows.iter()
                            .map(move |(row, multiplicity)| (slot, &**row, *multiplicity))
                    })
                    .collect()
            }
        }
    }

    /// The approximate memory size.
    pub(super) fn bytes(&self) -> usize {
        match self {
            SortedPartitions::First { rows, bytes, .. } => {
                let indices: usize = rows.iter().map(Vec::capacity).sum();
                rows.capacity() * 24 + indices * 16 + bytes
            }
            SortedPartitions::All { rows, count, bytes } => {
                // The first node of a tree has room for 11 rows.
                let trees = rows.iter().filter(|rows| !rows.is_empty()).count();
                rows.capacity() * 24 + trees * 200 + count * 44 + bytes
            }
        }
    }
}

//! The format of the time index, which records when a task wrote each part of `stdout` or `stderr`.
//!
//! The index is a sequence of [`Entry`] values in the order of their offsets. Offsets count from the first byte that
//! the task wrote, so log rotation does not change them. An entry covers the output up to the next entry's offset.
//! `proffer logs` reads the file, so the format is frozen.

/// The longest time that a new entry covers.
pub const RESOLUTION_MS: u64 = 100;
/// The number of entries at which the index is [compacted](compact).
pub const ENTRIES_MAX: usize = 16_384;
/// The number of newest entries that a compaction leaves unchanged.
const EXACT_ENTRIES: usize = ENTRIES_MAX / 2;
/// The number of time buckets into which a compaction merges the older entries.
const BUCKETS: u64 = ENTRIES_MAX as u64 / 4;

/// The output from `offset` on was written between two Unix times in milliseconds. It is stored as three little-endian
/// integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub offset: u64,
    pub earliest_ms: u64,
    pub latest_ms: u64,
}

impl Entry {
    pub const BYTES: usize = 24;

    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let fields = [self.offset, self.earliest_ms, self.latest_ms].map(u64::to_le_bytes);
        std::array::from_fn(|index| fields[index / 8][index % 8])
    }

    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let field = |number: usize| u64::from_le_bytes(std::array::from_fn(|index| bytes[8 * number + index]));
        Entry {
            offset: field(0),
            earliest_ms: field(1),
            latest_ms: field(2),
        }
    }

    /// Extends the entry by the output of the next one.
    #[must_use]
    pub fn merge(self, next: Entry) -> Self {
        Entry {
            offset: self.offset,
            earliest_ms: self.earliest_ms.min(next.earliest_ms),
            latest_ms: self.latest_ms.max(next.latest_ms),
        }
    }
}

/// Shrinks an index of [`ENTRIES_MAX`] entries by about a quarter or more. It drops the entries for output before
/// `kept_from`, and merges the older half by time. `read` returns the entry at a position, and `write` receives the
/// result in order.
///
/// # Errors
/// The first error of `read` or `write`.
pub fn compact<E>(
    kept_from: u64,
    read: impl Fn(usize) -> Result<Entry, E>,
    mut write: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let mut first = 0;
    while first + 1 < ENTRIES_MAX && read(first + 1)?.offset <= kept_from {
        first += 1;
    }
    let exact = first.max(ENTRIES_MAX - EXACT_ENTRIES);
    let (mut oldest, mut newest) = (u64::MAX, 0);
    for position in first..exact {
        let time = read(position)?.earliest_ms;
        (oldest, newest) = (oldest.min(time), newest.max(time));
    }
    // With powers of two, each bucket lies within one bucket of a later compaction, so errors do not add up.
    let width = (newest.saturating_sub(oldest) / BUCKETS + 1).next_power_of_two();
    let mut open: Option<(u64, Entry)> = None;
    for position in first..exact {
        let entry = read(position)?;
        let bucket = entry.earliest_ms / width;
        match &mut open {
            // An earlier bucket means that the clock was set back.
            Some((current, merged)) if bucket <= *current => *merged = merged.merge(entry),
            _ => open.replace((bucket, entry)).map_or(Ok(()), |(_, full)| write(full))?,
        }
    }
    open.map_or(Ok(()), |(_, last)| write(last))?;
    (exact..ENTRIES_MAX).try_for_each(|position| write(read(position)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Indexes lines of 10 bytes that were written at these times, and keeps the last `kept_lines` of them.
    fn index(times: &[u64], kept_lines: u64) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (line, &time) in (0_u64..).zip(times) {
            if entries.len() == ENTRIES_MAX {
                let full = std::mem::take(&mut entries);
                let write = |entry| {
                    entries.push(entry);
                    Ok::<(), ()>(())
                };
                compact(10 * line.saturating_sub(kept_lines), |at| Ok(full[at]), write).unwrap();
                assert!(entries.len() < ENTRIES_MAX * 4 / 5);
            }
            entries.push(Entry {
                offset: 10 * line,
                earliest_ms: time,
                latest_ms: time + RESOLUTION_MS,
            });
        }
        entries
    }

    /// Checks that each line from `first` on lies in the range of its entry. Returns the widest range.
    fn widest_range(entries: &[Entry], times: &[u64], first: usize) -> u64 {
        let ranges = times.iter().enumerate().skip(first).map(|(line, time)| {
            let entry = entries[entries.partition_point(|entry| entry.offset <= 10 * line as u64) - 1];
            assert!((entry.earliest_ms..=entry.latest_ms).contains(time), "line {line}");
            entry.latest_ms - entry.earliest_ms
        });
        ranges.max().unwrap()
    }

    #[test]
    fn a_day_of_output_keeps_half_a_minute_of_precision_and_its_end_stays_exact() {
        let times = Vec::from_iter((0..86_400).map(|second| 1_800_000_000_000 + 1000 * second));
        let entries = index(&times, u64::MAX);
        assert!(widest_range(&entries, &times, 0) < 33_000);
        assert_eq!(
            widest_range(&entries, &times, times.len() - EXACT_ENTRIES),
            RESOLUTION_MS
        );
        // Output that rotation has removed costs no precision.
        let entries = index(&times, 10_000);
        assert_eq!(widest_range(&entries, &times, times.len() - 10_000), RESOLUTION_MS);
    }

    #[test]
    fn the_index_stays_bounded_and_correct_while_the_clock_jumps() {
        let times = Vec::from_iter((0..50_000).map(|line| line * 200 + line % 3 * 1_000_000_000));
        widest_range(&index(&times, u64::MAX), &times, 0);
    }

    #[test]
    fn the_stored_format_is_unchanged() {
        let stored = *b"\x05\0\0\0\0\0\0\0\x00\x50\x5c\x18\xa3\x01\0\0\x64\x50\x5c\x18\xa3\x01\0\0";
        let entry = Entry {
            offset: 5,
            earliest_ms: 1_800_000_000_000,
            latest_ms: 1_800_000_000_100,
        };
        assert_eq!((entry.to_bytes(), Entry::from_bytes(stored)), (stored, entry));
    }
}

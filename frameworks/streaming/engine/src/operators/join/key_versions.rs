//! The versions of one key of a temporal join's table.
//!
//! ```text
//! count u32 · for each version, time i64 · row        (a deletion is a row of zero bytes)
//! ```
//! The versions replace those in earlier snapshots, unless the count has the flag [`PARTIAL`].

use crate::operators::snapshot::PARTIAL;
use crate::state::codec::{Reader, put_bytes};

#[derive(Debug)]
struct Version {
    valid_from: i64,
    /// Empty for a deletion.
    row: Box<[u8]>,
    is_written: bool,
}

/// The versions that can still be needed, sorted by time.
#[derive(Debug, Default)]
pub(super) struct KeyVersions(Vec<Version>);

impl KeyVersions {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn newest_time(&self) -> Option<i64> {
        self.0.last().map(|version| version.valid_from)
    }

    /// The row that is valid at `time`.
    pub(super) fn at(&self, time: i64) -> Option<&[u8]> {
        let valid = self.0.partition_point(|version| version.valid_from <= time);
        self.0[..valid]
            .last()
            .map(|version| &*version.row)
            .filter(|row| !row.is_empty())
    }

    /// Adds a version, or replaces the one with the same time.
    pub(super) fn insert(&mut self, valid_from: i64, row: &[u8]) {
        let index = self.0.partition_point(|version| version.valid_from < valid_from);
        let version = Version {
            valid_from,
            row: row.into(),
            is_written: false,
        };
        // Most keys have one version.
        self.0.reserve_exact(usize::from(self.0.is_empty()));
        match self
            .0
            .get_mut(index)
            .filter(|existing| existing.valid_from == valid_from)
        {
            Some(existing) => *existing = version,
            None => self.0.insert(index, version),
        }
    }

    /// Drops the versions before the one that is valid at `time`.
    pub(super) fn drop_superseded(&mut self, time: i64) {
        let past = self.0.partition_point(|version| version.valid_from <= time);
        self.0.drain(..past.saturating_sub(1));
    }

    /// Like [`KeyVersions::drop_superseded`], but also drops a deletion that is valid at `time`, and releases memory.
    pub(super) fn compact(&mut self, time: i64) {
        self.drop_superseded(time);
        if self
            .0
            .first()
            .is_some_and(|first| first.valid_from <= time && first.row.is_empty())
        {
            self.0.remove(0);
        }
        if self.0.capacity() > 2 * self.0.len() {
            self.0.shrink_to_fit();
        }
    }

    /// Writes all versions for a base snapshot, and otherwise the changed ones.
    pub(super) fn serialize(&mut self, is_base: bool, bytes: &mut Vec<u8>) {
        // A restore may find versions that were dropped here. A first version that is unchanged supersedes them.
        let is_partial = !is_base && self.0.first().is_some_and(|first| first.is_written);
        let is_wanted = |version: &Version| !is_partial || !version.is_written;
        let count = self.0.iter().filter(|version| is_wanted(version)).count() as u32;
        bytes.extend_from_slice(&(if is_partial { count | PARTIAL } else { count }).to_le_bytes());
        for version in self.0.iter_mut().filter(|version| is_wanted(version)) {
            bytes.extend_from_slice(&version.valid_from.to_le_bytes());
            put_bytes(bytes, &version.row);
            version.is_written = true;
        }
    }

    pub(super) fn deserialize(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let count = reader.u32()?;
        if count & PARTIAL == 0 {
            self.0.clear();
        }
        for _ in 0..count & !PARTIAL {
            self.insert(reader.i64()?, reader.bytes()?);
        }
        Some(())
    }

    /// The approximate memory size.
    pub(super) fn bytes(&self) -> usize {
        let rows: usize = self.0.iter().map(|version| version.row.len()).sum();
        self.0.capacity() * size_of::<Version>() + rows
    }
}

//! Watermarks restored from a snapshot. After a restart, an operator's own watermark starts again from its minimum. The
//! restored watermarks prevent windows from firing a second time.
//!
//! Keys are hashed into a fixed number of *key groups*. After rescaling, a worker's key groups come from several old
//! workers with different watermarks, so one watermark is kept for each key group.

use std::ops::Range;

use crate::batch::{BEGINNING, EventTime};
use crate::key::{self, KEY_GROUPS};
use crate::operators::OperatorError;
use crate::operators::restore::corrupt_state;
use crate::state::codec::Reader;
use crate::state::{Part, Writer};

/// The restored watermark of each key group: a floor for the operator's own watermark. It is empty before a restore,
/// and once the operator's watermark has caught up.
#[derive(Debug, Default)]
pub(crate) struct RestoredWatermarks(Vec<EventTime>);

impl RestoredWatermarks {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The restored watermark for the key with this hash.
    pub(crate) fn for_hash(&self, hash: u64) -> EventTime {
        self.0.get(usize::from(key::group(hash))).copied().unwrap_or(BEGINNING)
    }

    /// The watermark that applies to the key with this hash: the operator's `own`, or the restored one if that is later.
    pub(crate) fn effective(&self, own: EventTime, hash: u64) -> EventTime {
        own.max(self.for_hash(hash))
    }

    /// Returns true if a watermark at or after `time` was restored for the key with this hash.
    pub(crate) fn has_passed(&self, hash: u64, time: EventTime) -> bool {
        !self.is_empty() && self.for_hash(hash) >= time
    }

    pub(crate) fn highest(&self) -> EventTime {
        self.0.iter().copied().max().unwrap_or(BEGINNING)
    }

    /// Drops the restored watermarks once `watermark` has reached all of them.
    pub(crate) fn release(&mut self, watermark: EventTime) {
        if self.highest() <= watermark {
            self.0 = Vec::new();
        }
    }

    /// Writes the watermarks to a snapshot. Every worker that takes over any of this worker's key groups restores them.
    pub(crate) fn snapshot(&self, watermark: EventTime, writer: &mut Writer) {
        let owned = writer.owned();
        writer.header(|bytes| self.serialize(owned, watermark, bytes));
    }

    /// Writes the watermark of each owned key group, run-length encoded: the maximum of `watermark` and the restored
    /// one.
    pub(crate) fn serialize(&self, owned: Range<usize>, watermark: EventTime, bytes: &mut Vec<u8>) {
        let effective = |group: usize| watermark.max(self.0.get(group).copied().unwrap_or(BEGINNING));
        let mut start = owned.start;
        let watermarks: Vec<EventTime> = owned.map(effective).collect();
        for run in watermarks.chunk_by(|one, other| one == other) {
            bytes.extend_from_slice(&(start as u32).to_le_bytes());
            start += run.len();
            bytes.extend_from_slice(&(start as u32).to_le_bytes());
            bytes.extend_from_slice(&run[0].to_le_bytes());
        }
    }

    /// Restores the watermarks from a snapshot. The *common* blocks of `part`, those that belong to no key group, must
    /// contain only watermarks.
    pub(crate) fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.0.resize(KEY_GROUPS, BEGINNING);
        let mut blocks = part.common.iter();
        blocks
            .try_for_each(|block| self.deserialize(block))
            .ok_or_else(corrupt_state)
    }

    /// Like [`RestoredWatermarks::restore`], for a part that may also have its format version in a common block of one
    /// byte. Returns true if it has. Releases that do not know the version reject that block as watermarks.
    pub(crate) fn restore_with_version(&mut self, part: &Part<'_>, version: u8) -> Result<bool, OperatorError> {
        crate::operators::restore::check_version(part, version)?;
        let mut watermarks = part.common.iter().filter(|block| block.len() != 1);
        watermarks
            .try_for_each(|block| self.deserialize(block))
            .ok_or_else(corrupt_state)?;
        Ok(part.common.iter().any(|block| block.len() == 1))
    }

    /// Reads the block that one worker wrote with [`RestoredWatermarks::serialize`].
    pub(crate) fn deserialize(&mut self, block: &[u8]) -> Option<()> {
        self.0.resize(KEY_GROUPS, BEGINNING);
        let mut reader = Reader(block);
        while !reader.is_empty() {
            let (start, end) = (reader.u32()? as usize, reader.u32()? as usize);
            let watermark = reader.i64()?;
            for floor in self.0.get_mut(start..end)? {
                *floor = (*floor).max(watermark);
            }
        }
        Some(())
    }
}

//! Watermarks restored from a snapshot, by key group. They prevent windows from firing twice after a restore.

use std::ops::Range;

use crate::batch::{BEGINNING, EventTime};
use crate::key::{self, KEY_GROUPS};
use crate::operators::OperatorError;
use crate::operators::restore::corrupt_state;
use crate::state::Part;
use crate::state::codec::Reader;

/// The restored watermark of each key group: a floor for the operator's own watermark.
#[derive(Debug)]
pub(crate) struct RestoredWatermarks(Vec<EventTime>);

impl RestoredWatermarks {
    pub(crate) fn new() -> RestoredWatermarks {
        RestoredWatermarks(vec![BEGINNING; KEY_GROUPS])
    }

    /// The restored watermark for the key with this hash.
    pub(crate) fn for_hash(&self, hash: u64) -> EventTime {
        self.0[usize::from(key::group(hash))]
    }

    pub(crate) fn highest(&self) -> EventTime {
        self.0.iter().copied().max().unwrap_or(BEGINNING)
    }

    /// Writes the watermark of each owned key group, run-length encoded: the maximum of `watermark` and the restored
    /// one.
    pub(crate) fn put(
        restored_watermarks: Option<&RestoredWatermarks>,
        owned: Range<usize>,
        watermark: EventTime,
        bytes: &mut Vec<u8>,
    ) {
        let effective_watermark: Vec<EventTime> = owned
            .clone()
            .map(|group| restored_watermarks.map_or(watermark, |restored| restored.0[group].max(watermark)))
            .collect();
        let mut start = owned.start;
        for run in effective_watermark.chunk_by(|one, other| one == other) {
            bytes.extend_from_slice(&(start as u32).to_le_bytes());
            start += run.len();
            bytes.extend_from_slice(&(start as u32).to_le_bytes());
            bytes.extend_from_slice(&run[0].to_le_bytes());
        }
    }

    /// Restores the watermarks from a part whose common blocks contain nothing else.
    pub(crate) fn restore(
        restored_watermarks: &mut Option<RestoredWatermarks>,
        part: &Part<'_>,
    ) -> Result<(), OperatorError> {
        let restored_watermarks = restored_watermarks.get_or_insert_with(RestoredWatermarks::new);
        let mut blocks = part.common.iter();
        blocks
            .try_for_each(|block| restored_watermarks.get(block))
            .ok_or_else(corrupt_state)
    }

    /// Reads the block of one worker.
    pub(crate) fn get(&mut self, block: &[u8]) -> Option<()> {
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

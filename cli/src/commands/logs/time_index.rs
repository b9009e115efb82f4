//! The reader of a stream's time index, a file in the sandbox in which the shim records when each part of the stream
//! was written. The shim's module `time_index` defines the format.

use proffer_sdk::CallError;
use proffer_sdk::operator::AgentClient;

const ENTRY_BYTES: usize = 24;
/// The size limit of the file.
const BYTES_MAX: usize = 16_384 * ENTRY_BYTES;

/// The output from `offset` up to the next entry was written between two Unix times in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    offset: u64,
    pub(super) earliest_ms: u64,
    pub(super) latest_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct TimeIndex(Vec<Entry>);

impl TimeIndex {
    /// Parses whole entries. The last one may still be incomplete.
    pub(super) fn parse(bytes: &[u8]) -> Self {
        let entry = |bytes: &[u8]| {
            let field = |number: usize| u64::from_le_bytes(std::array::from_fn(|index| bytes[8 * number + index]));
            Entry {
                offset: field(0),
                earliest_ms: field(1),
                latest_ms: field(2),
            }
        };
        TimeIndex(bytes.chunks_exact(ENTRY_BYTES).map(entry).collect())
    }

    /// Reads the new entries from the file. If that does not exist, the index is empty.
    pub(super) async fn refresh(&mut self, agent: &mut AgentClient, path: &str) -> Result<(), CallError> {
        loop {
            let known = self.0.pop();
            let offset = self.0.len() * ENTRY_BYTES;
            let read = agent.read_file(path, offset as u64, Some(BYTES_MAX.saturating_sub(offset) as u64));
            let new = match read.await {
                Ok(chunk) => Self::parse(&chunk.data).0,
                Err(error) if error.is_rejection() => Vec::new(),
                Err(error) => return Err(error),
            };
            if known.is_none() || known.as_ref() == new.first() {
                self.0.extend(new);
                return Ok(());
            }
            // The file was compacted.
            self.0.clear();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the entry that covers a byte.
    pub(super) fn entry_of(&self, offset: u64) -> Option<Entry> {
        let later = self.0.partition_point(|entry| entry.offset <= offset);
        Some(self.0[later.checked_sub(1)?])
    }

    /// Returns the offset of the first byte that may have been written at or after a time.
    pub(super) fn offset_since(&self, milliseconds: u64) -> Option<u64> {
        // The clock may have been set back, so the times are not sorted.
        let entry = self.0.iter().find(|entry| entry.latest_ms >= milliseconds);
        entry.map(|entry| entry.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_index_maps_offsets_and_times_to_each_other() {
        let index = TimeIndex::parse(
            b"\x05\0\0\0\0\0\0\0\x00\x50\x5c\x18\xa3\x01\0\0\x64\x50\x5c\x18\xa3\x01\0\0\
              \x09\0\0\0\0\0\0\0\x00\x51\x5c\x18\xa3\x01\0\0\x64\x51\x5c\x18\xa3\x01\0\0\x20\0",
        );
        const START: u64 = 1_800_000_000_000;
        let time = |offset| index.entry_of(offset).map(|entry| entry.earliest_ms - START);
        assert_eq!(
            [4, 5, 8, 9, 99].map(time),
            [None, Some(0), Some(0), Some(256), Some(256)]
        );
        let offset = |time| index.offset_since(START + time);
        assert_eq!(
            [0, 100, 101, 356, 357].map(offset),
            [Some(5), Some(5), Some(9), Some(9), None]
        );
    }
}

//! The segment file format of the write-ahead log.
//!
//! A segment is named `<sequence>-<first>.wal`, in hexadecimal, where `first` is the log's next index when the
//! segment is created. A segment starts with a 32-byte header, `magic 8 | random id 16 | crc u32 | zeros`, and a frame
//! with the log's state: sequence, first index, snapshot marker and hard state. Because each segment repeats that
//! state, earlier segments can be removed as soon as a snapshot covers their entries. The header and the first frame
//! share one sector, so they are written atomically.
//!
//! A frame is the checksummed unit of one write.

use proffer_replication::eraftpb::HardState;

use super::Position;
use super::frame::{FrameBuilder, SECTOR, SegmentId};

pub(super) const HEADER_LENGTH: usize = 32;
const MAGIC: &[u8; 8] = b"PROFWAL\x01";
const SUFFIX: &str = ".wal";

pub(super) fn name(sequence: u64, first: u64) -> String {
    format!("{sequence:016x}-{first:016x}{SUFFIX}")
}

/// Parses the sequence number from a segment's name. Returns `None` for other files.
pub(super) fn sequence_of(name: &str) -> Option<u64> {
    let (sequence, first) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    u64::from_str_radix(first, 16).ok()?;
    (sequence.len() == 16).then_some(())?;
    u64::from_str_radix(sequence, 16).ok()
}

/// Encodes the first sector of a new segment: the header and the first frame.
pub(super) fn first_sector(
    id: &SegmentId,
    sequence: u64,
    first: u64,
    snapshot: Position,
    state: &HardState,
) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(SECTOR);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(id);
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    bytes.resize(HEADER_LENGTH, 0);
    let mut builder = FrameBuilder::default();
    builder.clear();
    builder.start(sequence, first);
    builder.snapshot(snapshot);
    builder.hard_state(state);
    bytes.extend_from_slice(builder.seal(id, HEADER_LENGTH as u64));
    debug_assert!(bytes.len() <= SECTOR);
    bytes
}

/// Returns the id in a segment's header, if the header is valid.
pub(super) fn id_of(bytes: &[u8]) -> Option<SegmentId> {
    let head = bytes.get(..HEADER_LENGTH)?;
    let crc = u32::from_le_bytes(head[24..28].try_into().ok()?);
    let valid = &head[..8] == MAGIC && crc == crc32c::crc32c(&head[..24]) && head[28..] == [0; 4];
    valid.then(|| head[8..24].try_into().ok())?
}

/// Returns true if nothing was written, as after a crash during the segment's creation.
pub(super) fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

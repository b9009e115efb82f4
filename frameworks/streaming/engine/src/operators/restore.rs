//! Helpers for restoring operator state from a snapshot. The state consists of blocks of bytes. A block either belongs
//! to one *key group* (a fixed range of key hashes), or is *common* to all keys.

use crate::operators::OperatorError;
use crate::state::Part;
use crate::state::codec::Reader;

pub(crate) fn corrupt_state() -> OperatorError {
    OperatorError("failed to decode operator state: it is corrupt or from an incompatible version".to_owned())
}

/// Calls `read` for the block of each key group. `read` returns `None` if the block is malformed.
pub(crate) fn blocks(
    part: &Part<'_>,
    mut read: impl FnMut(&mut Reader<'_>) -> Option<()>,
) -> Result<(), OperatorError> {
    let mut blocks = part.blocks.iter();
    let read = blocks.try_for_each(|(_, block)| read(&mut Reader(block)));
    read.ok_or_else(corrupt_state)
}

/// The error for a state format that this version does not know.
pub(crate) fn newer_version() -> OperatorError {
    OperatorError("failed to restore state: the snapshot was written by a newer version".to_owned())
}

/// Calls `read` for each entry of a block, until the block is consumed.
pub(crate) fn entries<'a>(reader: &mut Reader<'a>, mut read: impl FnMut(&mut Reader<'a>) -> Option<()>) -> Option<()> {
    while !reader.is_empty() {
        read(reader)?;
    }
    Some(())
}

/// Fails unless each common block consists of a single byte that equals `version`.
pub(crate) fn require_version(part: &Part<'_>, version: u8) -> Result<(), OperatorError> {
    let is_known = part.common.iter().all(|block| **block == [version]);
    is_known.then_some(()).ok_or_else(newer_version)
}

/// Checks the format version, which is stored as a common block of one byte. Returns true if the state has the older,
/// unversioned format, whose common blocks have other lengths.
pub(crate) fn check_version(part: &Part<'_>, version: u8) -> Result<bool, OperatorError> {
    match part.common.iter().any(|block| block.len() == 1 && block[0] != version) {
        true => Err(newer_version()),
        false => Ok(part.common.iter().any(|block| block.len() != 1)),
    }
}

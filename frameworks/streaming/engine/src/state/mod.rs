//! Snapshots: the state format of operators, sources and sinks, and the store that holds it.
//!
//! A snapshot is taken at the end of each *epoch* (checkpoint interval). Each operator, source and sink writes its
//! state as one *part* of the snapshot. A part is either full (a *base*) or incremental (a *delta*).
//!
//! A part is a list of opaque blocks. Keyed state is stored by *key group*, a fixed range of key hashes, as in Flink.
//! State without a key, such as a watermark, is stored in *common* blocks.
//!
//! ```text
//! part:  block ...  · CRC-32C of the blocks u32
//! block: key group u16 (4096: common) · length u32 · bytes        all little-endian
//! ```
//!
//! The large state of a built-in operator is written as several parts, called *pieces*, and a large part has an index by
//! key group. Both keep this format, so older releases read them.

pub(crate) mod chain;
mod checksum;
pub mod codec;
mod download;
pub(crate) mod index;
pub mod location;
pub mod manifest;
mod manifest_file;
mod permissions;
pub(crate) mod pieces;
pub(crate) mod publication;
mod restore;
#[cfg(feature = "s3")]
// The `proffer` command uses it for backups. It is no part of the API.
#[doc(hidden)]
pub mod s3_client;
pub mod store;
mod writer;
mod written;

use std::ops::Range;

pub use self::download::Download;
pub use self::permissions::SHARED_STORE_MODE;
pub use self::restore::Restore;
pub use self::writer::Writer;
pub use self::written::{LAST, WrittenEpoch, WrittenPart};
#[allow(deprecated)]
pub use crate::deprecated::place;
use crate::key::{KEY_GROUPS, KeyGroup};

const NO_KEY_GROUP: u16 = KEY_GROUPS as u16;
const BLOCK_HEADER_BYTES: usize = 6;
const CHECKSUM_BYTES: usize = 4;

/// Appends a block with the contents that `write` appends.
fn put_block(bytes: &mut Vec<u8>, group: u16, write: impl FnOnce(&mut Vec<u8>)) {
    let head = bytes.len();
    bytes.extend_from_slice(&group.to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    write(bytes);
    let length = bytes.len() - head - BLOCK_HEADER_BYTES;
    let length = u32::try_from(length).expect("a snapshot block is smaller than 4 GiB");
    bytes[head + 2..head + BLOCK_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// Removes the first block from `bytes`, if it is complete. Returns its key group, and the block with its framing.
fn take_block<'a>(bytes: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let mut reader = codec::Reader(bytes);
    let group = reader.u16()?;
    let length = reader.bytes()?.len();
    Some((group, bytes.split_off(..BLOCK_HEADER_BYTES + length)?))
}

/// Completes a part by appending the checksum of its blocks.
fn seal(mut blocks: Vec<u8>) -> Vec<u8> {
    let checksum = crc32c::crc32c(&blocks);
    blocks.extend_from_slice(&checksum.to_le_bytes());
    blocks
}

/// Returns true if a worker that owns `owned` needs a part that covers `groups`.
pub(crate) fn is_needed(groups: Option<(KeyGroup, KeyGroup)>, owned: &Range<usize>) -> bool {
    groups.is_none_or(|(first, last)| usize::from(first) < owned.end && usize::from(last) >= owned.start)
}

/// A failure to decode a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PartError {
    /// The part is corrupt.
    #[error("the checksum of the snapshot part does not match")]
    Checksum,
    /// The part is truncated.
    #[error("the snapshot part is truncated")]
    Cut,
}

/// A decoded part, limited to the blocks that one worker needs.
#[derive(Debug)]
pub struct Part<'a> {
    /// True if it replaces all earlier parts.
    pub base: bool,
    /// The blocks of key groups, in the order of writing.
    pub blocks: Vec<(KeyGroup, &'a [u8])>,
    /// The common blocks.
    pub common: Vec<&'a [u8]>,
}

impl<'a> Part<'a> {
    /// Verifies the checksum, and decodes the common blocks and those of `groups`.
    pub fn read(base: bool, bytes: &'a [u8], groups: &Range<usize>) -> Result<Part<'a>, PartError> {
        let (mut rest, checksum) = bytes.split_last_chunk().ok_or(PartError::Cut)?;
        if crc32c::crc32c(rest) != u32::from_le_bytes(*checksum) {
            return Err(PartError::Checksum);
        }
        let mut part = Part {
            base,
            blocks: Vec::new(),
            common: Vec::new(),
        };
        while !rest.is_empty() {
            let (group, block) = take_block(&mut rest).ok_or(PartError::Cut)?;
            let block = &block[BLOCK_HEADER_BYTES..];
            if group == NO_KEY_GROUP {
                part.common.push(block);
            } else if groups.contains(&usize::from(group)) {
                part.blocks.push((group, block));
            }
        }
        Ok(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_read_by_those_who_own_its_groups() {
        let mut writer = Writer::new(true, 1, 0..KEY_GROUPS);
        writer.block(7, |bytes| bytes.extend_from_slice(b"seven"));
        writer.common(|bytes| bytes.push(1));
        writer.block(4_095, |bytes| bytes.extend_from_slice(b"last"));
        let (bytes, groups) = writer.finish();
        assert_eq!(groups, None);
        let part = Part::read(true, &bytes, &(0..2_048)).unwrap();
        assert_eq!(
            (part.blocks, part.common),
            (vec![(7, &b"seven"[..])], vec![&[1_u8][..]])
        );
        let part = Part::read(true, &bytes, &(2_048..4_096)).unwrap();
        assert_eq!(part.blocks, [(4_095, &b"last"[..])]);
    }

    /// Without the stored watermark, a worker that restores key groups would emit their windows again.
    #[test]
    fn a_common_block_reaches_every_new_owner() {
        let mut writer = Writer::new(false, 1, 1_000..3_000);
        writer.common_for_owners(|bytes| bytes.push(1));
        writer.block(1_500, |bytes| bytes.push(2));
        assert_eq!(writer.finish().1, Some((1_000, 2_999)));
        let mut writer = Writer::new(false, 1, 1_000..3_000);
        writer.block(1_500, |bytes| bytes.push(2));
        assert_eq!(writer.finish().1, Some((1_500, 1_500)));
    }

    #[test]
    fn corrupt_parts_are_detected() {
        let mut writer = Writer::new(false, 1, 0..KEY_GROUPS);
        writer.block(1, |bytes| bytes.extend_from_slice(&[9; 100]));
        let (bytes, _) = writer.finish();
        for place in 0..bytes.len() {
            let mut broken = bytes.clone();
            broken[place] ^= 0x10;
            assert!(Part::read(false, &broken, &(0..KEY_GROUPS)).is_err(), "{place}");
            assert!(Part::read(false, &bytes[..place], &(0..KEY_GROUPS)).is_err(), "{place}");
        }
    }
}

//! The index of a part, by which a worker reads only its key groups.
//!
//! The blocks are sorted by key group, and divided into *sections* with their own checksums. The index is a block of a
//! key group that no worker owns, so a reader of the whole part skips it.
//!
//! ```text
//! part:    index block (key group 4097) · common blocks · sections · CRC-32C u32
//! index:   length u32 · copy of the common blocks · entries · CRC-32C of the index u32
//! entry:   first key group u16 · last key group u16 · length u32 · CRC-32C u32
//! ```

use std::ops::Range;

use super::codec::{Reader, put_bytes};
use super::{BLOCK_HEADER_BYTES, CHECKSUM_BYTES, NO_KEY_GROUP, is_needed, put_block, seal, take_block};
use crate::key::KeyGroup;

const INDEX_GROUP: u16 = NO_KEY_GROUP + 1;
/// A smaller part has no index.
pub(super) const INDEXED_BYTES_MIN: usize = 16 << 10;
const SECTION_BYTES_MIN: usize = 2 << 10;
const SECTIONS_MAX: usize = 256;
const ENTRY_BYTES: usize = 12;
/// The size of an index without its entries, unless its common blocks are unusually long.
const FIXED_BYTES_MAX: usize = 256;

/// The sections of a part that one worker needs.
#[derive(Debug)]
pub(super) struct Selection {
    /// Their position in the part.
    pub(super) range: Range<u64>,
    common_blocks: Vec<u8>,
    /// The length and checksum of each.
    sections: Vec<(usize, u32)>,
}

/// Encodes the keyed blocks of `parts`, and the common blocks of the last one, as one part. Also returns the first and
/// last key group of those blocks.
pub(crate) fn encode(parts: &[&[u8]]) -> (Vec<u8>, Option<(KeyGroup, KeyGroup)>) {
    let mut common_blocks = Vec::new();
    let mut blocks = Vec::new();
    for mut rest in parts.iter().copied() {
        common_blocks.clear();
        while let Some((group, block)) = take_block(&mut rest) {
            match group {
                INDEX_GROUP => {}
                NO_KEY_GROUP => common_blocks.extend_from_slice(block),
                _ => blocks.push((group, block)),
            }
        }
    }
    blocks.sort_by_key(|(group, _)| *group);

    let length: usize = blocks.iter().map(|(_, block)| block.len()).sum();
    let mut bytes = Vec::new();
    if length >= INDEXED_BYTES_MIN {
        let mut index = Vec::new();
        put_bytes(&mut index, &common_blocks);
        put_entries(
            &mut index,
            &blocks,
            SECTION_BYTES_MIN.max(length.div_ceil(SECTIONS_MAX)),
        );
        put_block(&mut bytes, INDEX_GROUP, |bytes| bytes.extend(seal(index)));
    }
    bytes.reserve_exact(common_blocks.len() + length + CHECKSUM_BYTES);
    bytes.extend(common_blocks);
    blocks.iter().for_each(|(_, block)| bytes.extend_from_slice(block));
    let groups = blocks.first().zip(blocks.last()).map(|(first, last)| (first.0, last.0));
    (seal(bytes), groups)
}

fn put_entries(index: &mut Vec<u8>, mut blocks: &[(KeyGroup, &[u8])], section_bytes: usize) {
    while let Some(&(first, _)) = blocks.first() {
        let mut last = first;
        let mut length = 0;
        let mut checksum = 0;
        while length < section_bytes
            && let Some(&(group, block)) = blocks.split_off_first()
        {
            last = group;
            length += block.len();
            checksum = crc32c::crc32c_append(checksum, block);
        }
        index.extend_from_slice(&first.to_le_bytes());
        index.extend_from_slice(&last.to_le_bytes());
        index.extend_from_slice(&(length as u32).to_le_bytes());
        index.extend_from_slice(&checksum.to_le_bytes());
    }
}

/// The number of leading bytes of a part that [`Selection::new`] needs.
pub(super) fn head_bytes(part_bytes: u64) -> u64 {
    let sections = (part_bytes as usize).div_ceil(SECTION_BYTES_MIN).min(SECTIONS_MAX);
    (FIXED_BYTES_MAX + sections * ENTRY_BYTES) as u64
}

impl Selection {
    /// Returns `None` unless `head` starts with an intact index of a part of this size.
    pub(super) fn new(mut head: &[u8], part_bytes: u64, owned: &Range<usize>) -> Option<Selection> {
        let (_, block) = take_block(&mut head).filter(|(group, _)| *group == INDEX_GROUP)?;
        let (index, checksum) = block[BLOCK_HEADER_BYTES..].split_last_chunk()?;
        if crc32c::crc32c(index) != u32::from_le_bytes(*checksum) {
            return None;
        }

        let mut reader = Reader(index);
        let common_blocks = reader.bytes()?.to_vec();
        let mut offset = (block.len() + common_blocks.len()) as u64;
        let mut range = None;
        let mut sections = Vec::new();
        while !reader.is_empty() {
            let groups = (reader.u16()?, reader.u16()?);
            let length = reader.u32()?;
            let checksum = reader.u32()?;
            if is_needed(Some(groups), owned) {
                range.get_or_insert(offset..offset).end += u64::from(length);
                sections.push((length as usize, checksum));
            }
            offset += u64::from(length);
        }
        (offset + CHECKSUM_BYTES as u64 == part_bytes).then_some(Selection {
            range: range.unwrap_or_default(),
            common_blocks,
            sections,
        })
    }

    /// Turns the bytes of [`Selection::range`] into a part. Returns `None` if they are corrupt.
    pub(super) fn assemble(&self, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let mut reader = Reader(&bytes);
        for &(length, checksum) in &self.sections {
            if crc32c::crc32c(reader.take(length)?) != checksum {
                return None;
            }
        }
        bytes.reserve_exact(self.common_blocks.len() + CHECKSUM_BYTES);
        bytes.extend_from_slice(&self.common_blocks);
        Some(seal(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::{self, KEY_GROUPS};
    use crate::state::{Part, Writer};

    const RECORDED: &[u8] = include_bytes!("../../tests/fixtures/state/index-1.bin");

    /// Has two blocks in each of 32 key groups, out of order.
    fn plain() -> Vec<u8> {
        let mut writer = Writer::new(true, 1, 0..KEY_GROUPS);
        writer.header(|bytes| bytes.push(7));
        for number in 0..64 {
            writer.block(number * 5 % 32 * 128, |bytes| bytes.extend([number as u8; 256]));
        }
        writer.finish().0
    }

    fn select(part: &[u8], owned: &Range<usize>) -> Option<Vec<u8>> {
        let length = part.len() as u64;
        let selection = Selection::new(&part[..head_bytes(length) as usize], length, owned)?;
        selection.assemble(part[selection.range.start as usize..selection.range.end as usize].to_vec())
    }

    #[test]
    fn a_recorded_index_is_written_alike_and_changes_no_block_for_any_reader() {
        let plain = plain();
        assert!(encode(&[&plain]) == (RECORDED.to_vec(), Some((0, 3_968))));
        for peers in [1, 3, 8, 100] {
            for owned in (0..peers).map(|index| key::owned(index, peers)) {
                let mut expected = Part::read(true, &plain, &owned).unwrap();
                expected.blocks.sort_by_key(|(group, _)| *group);
                for bytes in [RECORDED, &select(RECORDED, &owned).unwrap()] {
                    let part = Part::read(true, bytes, &owned).unwrap();
                    assert_eq!(part.blocks, expected.blocks);
                    assert_eq!(part.common, expected.common);
                }
            }
        }
    }

    #[test]
    fn damage_never_reaches_a_selection() {
        let owned = key::owned(0, 8);
        let intact = select(RECORDED, &owned).unwrap();
        for position in 0..2_500 {
            let mut damaged = RECORDED.to_vec();
            damaged[position] ^= 0x10;
            assert!(select(&damaged, &owned).is_none_or(|part| part == intact), "{position}");
        }
    }
}

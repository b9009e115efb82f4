//! Helpers for writing operator state to a snapshot, which has a block of bytes for each *key group*, a fixed range of
//! key hashes. A *slot* is the dense number (0, 1, 2, …) by which an operator indexes the state of a key.

use crate::key::{KEY_GROUPS, KeyGroup};
use crate::state::Writer;

/// A flag in the count of a key's entries: they add to those in earlier snapshots instead of replacing them. Releases
/// without this flag fail to restore such a snapshot, because no block can hold that many entries.
pub(super) const PARTIAL: u32 = 1 << 31;

/// Writes one block for each key group in `slots`, which must be sorted by key group. A block has `header`, followed by
/// what `write` appends for each slot.
pub(super) fn write_blocks(
    writer: &mut Writer,
    slots: &[(KeyGroup, u32)],
    header: &[u8],
    mut write: impl FnMut(u32, &mut Vec<u8>),
) {
    for slots in slots.chunk_by(|(one, _), (other, _)| one == other) {
        writer.block(slots[0].0, |bytes| {
            bytes.extend_from_slice(header);
            slots.iter().for_each(|&(_, slot)| write(slot, bytes));
        });
    }
}

/// Sorts (key group, slot) pairs by key group. The slots must be ascending, and stay so within each key group.
pub(super) fn sort_by_group(slots: &mut Vec<(u16, u32)>) {
    if slots.len() < KEY_GROUPS / 4 {
        return slots.sort_unstable();
    }
    let mut offsets = vec![0; KEY_GROUPS + 1];
    slots
        .iter()
        .for_each(|(group, _)| offsets[usize::from(*group) + 1] += 1);
    for group in 0..KEY_GROUPS {
        offsets[group + 1] += offsets[group];
    }
    let mut sorted = vec![(0, 0); slots.len()];
    for &(group, slot) in slots.iter() {
        let offset = &mut offsets[usize::from(group)];
        sorted[*offset] = (group, slot);
        *offset += 1;
    }
    *slots = sorted;
}

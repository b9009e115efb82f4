//! Helpers for writing operator state to a snapshot, which has a block of bytes for each *key group*, a fixed range of
//! key hashes. A *slot* is the dense number (0, 1, 2, …) by which an operator indexes the state of a key.

use crate::key::{KEY_GROUPS, KeyGroup};
use crate::state::Writer;

/// A flag in the count of a key's entries: they add to those in earlier snapshots instead of replacing them. Releases
/// without this flag fail to restore such a snapshot, because no block can hold that many entries.
pub(super) const PARTIAL: u32 = 1 << 31;

/// Writes the rows `0..count` in one block for each key group. A block has `prefix`, followed by what `write` appends for
/// each row.
pub(super) fn write_rows(
    writer: &mut Writer,
    count: usize,
    group_of: impl Fn(&u32) -> KeyGroup,
    prefix: &[u8],
    mut write: impl FnMut(usize, &mut Vec<u8>),
) {
    let rows = sorted_by_group(0..count as u32, &group_of);
    for rows in rows.chunk_by(|one, other| group_of(one) == group_of(other)) {
        writer.block(group_of(&rows[0]), |bytes| {
            bytes.extend_from_slice(prefix);
            rows.iter().for_each(|row| write(*row as usize, bytes));
        });
    }
}

/// Sorts slots or rows by key group. They keep their order within each.
pub(super) fn sorted_by_group(
    slots: impl Iterator<Item = u32> + Clone,
    group_of: impl Fn(&u32) -> KeyGroup,
) -> Vec<u32> {
    if slots.size_hint().1.is_some_and(|count| count < KEY_GROUPS / 4) {
        let mut sorted: Vec<u32> = slots.collect();
        sorted.sort_by_cached_key(group_of);
        return sorted;
    }

    let mut offsets = vec![0; KEY_GROUPS + 1];
    for slot in slots.clone() {
        offsets[usize::from(group_of(&slot)) + 1] += 1;
    }
    for group in 0..KEY_GROUPS {
        offsets[group + 1] += offsets[group];
    }
    let mut sorted = vec![0; offsets[KEY_GROUPS]];
    for slot in slots {
        let offset = &mut offsets[usize::from(group_of(&slot))];
        sorted[*offset] = slot;
        *offset += 1;
    }
    sorted
}

//! Helpers for restoring operator state from a snapshot.

use crate::operator::Fault;
use crate::state::Part;
use crate::state::codec::Reader;

/// The error for state that cannot be deserialized.
pub(crate) fn corrupt_state() -> Fault {
    Fault("failed to restore state: a snapshot part is corrupt".to_owned())
}

/// Calls `read` for the block of each key group. It returns `None` if the block is malformed.
pub(crate) fn blocks(part: &Part<'_>, mut read: impl FnMut(&mut Reader<'_>) -> Option<()>) -> Result<(), Fault> {
    let mut blocks = part.blocks.iter();
    let read = blocks.try_for_each(|(_, block)| read(&mut Reader(block)));
    read.ok_or_else(corrupt_state)
}

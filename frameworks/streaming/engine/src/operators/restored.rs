//! Reads what operators wrote into the parts of a snapshot.

use crate::operator::Fault;
use crate::state::Part;
use crate::state::codec::Reader;

/// What is said of a part that its operator cannot have written.
pub(crate) fn corrupt_state() -> Fault {
    Fault("a part of its snapshot is not what it wrote".to_owned())
}

/// Reads the blocks of all key groups, one after the other. `read` gives nothing for one that is broken.
pub(crate) fn blocks(part: &Part<'_>, mut read: impl FnMut(&mut Reader<'_>) -> Option<()>) -> Result<(), Fault> {
    let mut blocks = part.blocks.iter();
    let read = blocks.try_for_each(|(_, block)| read(&mut Reader(block)));
    read.ok_or_else(corrupt_state)
}

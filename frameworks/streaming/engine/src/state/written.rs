//! Snapshot parts that a worker has encoded, but not yet uploaded. A part is the state that one participant (an
//! operator, a source or a sink) writes at the end of an epoch, the interval between two snapshots.

use bytes::Bytes;

use crate::key::KeyGroup;

/// The final epoch, after which no state changes.
pub const LAST: u64 = u64::MAX;

/// An encoded part of one participant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenPart {
    /// The participant's name, the same on all workers.
    pub participant: String,
    /// True for a full part, which replaces the participant's earlier parts; false for an incremental part.
    pub base: bool,
    /// The first and last key group (hash bucket of keys) in the part, or `None` if all workers need the part.
    pub groups: Option<(KeyGroup, KeyGroup)>,
    /// The encoded part.
    pub bytes: Bytes,
}

/// The parts that a worker wrote at the end of one epoch. The worker skips epochs in which its state did not change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenEpoch {
    /// The epoch, or [`LAST`].
    pub epoch: u64,
    /// The parts that were written at the end of the epoch.
    pub parts: Vec<WrittenPart>,
}

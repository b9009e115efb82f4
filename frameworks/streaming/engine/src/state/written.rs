//! Snapshot parts that a worker has encoded, but not yet uploaded.

use bytes::Bytes;

use crate::key::KeyGroup;

/// The final epoch, after which no state changes.
pub const LAST: u64 = u64::MAX;

/// An encoded part of one participant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenPart {
    /// The participant's name, the same on all workers.
    pub participant: String,
    /// True if it replaces all earlier parts.
    pub base: bool,
    /// Its first and last key group.
    pub groups: Option<(KeyGroup, KeyGroup)>,
    /// The encoded part.
    pub bytes: Bytes,
}

/// A worker's new parts since the last reported epoch. Nothing changed in the epochs between.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenEpoch {
    /// The epoch, or [`LAST`].
    pub epoch: u64,
    /// The parts that were written at the end of the epoch.
    pub parts: Vec<WrittenPart>,
}

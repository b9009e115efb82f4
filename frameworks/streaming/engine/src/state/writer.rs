//! The encoder of snapshot parts.

use std::ops::Range;

use super::manifest::PartLocation;
use super::pieces::Pieces;
use super::{NO_KEY_GROUP, WrittenPart, index, put_block, seal};
use crate::key::KeyGroup;

/// Builds one part of a snapshot.
#[derive(Debug)]
pub struct Writer {
    base: bool,
    epoch: u64,
    owned: Range<usize>,
    bytes: Vec<u8>,
    key_group_range: Option<(KeyGroup, KeyGroup)>,
    /// True if all workers must restore the part.
    is_broadcast: bool,
    /// The length of the header at the start of `bytes`, if the part is [divisible](Writer::allow_division).
    header_bytes: Option<usize>,
    may_merge: bool,
    pieces: Option<Pieces>,
}

impl Writer {
    /// Starts a base or delta part for the end of `epoch`, on a worker that owns the key groups `owned`.
    pub fn new(base: bool, epoch: u64, owned: Range<usize>) -> Writer {
        Writer {
            base,
            epoch,
            owned,
            bytes: Vec::new(),
            key_group_range: None,
            is_broadcast: false,
            header_bytes: None,
            may_merge: true,
            pieces: None,
        }
    }

    /// Makes a divisible part upload its blocks while they are written.
    pub(crate) fn uploading(self, pieces: Option<Pieces>) -> Writer {
        Writer { pieces, ..self }
    }

    /// Declares that a restore depends only on the order of the blocks within each key group. The part may then be
    /// sorted by key group, divided into pieces, and merged with later deltas. Call it before the first block.
    pub(crate) fn allow_division(&mut self) {
        if self.bytes.is_empty() {
            self.header_bytes = Some(0);
        }
    }

    /// Declares that a restore must see the end of this delta before any block of the next.
    pub(crate) fn forbid_merging(&mut self) {
        self.may_merge = false;
    }

    pub(crate) fn is_mergeable(&self) -> bool {
        self.may_merge && self.header_bytes.is_some()
    }

    /// [Allows division](Writer::allow_division), and writes a common block that each piece repeats. Merged deltas keep
    /// only the header of the last.
    pub(crate) fn header(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let is_leading = self.bytes.len() == self.header_bytes.unwrap_or(0);
        self.common_for_owners(write);
        self.header_bytes = is_leading.then_some(self.bytes.len());
    }

    /// Returns true if the whole state must be written, not only the changes.
    pub fn is_base(&self) -> bool {
        self.base
    }

    /// The key groups that this worker owns.
    pub fn owned(&self) -> Range<usize> {
        self.owned.clone()
    }

    /// Makes this part a base, which replaces all earlier parts, even if a delta was requested.
    pub fn force_base(&mut self) {
        self.base = true;
    }

    /// The last epoch that the snapshot covers.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Writes a block of a key group. A key group may have several blocks.
    pub fn block(&mut self, group: KeyGroup, write: impl FnOnce(&mut Vec<u8>)) {
        if let Some(header_bytes) = self.header_bytes
            && let Some(pieces) = &mut self.pieces
            && self.bytes.len() >= pieces.piece_bytes()
        {
            pieces.upload(self.base, &self.bytes);
            self.bytes.truncate(header_bytes);
        }
        self.extend_key_group_range(group);
        put_block(&mut self.bytes, group, write);
    }

    /// Writes a common block that is restored only by the workers that take over one of this worker's key groups.
    pub fn common_for_owners(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if !self.owned.is_empty() {
            self.extend_key_group_range(self.owned.start as KeyGroup);
            self.extend_key_group_range((self.owned.end - 1) as KeyGroup);
        }
        self.header_bytes = None;
        put_block(&mut self.bytes, NO_KEY_GROUP, write);
    }

    fn extend_key_group_range(&mut self, group: KeyGroup) {
        let (first, last) = self.key_group_range.unwrap_or((group, group));
        self.key_group_range = Some((first.min(group), last.max(group)));
    }

    /// Writes a common block that all workers restore.
    pub fn common(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.is_broadcast = true;
        self.header_bytes = None;
        put_block(&mut self.bytes, NO_KEY_GROUP, write);
    }

    /// Returns true if nothing was written.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the encoded part with its first and last key group, or with `None` if all workers need it.
    pub fn finish(self) -> (Vec<u8>, Option<(KeyGroup, KeyGroup)>) {
        (seal(self.bytes), self.key_group_range.filter(|_| !self.is_broadcast))
    }

    /// Returns the locations of the uploaded pieces, and the last piece. That one claims the key groups of all, so that
    /// every new owner gets the header.
    pub(crate) fn finish_pieces(self, participant: &str) -> (Vec<PartLocation>, WrittenPart) {
        let mut bytes = if self.header_bytes.is_some() && self.pieces.is_some() {
            index::encode(&[&self.bytes]).0
        } else {
            seal(self.bytes)
        };
        bytes.shrink_to_fit();
        let uploaded = self.pieces.map(Pieces::finish).unwrap_or_default();
        let last = WrittenPart {
            participant: participant.to_owned(),
            base: self.base && uploaded.is_empty(),
            groups: self.key_group_range.filter(|_| !self.is_broadcast),
            bytes: bytes.into(),
        };
        (uploaded, last)
    }
}

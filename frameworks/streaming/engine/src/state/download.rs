//! Resumable download of the parts of a snapshot that one worker needs. A part is the state that one operator, source
//! or sink wrote on one worker.
//!
//! Of a part that also has the key groups of other workers, only the index and the needed sections are read. Without an
//! index it is read whole, but the blocks of other workers are dropped as they arrive.

use std::collections::VecDeque;
use std::ops::Range;

use super::index::{self, INDEXED_BYTES_MIN, Selection};
use super::manifest::{Manifest, PartLocation};
use super::store::StoreError;
use super::{LAST, NO_KEY_GROUP, PartError, Restore, chain, seal, take_block};
use crate::key;

/// The maximum size of one range request.
const RANGE_BYTES: u64 = 8 << 20;
/// The most memory that is reserved on the word of a manifest.
const RESERVED_BYTES_MAX: u64 = 1 << 30;
/// A smaller part is never deferred.
const DEFERRED_BYTES_MIN: u64 = 64 << 10;

/// A download in progress; [`Store::download`](super::store::Store::download) drives it.
#[derive(Debug)]
pub struct Download {
    pub(crate) restore: Restore,
    pending_parts: VecDeque<PartLocation>,
    defers_large_parts: bool,
    /// The read of the first pending part, the bytes of its object that it still needs, and those that have arrived.
    read: Option<Read>,
    missing: Range<u64>,
    partial: Vec<u8>,
    received_bytes: u64,
}

#[derive(Debug)]
enum Read {
    Whole,
    Index,
    Sections(Selection),
    Filtered(Filter),
}

/// The progress of dropping the blocks of other workers.
#[derive(Debug, Default)]
struct Filter {
    kept_bytes: usize,
    /// The checksum of the kept and the dropped blocks.
    checksum: u32,
}

impl Download {
    /// Plans the download for the worker with the given `index`, out of `peers` workers.
    pub fn new(manifest: &Manifest, index: usize, peers: usize) -> Download {
        let owned = key::owned(index, peers);
        let mut restore = match manifest.epoch {
            LAST => Restore::finished(owned),
            epoch => Restore::new(epoch, owned),
        };
        if manifest.workers == peers && manifest.epoch != LAST {
            let own = manifest.parts.iter().filter(|part| part.worker == index);
            restore.own_parts = own.cloned().collect();
        }
        Download::of_parts(&manifest.parts, restore)
    }

    /// Plans to add those of `parts` to `restore` that its worker needs.
    pub(super) fn of_parts(parts: &[PartLocation], restore: Restore) -> Download {
        let needed = parts.iter().filter(|part| restore.needs(part.groups));
        Download {
            pending_parts: needed.cloned().collect(),
            restore,
            defers_large_parts: false,
            read: None,
            missing: 0..0,
            partial: Vec::new(),
            received_bytes: 0,
        }
    }

    /// Leaves large keyed parts in the store until their operator restores them. The result needs [`Restore::attach`].
    pub(crate) fn deferring(mut self) -> Download {
        self.defers_large_parts = true;
        self
    }

    /// Returns the received and the total number of bytes. The total is an estimate until all indexes are read.
    pub fn progress(&self) -> (u64, u64) {
        let later = self.pending_parts.iter().skip(usize::from(self.read.is_some()));
        let later: u64 = later.filter(|part| !self.defers(part)).map(|part| part.length).sum();
        let missing = self.missing.end.saturating_sub(self.missing.start);
        (self.received_bytes, self.received_bytes + missing + later)
    }

    fn defers(&self, part: &PartLocation) -> bool {
        self.defers_large_parts && part.groups.is_some() && part.length >= DEFERRED_BYTES_MIN
    }

    /// The object and the range to request next; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<(String, Range<u64>)>, StoreError> {
        while let Some(part) = self.pending_parts.front().cloned() {
            if let Some(Read::Filtered(filter)) = &mut self.read {
                filter.apply(&mut self.partial, &self.restore);
            }
            if !self.missing.is_empty() {
                let Range { start, end } = self.missing;
                return Ok(Some((part.path, start..end.min(start + RANGE_BYTES))));
            }

            self.advance(&part).ok_or_else(|| StoreError::Broken {
                path: part.path,
                why: PartError::Checksum.to_string(),
            })?;
            if self.read.is_none() {
                self.pending_parts.pop_front();
            }
        }
        Ok(None)
    }

    /// Starts the next read of a part, or adds the part to the restore. Returns `None` if it is corrupt.
    fn advance(&mut self, part: &PartLocation) -> Option<()> {
        let bytes = std::mem::take(&mut self.partial);
        let whole = part.offset..part.offset + part.length;
        let (name, _) = chain::split_name(&part.participant);
        match self.read.take() {
            None if self.defers(part) => self.restore.defer(name, part.clone()),
            None if part.length < INDEXED_BYTES_MIN as u64 || !self.is_shared(part) => self.start(Read::Whole, whole),
            None => {
                let start = chain::indexed_range(part).start;
                self.start(Read::Index, start..start + index::head_bytes(part.length));
            }
            Some(Read::Index) => {
                let Range { start, end } = chain::indexed_range(part);
                match Selection::new(&bytes, end - start, &self.restore.groups) {
                    Some(selection) => {
                        let range = start + selection.range.start..start + selection.range.end;
                        self.start(Read::Sections(selection), range);
                    }
                    None => self.start(Read::Filtered(Filter::default()), whole),
                }
            }
            Some(Read::Whole) => chain::unpack(part, bytes, &mut self.restore),
            Some(Read::Sections(selection)) => self.restore.add(name, part.base, selection.assemble(bytes)?),
            Some(Read::Filtered(filter)) => chain::unpack(part, filter.finish(bytes)?, &mut self.restore),
        }
        Some(())
    }

    /// Returns true if a part may have key groups of other workers.
    fn is_shared(&self, part: &PartLocation) -> bool {
        let (first, last) = part.groups.unwrap_or((0, NO_KEY_GROUP - 1));
        usize::from(first) < self.restore.groups.start || usize::from(last) >= self.restore.groups.end
    }

    fn start(&mut self, read: Read, range: Range<u64>) {
        self.partial
            .reserve_exact((range.end - range.start).min(RESERVED_BYTES_MAX) as usize);
        self.read = Some(read);
        self.missing = range;
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.partial.extend_from_slice(bytes);
        self.missing.start += bytes.len() as u64;
        self.received_bytes += bytes.len() as u64;
    }

    pub(super) fn finish(&mut self) -> Restore {
        std::mem::take(&mut self.restore)
    }
}

impl Filter {
    /// Drops the complete blocks of other workers.
    fn apply(&mut self, bytes: &mut Vec<u8>, restore: &Restore) {
        let mut position = self.kept_bytes;
        while let Some((group, block)) = take_block(&mut &bytes[position..]) {
            self.checksum = crc32c::crc32c_append(self.checksum, block);
            let length = block.len();
            if group == NO_KEY_GROUP || restore.needs(Some((group, group))) {
                bytes.copy_within(position..position + length, self.kept_bytes);
                self.kept_bytes += length;
            }
            position += length;
        }
        bytes.drain(self.kept_bytes..position);
    }

    /// Returns a part with the kept blocks, or `None` if the stored part is corrupt.
    fn finish(self, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let is_intact = bytes[self.kept_bytes..] == self.checksum.to_le_bytes();
        bytes.truncate(self.kept_bytes);
        is_intact.then(|| seal(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Part, Writer, WrittenPart};

    /// A part without an index, as older releases wrote it.
    fn plain(value: u8) -> WrittenPart {
        let mut writer = Writer::new(false, 1, 0..key::KEY_GROUPS);
        writer.header(|bytes| bytes.push(1));
        for group in (0..NO_KEY_GROUP).step_by(4) {
            writer.block(group, |bytes| bytes.extend([value; 100]));
        }
        writer.finish_pieces("step").1
    }

    /// Downloads a part for the second of eight workers, over connections that break after 1,000 bytes.
    fn download(part: &WrittenPart) -> Result<Download, StoreError> {
        let location = PartLocation {
            participant: part.participant.clone(),
            worker: 0,
            epoch: 1,
            base: false,
            groups: part.groups,
            path: "object".to_owned(),
            offset: 3,
            length: part.bytes.len() as u64,
        };
        let object = [&[0; 3], &*part.bytes].concat();
        let mut download = Download::of_parts(&[location], Restore::new(1, key::owned(1, 8)));
        while let Some((_, range)) = download.next()? {
            download.receive(&object[range.start as usize..range.end.min(range.start + 1_000) as usize]);
        }
        Ok(download)
    }

    #[test]
    fn a_worker_gets_its_blocks_from_every_kind_of_part_and_detects_damage() {
        let deltas = [plain(1), plain(2)];
        let indexed = deltas.clone().map(|delta| chain::merge("step", &[delta]));
        let cases = [
            (plain(1), 1, 101),
            (indexed[0].clone(), 1, 15),
            (chain::bundle("step", 1, &[chain::merge("step", &indexed)]), 2, 15),
            (chain::bundle("step", 1, &indexed), 2, 101),
        ];
        for (mut part, count, percent_max) in cases {
            let download_of_intact = download(&part).unwrap();
            let parts = download_of_intact.restore.parts("step");
            let mut blocks: Vec<_> = parts.flat_map(|part| part.unwrap().blocks).collect();
            let mut expected = Vec::new();
            for delta in &deltas[..count] {
                expected.extend(Part::read(false, &delta.bytes, &key::owned(1, 8)).unwrap().blocks);
            }
            blocks.sort_by_key(|(group, _)| *group);
            expected.sort_by_key(|(group, _)| *group);
            assert!(blocks == expected);
            let (received, total) = download_of_intact.progress();
            assert_eq!(received, total);
            assert!(received * 100 <= part.bytes.len() as u64 * percent_max, "{received}");

            let mut damaged = part.bytes.to_vec();
            damaged[part.bytes.len() / 5] ^= 1;
            part.bytes = damaged.into();
            assert!(matches!(download(&part), Err(StoreError::Broken { .. })));
        }
    }
}

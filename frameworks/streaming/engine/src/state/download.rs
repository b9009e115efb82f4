//! Resumable download of the parts of a snapshot that one worker needs. A part is the state that one operator, source
//! or sink wrote on one worker.

use std::collections::VecDeque;
use std::ops::Range;

use super::manifest::{Manifest, PartLocation};
use super::{LAST, Restore, chain, is_needed};
use crate::key;

/// The maximum size of one range request.
const RANGE_BYTES: u64 = 32 << 20;

/// A download in progress; [`Store::download`](super::store::Store::download) drives it.
#[derive(Debug)]
pub struct Download {
    restore: Restore,
    pending_parts: VecDeque<PartLocation>,
    /// The bytes of the first pending part that have arrived so far.
    partial: Vec<u8>,
    received_bytes: u64,
    total_bytes: u64,
}

impl Download {
    /// Plans the download for the worker with the given `index`, out of `peers` workers.
    pub fn new(manifest: &Manifest, index: usize, peers: usize) -> Download {
        let owned = key::owned(index, peers);
        let needed = manifest.parts.iter().filter(|part| is_needed(part.groups, &owned));
        let pending_parts: VecDeque<PartLocation> = needed.cloned().collect();
        let mut restore = match manifest.epoch {
            LAST => Restore::finished(owned),
            epoch => Restore::new(epoch, owned),
        };
        if manifest.workers == peers && manifest.epoch != LAST {
            let own = manifest.parts.iter().filter(|part| part.worker == index);
            restore.own_parts = own.cloned().collect();
        }
        Download {
            restore,
            total_bytes: pending_parts.iter().map(|part| part.length).sum(),
            pending_parts,
            partial: Vec::new(),
            received_bytes: 0,
        }
    }

    /// Returns the received and the total number of bytes.
    pub fn progress(&self) -> (u64, u64) {
        (self.received_bytes, self.total_bytes)
    }

    /// The object and the range to request next; `None` at the end.
    pub(super) fn next(&mut self) -> Option<(String, Range<u64>)> {
        let received = self.partial.len() as u64;
        let part = self.pending_parts.front()?;
        if received >= part.length {
            chain::unpack(part, std::mem::take(&mut self.partial), &mut self.restore);
            self.pending_parts.pop_front();
            return self.next();
        }
        let start = part.offset + received;
        let length = (part.length - received).min(RANGE_BYTES);
        self.partial.reserve_exact(length as usize);
        Some((part.path.clone(), start..start + length))
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.partial.extend_from_slice(bytes);
        self.received_bytes += bytes.len() as u64;
    }

    pub(super) fn finish(&mut self) -> Restore {
        std::mem::take(&mut self.restore)
    }
}

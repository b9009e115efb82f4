//! The plan of a response: bytes that are already encoded, and list entries that are encoded on demand.
//!
//! An `Entry` refers to one task, agent or framework in a `View`, which is an immutable snapshot of the cluster's
//! state.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use proffer_master_core::view::{Entry, View};

/// Entries in a chunk: a few hundred kilobytes.
const CHUNK_ENTRIES: usize = 256;

/// A function that appends list entries with their separators.
pub type EntryEncoder = Arc<dyn Fn(&View, &[Entry], &mut Vec<u8>) + Send + Sync>;

/// A response as a sequence of chunks.
#[derive(Debug, Default)]
pub struct ResponsePlan {
    pub(super) chunks: Vec<Chunk>,
    /// The bytes after the last chunk.
    text: Vec<u8>,
    /// The total length, if it is known before encoding.
    pub(super) length: Option<usize>,
}

/// The unit of encoding.
pub(super) enum Chunk {
    Text(Bytes),
    Entries(EntryChunk),
}

/// Consecutive entries of a list.
pub(super) struct EntryChunk {
    entries: Vec<Entry>,
    /// The separator from the previous chunk of the list, if any.
    prefix: &'static str,
    write: EntryEncoder,
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Chunk::Text(text) => write!(f, "{} bytes", text.len()),
            Chunk::Entries(chunk_entries) => write!(f, "{} entries", chunk_entries.entries.len()),
        }
    }
}

impl ResponsePlan {
    pub fn text(&mut self, text: &[u8]) {
        self.text.extend_from_slice(text);
    }

    /// Appends a list.
    pub fn list(&mut self, entries: &[Entry], separator: &'static str, write: &EntryEncoder) {
        if entries.is_empty() {
            return;
        }
        self.end_text();
        for (index, chunk) in entries.chunks(CHUNK_ENTRIES).enumerate() {
            self.chunks.push(Chunk::Entries(EntryChunk {
                entries: chunk.to_vec(),
                prefix: if index == 0 { "" } else { separator },
                write: write.clone(),
            }));
        }
    }

    /// Appends another plan.
    pub(super) fn append(&mut self, other: ResponsePlan) {
        for chunk in other.chunks {
            match chunk {
                Chunk::Text(text) => self.text(&text),
                entries @ Chunk::Entries(_) => {
                    self.end_text();
                    self.chunks.push(entries);
                }
            }
        }
        self.text(&other.text);
    }

    fn end_text(&mut self) {
        if !self.text.is_empty() {
            self.chunks.push(Chunk::Text(std::mem::take(&mut self.text).into()));
        }
    }

    /// Finishes the plan and returns its chunks.
    pub(super) fn into_chunks(mut self) -> Vec<Chunk> {
        self.end_text();
        self.chunks
    }
}

impl Chunk {
    /// Returns the length, if it is known before encoding.
    pub(super) fn length(&self) -> Option<usize> {
        match self {
            Chunk::Text(text) => Some(text.len()),
            Chunk::Entries(_) => None,
        }
    }

    pub(super) fn write(&self, view: &View, out: &mut Vec<u8>) {
        match self {
            Chunk::Text(text) => out.extend_from_slice(text),
            Chunk::Entries(chunk_entries) => {
                out.extend_from_slice(chunk_entries.prefix.as_bytes());
                (chunk_entries.write)(view, &chunk_entries.entries, out);
            }
        }
    }
}

//! An answer before it is written: text that is there, and lists whose entries are written when it is their turn.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use proffer_master_core::view::{Entry, View};

/// Entries in a chunk: a few hundred kilobytes.
const CHUNK_ENTRIES: usize = 256;

/// Appends entries, with what stands between them.
pub type Write = Arc<dyn Fn(&View, &[Entry], &mut Vec<u8>) + Send + Sync>;

/// An answer before it is written.
#[derive(Debug, Default)]
pub struct Outline {
    pub(super) pieces: Vec<Piece>,
    /// The text after the last of them.
    text: Vec<u8>,
    /// How many bytes it has, where that is known before it is written.
    pub(super) length: Option<usize>,
}

/// What is written at once.
pub(super) enum Piece {
    Text(Bytes),
    Entries(Entries),
}

/// Neighbours in a list.
pub(super) struct Entries {
    entries: Vec<Entry>,
    /// The separator from the previous chunk of the list, if any.
    prefix: &'static str,
    write: Write,
}

impl fmt::Debug for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Piece::Text(text) => write!(f, "{} bytes", text.len()),
            Piece::Entries(some) => write!(f, "{} entries", some.entries.len()),
        }
    }
}

impl Outline {
    /// Appends text.
    pub fn text(&mut self, text: &[u8]) {
        self.text.extend_from_slice(text);
    }

    /// Appends a list.
    pub fn list(&mut self, entries: &[Entry], separator: &'static str, write: &Write) {
        if entries.is_empty() {
            return;
        }
        self.end_text();
        for (index, chunk) in entries.chunks(CHUNK_ENTRIES).enumerate() {
            self.pieces.push(Piece::Entries(Entries {
                entries: chunk.to_vec(),
                prefix: if index == 0 { "" } else { separator },
                write: write.clone(),
            }));
        }
    }

    /// Appends another.
    pub(super) fn append(&mut self, other: Outline) {
        for piece in other.pieces {
            match piece {
                Piece::Text(text) => self.text(&text),
                entries @ Piece::Entries(_) => {
                    self.end_text();
                    self.pieces.push(entries);
                }
            }
        }
        self.text(&other.text);
    }

    fn end_text(&mut self) {
        if !self.text.is_empty() {
            self.pieces.push(Piece::Text(std::mem::take(&mut self.text).into()));
        }
    }

    /// The pieces, of which the last may be the only one.
    pub(super) fn into_pieces(mut self) -> Vec<Piece> {
        self.end_text();
        self.pieces
    }
}

impl Piece {
    /// How many bytes it has, where that is known before it is written.
    pub(super) fn length(&self) -> Option<usize> {
        match self {
            Piece::Text(text) => Some(text.len()),
            Piece::Entries(_) => None,
        }
    }

    pub(super) fn write(&self, view: &View, out: &mut Vec<u8>) {
        match self {
            Piece::Text(text) => out.extend_from_slice(text),
            Piece::Entries(some) => {
                out.extend_from_slice(some.prefix.as_bytes());
                (some.write)(view, &some.entries, out);
            }
        }
    }
}

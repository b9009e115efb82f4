//! An answer before it is written: text that is there, and lists whose entries are written when it is their turn.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use proffer_master_core::view::{Entry, View};

/// So many entries are written at once, and the rest of their last run, but no more than twice as many: some hundred kilobytes.
const ENTRIES: usize = 256;

/// An answer of so many bytes takes long to send.
const LARGE_BYTES: usize = 1 << 20;
/// About what an entry has.
const ENTRY_BYTES: usize = 512;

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
    /// What is written of each entry depends on its message alone.
    pub(super) is_reusable: bool,
}

/// What is written at once.
pub(super) enum Piece {
    Text(Bytes),
    Entries(Entries),
}

/// Neighbours in a list.
pub(super) struct Entries {
    entries: Vec<Entry>,
    /// Others of the list are before them.
    goes_on: bool,
    /// What stands between entries.
    separator: &'static str,
    write: Write,
}

/// Some of [`Entries`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) entries: &'a [Entry],
    /// Others of the list are before them.
    pub(super) goes_on: bool,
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
        let mut rest = entries;
        while !rest.is_empty() {
            let most = rest.len().min(2 * ENTRIES);
            let end = (ENTRIES..most).find(|index| rest[*index].begins_run());
            let (own, others) = rest.split_at(end.unwrap_or(most));
            self.pieces.push(Piece::Entries(Entries {
                entries: own.to_vec(),
                goes_on: rest.len() < entries.len(),
                separator,
                write: write.clone(),
            }));
            rest = others;
        }
    }

    /// Says that what is written of each entry depends on its message alone. Later answers to the same question may then use it again.
    pub fn reusable(self) -> Self {
        Outline {
            is_reusable: true,
            ..self
        }
    }

    /// Whether it takes long to send.
    pub(super) fn is_large(&self) -> bool {
        let bytes = self.pieces.iter().map(|piece| match piece {
            Piece::Text(text) => text.len(),
            Piece::Entries(some) => some.entries.len() * ENTRY_BYTES,
        });
        bytes.sum::<usize>() + self.text.len() >= LARGE_BYTES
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
                let all = Run {
                    entries: &some.entries,
                    goes_on: some.goes_on,
                };
                some.write(view, all, out);
            }
        }
    }
}

impl Entries {
    /// All of them, divided where they are in other answers too.
    pub(super) fn runs(&self) -> impl Iterator<Item = Run<'_>> {
        let runs = self.entries.chunk_by(|_, next| !next.begins_run());
        runs.enumerate().map(|(number, entries)| Run {
            entries,
            goes_on: self.goes_on || number > 0,
        })
    }

    pub(super) fn write(&self, view: &View, run: Run<'_>, out: &mut Vec<u8>) {
        if run.goes_on {
            out.extend_from_slice(self.separator.as_bytes());
        }
        (self.write)(view, run.entries, out);
    }
}

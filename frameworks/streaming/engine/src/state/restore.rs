//! The downloaded snapshot parts from which a worker restores its state. A part is the state that one participant (an
//! operator, a source or a sink) wrote on one worker: either a base with the whole state, or a delta with the changes
//! since its previous part.

use std::collections::HashMap;
use std::ops::Range;

use super::Part;

/// The encoded parts of a snapshot, by participant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restore {
    epoch: u64,
    finished: bool,
    groups: Range<usize>,
    parts: HashMap<String, Vec<(bool, Vec<u8>)>>,
    /// The participants that restore the parts of another one, or none.
    redirections: HashMap<String, Option<String>>,
}

impl Restore {
    /// No snapshot: the job starts from the beginning.
    pub fn nothing() -> Restore {
        Restore::default()
    }

    /// The snapshot taken at the end of `epoch`, for a worker that owns the key groups in `groups`.
    pub fn new(epoch: u64, groups: Range<usize>) -> Restore {
        Restore {
            epoch,
            finished: false,
            groups,
            parts: HashMap::new(),
            redirections: HashMap::new(),
        }
    }

    /// The snapshot of a job that had read all its input. The only remaining work is to commit the staged output of its
    /// sinks.
    pub fn finished(groups: Range<usize>) -> Restore {
        Restore {
            finished: true,
            ..Restore::new(0, groups)
        }
    }

    /// Adds a part of a participant. The parts of each worker must be added in the order of writing.
    pub fn add(&mut self, participant: &str, base: bool, bytes: Vec<u8>) {
        self.parts
            .entry(participant.to_owned())
            .or_default()
            .push((base, bytes));
    }

    /// The epoch of the snapshot; zero without one.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns true if the job had read all its input.
    pub(crate) fn is_finished(&self) -> bool {
        self.finished
    }

    /// Makes a participant restore the parts that `writer` wrote, or start empty.
    pub(crate) fn redirect(&mut self, participant: &str, writer: Option<&str>) {
        self.redirections
            .insert(participant.to_owned(), writer.map(str::to_owned));
    }

    pub(crate) fn parts<'a>(&'a self, participant: &str) -> impl Iterator<Item = Result<Part<'a>, String>> + use<'a> {
        let redirection = self.redirections.get(participant);
        let writer = redirection.map_or(Some(participant), Option::as_deref);
        let parts = writer.and_then(|writer| self.parts.get(writer)).into_iter().flatten();
        parts.map(|(base, bytes)| {
            Part::read(*base, bytes, &self.groups).map_err(|error| format!("failed to decode a snapshot part: {error}"))
        })
    }

    /// The number of parts of a participant.
    pub fn count(&self, participant: &str) -> usize {
        self.parts.get(participant).map_or(0, Vec::len)
    }
}

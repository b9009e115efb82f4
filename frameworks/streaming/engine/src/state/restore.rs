//! The downloaded snapshot parts from which a worker restores its state. A part is the state that one participant (an
//! operator, a source or a sink) wrote on one worker: either a base with the whole state, or a delta with the changes
//! since its previous part.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use super::manifest::PartLocation;
use super::pieces::{JobStore, PieceStore};
use super::publication::Publication;
use super::{Download, Part, chain, is_needed};
use crate::expr::compat::{self, PlanVersion};
use crate::key::KeyGroup;

/// The encoded parts of a snapshot, by participant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restore {
    epoch: u64,
    finished: bool,
    pub(super) groups: Range<usize>,
    parts: HashMap<String, Vec<StoredPart>>,
    /// The participants that restore the parts of another one, or none.
    redirections: HashMap<String, Option<String>>,
    /// The locations of the parts that this worker's predecessor wrote, if it had the same key groups.
    pub(super) own_parts: Vec<PartLocation>,
    is_chained: bool,
    /// The record that covers this snapshot, on the first worker.
    pub(crate) publication: Option<Publication>,
    pub(crate) store: Option<JobStore>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum StoredPart {
    Downloaded { base: bool, bytes: Vec<u8> },
    Deferred(PartLocation),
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
            groups,
            ..Restore::default()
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
            .push(StoredPart::Downloaded { base, bytes });
    }

    /// Like [`Restore::add`], for a part that stays in the store until [`Restore::for_each_part`] reaches it.
    pub(super) fn defer(&mut self, participant: &str, location: PartLocation) {
        let parts = self.parts.entry(participant.to_owned()).or_default();
        parts.push(StoredPart::Deferred(location));
    }

    /// Sets the store from which the worker reads deferred parts, and to which it writes pieces.
    pub(crate) fn attach(&mut self, pieces: Arc<dyn PieceStore>, job: &str) {
        let job = job.to_owned();
        self.store = Some(JobStore { pieces, job });
    }

    /// Declares the planner version with which the job's next manifests are written. From version 3 on, they may have
    /// bundles of deltas, and parts of this snapshot. Both save full snapshots.
    pub fn continue_with(&mut self, version: PlanVersion) {
        self.is_chained = compat::SNAPSHOT_CHAINS.applies_to(version);
    }

    /// Returns true if the next snapshots may have the parts of [`chain`].
    pub(crate) fn is_chained(&self) -> bool {
        self.is_chained
    }

    /// The restored base and deltas of a participant under its present name, if its next snapshot may continue them.
    pub(crate) fn chain(&self, participant: &str) -> Option<Vec<PartLocation>> {
        let writer = self.writer_of(participant)?;
        let parts = self.own_parts.iter();
        let parts = parts.filter(|part| chain::split_name(&part.participant).0 == writer);
        let mut parts: Vec<PartLocation> = parts.cloned().collect();
        for part in &mut parts {
            part.participant.replace_range(..writer.len(), participant);
        }
        (self.is_chained && parts.first()?.base).then_some(parts)
    }

    pub(super) fn needs(&self, groups: Option<(KeyGroup, KeyGroup)>) -> bool {
        is_needed(groups, &self.groups)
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

    fn writer_of<'a>(&'a self, participant: &'a str) -> Option<&'a str> {
        let redirection = self.redirections.get(participant);
        redirection.map_or(Some(participant), Option::as_deref)
    }

    fn stored_parts(&self, participant: &str) -> &[StoredPart] {
        let parts = self.writer_of(participant).and_then(|writer| self.parts.get(writer));
        parts.map_or(&[], Vec::as_slice)
    }

    fn decode<'a>(&self, part: &'a StoredPart) -> Result<Part<'a>, String> {
        match part {
            StoredPart::Downloaded { base, bytes } => Part::read(*base, bytes, &self.groups)
                .map_err(|error| format!("failed to decode a snapshot part: {error}")),
            StoredPart::Deferred(location) => Err(format!("{} has the state of another kind of step", location.path)),
        }
    }

    /// The parts of a participant without keyed state.
    pub(crate) fn parts<'a>(&'a self, participant: &str) -> impl Iterator<Item = Result<Part<'a>, String>> + use<'a> {
        self.stored_parts(participant).iter().map(|part| self.decode(part))
    }

    /// Visits the parts of a participant, with one deferred part in memory at a time.
    pub(crate) fn for_each_part(
        &self,
        participant: &str,
        mut visit: impl FnMut(Part<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        for part in self.stored_parts(participant) {
            if let StoredPart::Deferred(location) = part
                && let Some(JobStore { pieces, .. }) = &self.store
            {
                let empty = Restore::new(self.epoch, self.groups.clone());
                let downloaded = pieces.read_piece(&mut Download::of_parts(std::slice::from_ref(location), empty))?;
                for part in downloaded.parts.values().flatten() {
                    visit(self.decode(part)?)?;
                }
            } else {
                visit(self.decode(part)?)?;
            }
        }
        Ok(())
    }

    /// The number of parts of a participant.
    pub fn count(&self, participant: &str) -> usize {
        self.parts.get(participant).map_or(0, Vec::len)
    }
}

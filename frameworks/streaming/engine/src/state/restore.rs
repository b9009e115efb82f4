//! The downloaded snapshot parts from which a worker restores its state. A part is the state that one participant (an
//! operator, a source or a sink) wrote on one worker: either a base with the whole state, or a delta with the changes
//! since its previous part.

use std::collections::HashMap;
use std::ops::Range;

use super::manifest::PartLocation;
use super::{Part, chain, is_needed};
use crate::expr::compat::PlanVersion;
use crate::key::KeyGroup;

/// The encoded parts of a snapshot, by participant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restore {
    epoch: u64,
    finished: bool,
    groups: Range<usize>,
    parts: HashMap<String, Vec<(bool, Vec<u8>)>>,
    /// The participants that restore the parts of another one, or none.
    redirections: HashMap<String, Option<String>>,
    /// The locations of the parts that this worker's predecessor wrote, if it had the same key groups.
    pub(super) own_parts: Vec<PartLocation>,
    is_chained: bool,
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
            .push((base, bytes));
    }

    /// Declares the planner version with which the job's next manifests are written. From version 3 on, they may have
    /// bundles of deltas, and parts of this snapshot. Both save full snapshots.
    pub fn continue_with(&mut self, version: PlanVersion) {
        self.is_chained = version >= PlanVersion::V3;
    }

    /// Returns true if the next snapshots may have the parts of [`chain`].
    pub(crate) fn is_chained(&self) -> bool {
        self.is_chained
    }

    /// The restored base and deltas of a participant, if its next snapshot may continue them. After a change of the
    /// script, a part may have another layout or writer, so nothing is continued.
    pub(crate) fn chain(&self, participant: &str) -> Option<Vec<PartLocation>> {
        let parts = self.own_parts.iter();
        let parts = parts.filter(|part| chain::split_name(&part.participant).0 == participant);
        let parts: Vec<PartLocation> = parts.cloned().collect();
        (self.is_chained && self.redirections.is_empty() && parts.first()?.base).then_some(parts)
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

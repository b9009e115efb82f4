//! Quorum protection: members without data are never a majority of a replicated service's voters.
//!
//! A majority of empty members would elect one of them, and the members with data would then discard it. So the
//! replacement or the first start of a member is *held* while it would create such a majority. A new member is *empty*
//! until it has joined:
//! - it has stayed ready for `min_ready_seconds`;
//! - a majority of the voters is ready, including one with data;
//! - its readiness check can show that it is part of a quorum, or else all voters with data are ready.
//!
//! While no voter has data the service is being founded, and nothing is held.

use super::Service;
use crate::plan::volume_sets::{VolumeSet, VolumeSets};
use crate::plan::{Effect, InstanceId, Millis, Phase, millis};
use crate::spec::Probe;

/// The indices of a service's voters, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    pub with_data: Vec<u32>,
    pub empty: Vec<u32>,
}

impl Voters {
    /// The largest number of voters that is not a majority.
    pub(super) fn minority(&self) -> usize {
        (self.with_data.len() + self.empty.len()) / 2
    }
}

impl Service {
    /// Returns true if the instances are members that replicate the data in their volumes.
    pub fn is_replicated(&self) -> bool {
        (self.spec.members.is_some() || self.references().members) && self.spec.is_stateful()
    }

    pub fn voters(&self, volume_sets: &VolumeSets) -> Voters {
        let limit = self.spec.members.as_ref().and_then(|members| members.voters);
        let count = if self.is_replicated() {
            limit.unwrap_or(u32::MAX)
        } else {
            0
        };
        let has_data = |index: &u32| {
            let volume_set = self.volume_set(*index, volume_sets);
            volume_set.is_some_and(|set| set.has_data() && !set.is_empty)
        };
        let (with_data, empty) = self.member_indices().take(count as usize).partition(has_data);
        Voters { with_data, empty }
    }

    /// Returns true if the readiness check can show that a member has joined. An open port cannot.
    pub fn checks_membership(&self) -> bool {
        let readiness = self.spec.readiness.as_ref();
        readiness.is_some_and(|check| !matches!(check.probe, Probe::Tcp { .. }))
    }

    /// Returns true if empty voters would be a majority without this member's data.
    pub fn holds_replacement(&self, index: u32, volume_sets: &VolumeSets) -> bool {
        let voters = self.voters(volume_sets);
        let is_leaving = |other: &&u32| **other == index || self.stops.is_replacing(**other);
        let empty = voters.empty.len() + voters.with_data.iter().filter(is_leaving).count();
        self.desired() > 1 && voters.with_data.contains(&index) && empty > voters.minority()
    }

    /// Returns true if a request or `replace_after_seconds` calls for a replacement that is held.
    pub fn has_held_replacement(&self, now: Millis, index: u32, volume_sets: &VolumeSets) -> bool {
        let volume_set = self.volume_set(index, volume_sets);
        let is_due = self.stops.replacement(index).is_some()
            || volume_set.is_some_and(|set| volume_sets.has_timed_out(now, self, set));
        is_due && !self.stops.is_resetting() && self.holds_replacement(index, volume_sets)
    }

    /// Records the empty members that have joined.
    pub(in crate::plan) fn record_joins(
        &mut self,
        now: Millis,
        volume_sets: &mut VolumeSets,
        effects: &mut Vec<Effect>,
    ) {
        self.next_join_at = None;
        if !self.is_replicated() {
            return;
        }
        let voters = self.voters(volume_sets);
        let ready = |indices: &[u32]| indices.iter().filter(|index| self.is_available(**index)).count();
        let (ready_with_data, is_founding) = (ready(&voters.with_data), voters.with_data.is_empty());
        let has_majority = ready_with_data + ready(&voters.empty) > voters.minority();
        let has_source = ready_with_data == voters.with_data.len() || ready_with_data > 0 && self.checks_membership();
        if !has_majority || !has_source {
            return;
        }
        for index in self.member_indices() {
            let slot = self.slots.get(&index).filter(|slot| slot.task.is_some());
            let Some(slot) = slot.filter(|_| self.volume_set(index, volume_sets).is_some_and(|set| set.is_empty))
            else {
                continue;
            };
            let ready_since = slot.ready_since().filter(|_| self.is_available(index));
            let joins_at = ready_since.map(|since| since + millis(self.spec.min_ready_seconds()));
            if is_founding || joins_at.is_some_and(|at| at <= now) {
                volume_sets.mark_joined(&InstanceId::new(&self.spec.id, index), effects);
            } else {
                self.next_join_at = self.next_join_at.into_iter().chain(joins_at).min();
            }
        }
    }

    /// Returns true if the voters that are up cannot form a quorum without an empty member. Those that a scale-up has
    /// added are not part of the quorum yet.
    pub(super) fn lacks_quorum(&self, voters: &Voters, volume_sets: &VolumeSets) -> bool {
        let Some(last) = voters.with_data.last().filter(|_| !voters.empty.is_empty()) else {
            return false;
        };
        let has_been_ready = |index: &&u32| self.is_up(**index) && self.slots[*index].has_been_ready;
        let is_replacement = |index: &&u32| {
            let instance = InstanceId::new(&self.spec.id, **index);
            *index < last || volume_sets.obsolete().any(|old| old.instance == instance)
        };
        let counted = voters
            .empty
            .iter()
            .filter(|index| has_been_ready(index) || is_replacement(index));
        let up = voters.with_data.iter().filter(|index| self.is_up(**index));
        2 * (up.count() + voters.empty.iter().filter(has_been_ready).count())
            <= voters.with_data.len() + counted.count()
    }

    /// Returns true unless a member is lost or fails to start. A planned stop does not count.
    pub(super) fn is_up(&self, index: u32) -> bool {
        self.slots.get(&index).is_some_and(|slot| match slot.phase {
            _ if !slot.is_reconciled => true,
            Phase::Missing { .. } => slot.was_stopped,
            Phase::Starting => slot.failures == 0 && !self.is_silent(slot),
            Phase::Running { .. } => !self.is_silent(slot),
            Phase::Unreachable { .. } => false,
        })
    }

    pub(super) fn volume_set<'a>(&self, index: u32, volume_sets: &'a VolumeSets) -> Option<&'a VolumeSet> {
        volume_sets.of(&InstanceId::new(&self.spec.id, index))
    }
}

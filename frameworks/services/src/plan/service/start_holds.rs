//! Start holds: the instances that must not be launched now, although they may have no task.

use std::collections::BTreeMap;

use super::Service;
use super::quorum::Voters;
use crate::plan::volume_sets::VolumeSets;

/// Why an instance must not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartHold {
    /// Its volumes are being copied to another agent.
    Move,
    /// The service starts over, and some instances still have their old data.
    Reset,
    /// Empty members would be a majority.
    Majority,
    /// The surviving member with this index must get the new member list first.
    Survivor(u32),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StartHolds {
    by_index: BTreeMap<u32, StartHold>,
    is_quorum_lost: bool,
}

impl Service {
    pub fn start_hold(&self, index: u32) -> Option<StartHold> {
        self.start_holds.by_index.get(&index).copied()
    }

    /// Returns true if the surviving members need an empty one to form a quorum.
    pub fn is_quorum_lost(&self) -> bool {
        self.start_holds.is_quorum_lost
    }

    /// Re-evaluates the holds. Returns true if they have changed.
    pub(in crate::plan) fn update_start_holds(&mut self, volume_sets: &VolumeSets) -> bool {
        let voters = self.voters(volume_sets);
        let is_quorum_lost = self.lacks_quorum(&voters, volume_sets);
        let mut by_index = self.empty_member_holds(&voters, is_quorum_lost, volume_sets);
        let moving = volume_sets.of_service(&self.spec.id).filter(|set| set.awaits_copy());
        by_index.extend(moving.map(|set| (set.instance.index, StartHold::Move)));
        if self.stops.is_resetting() {
            by_index.extend(self.member_indices().map(|index| (index, StartHold::Reset)));
        }
        let holds = StartHolds {
            by_index,
            is_quorum_lost,
        };
        if holds == self.start_holds {
            return false;
        }
        let before = std::mem::replace(&mut self.start_holds, holds).by_index;
        let affected: Vec<u32> = before.keys().chain(self.start_holds.by_index.keys()).copied().collect();
        affected.into_iter().for_each(|index| self.update_counters(index));
        true
    }

    fn empty_member_holds(
        &self,
        voters: &Voters,
        is_quorum_lost: bool,
        volume_sets: &VolumeSets,
    ) -> BTreeMap<u32, StartHold> {
        if voters.with_data.is_empty() {
            return BTreeMap::new();
        }
        let has_old_list =
            |index: &&u32| is_quorum_lost && self.is_up(**index) && self.dependencies.stale.contains(index);
        let survivor = voters.with_data.iter().find(has_old_list);
        let has_run = |index: u32| self.volume_set(index, volume_sets).is_some_and(|set| set.has_data());
        let mut empty = voters.empty.clone();
        empty.sort_by_key(|index| (!self.has_task(*index), !has_run(*index)));
        let holds = empty.into_iter().enumerate().filter_map(|(position, index)| {
            let hold = match position < voters.minority() {
                true => StartHold::Survivor(*survivor?),
                false => StartHold::Majority,
            };
            // A member must be placed before the member list is complete, and cannot start until then anyway.
            let is_placed = self.volume_set(index, volume_sets).is_some_and(|set| set.exists);
            (is_placed || !self.places_all_before_launch()).then_some((index, hold))
        });
        holds.collect()
    }
}

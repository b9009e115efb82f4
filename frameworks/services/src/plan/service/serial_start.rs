//! Serial start: with `members.start: serial`, a new *member* (instance of a replicated service) starts when the member
//! before it is ready.
//!
//! Only first starts wait. After a power cut the members may need each other to become ready, so ordering their
//! restarts could deadlock.

use super::Service;
use crate::plan::Slot;
use crate::plan::volume_sets::VolumeSets;
use crate::spec::StartOrder;

impl Service {
    /// Returns true if a new member must not start yet, because the member before it is not ready.
    pub fn waits_to_start(&self, index: u32) -> bool {
        let is_new = self.highest_started.is_none_or(|highest| index > highest);
        self.starts_serially()
            && is_new
            && Self::ordinal(index) > 0
            && !self.slots.get(&(index - 1)).is_some_and(Slot::is_ready)
    }

    /// Re-evaluates which members may start.
    pub(in crate::plan) fn advance_serial_start(&mut self, volume_sets: &VolumeSets) {
        if !self.starts_serially() {
            return;
        }
        let launched = self.slots.iter().rev().find(|(_, slot)| slot.task.is_some());
        let highest = self.highest_started.max(launched.map(|(index, _)| *index));
        // After a scheduler failover or a re-creation of the service, a member's volumes may be the only evidence that
        // it has run.
        let with_data = volume_sets.of_service(&self.spec.id).filter(|set| set.has_data());
        let with_data = with_data.map(|set| set.instance.index);
        let highest = highest.max(with_data.filter(|index| self.slots.contains_key(index)).max());
        // A member that a scale-down has removed counts as new if it is added again.
        self.highest_started = highest.min(self.slots.keys().next_back().copied());
        let missing = self.slots.iter().filter(|(_, slot)| slot.task.is_none());
        let missing: Vec<u32> = missing.map(|(index, _)| *index).collect();
        missing.into_iter().for_each(|index| self.update_counters(index));
    }

    fn starts_serially(&self) -> bool {
        let members = self.spec.members.as_ref();
        members.is_some_and(|members| members.start == StartOrder::Serial)
    }
}

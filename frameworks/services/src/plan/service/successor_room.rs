//! The precondition of an update in place: a ready instance stops only when its successor can start.

use super::Service;
use crate::plan::Launch;
use crate::plan::rollout::UpdateBounds;

/// The room for the successors of a service's instances. It is secured for one instance at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct SuccessorRoom {
    /// True if the new version does not fit in the place of the old one.
    is_needed: bool,
    /// The task whose successor has room.
    secured: Option<String>,
    /// The index for which offers were last revived.
    requested: Option<u32>,
}

impl SuccessorRoom {
    pub(super) fn new(is_needed: bool) -> Self {
        Self {
            is_needed,
            ..Self::default()
        }
    }
}

impl Service {
    /// The task that stops next for the update, once its successor has room.
    pub(crate) fn awaited_room(&self) -> Option<&Launch> {
        if !self.room.is_needed || self.is_frozen() || !self.rollout.is_rolling() || self.blue_green.awaits_switch() {
            return None;
        }
        // The previous successor must take its own room first.
        let is_replacing = self
            .slots
            .values()
            .any(|slot| slot.killing || slot.task.is_none() && slot.was_stopped);
        if is_replacing || UpdateBounds::of(&self.spec).min_available >= self.desired() {
            return None;
        }
        let next = self
            .counters
            .outdated_ready
            .iter()
            .find_map(|index| self.endangered_task(*index));
        next.filter(|task| !self.has_room_after(task))
    }

    /// Returns true if the successor of this task has room.
    pub(crate) fn has_room_after(&self, task: &Launch) -> bool {
        self.room.secured.as_ref() == Some(&task.task_id)
    }

    /// Returns true if the update must not stop this instance, because its successor lacks room or an address.
    pub(super) fn lacks_successor(&self, index: u32) -> bool {
        let is_blocked = |task| self.awaits_address() || self.room.is_needed && !self.has_room_after(task);
        self.endangered_task(index).is_some_and(is_blocked)
    }

    /// The ready task of an older version at this index, unless a surge instance stands in for it or it must leave.
    fn endangered_task(&self, index: u32) -> Option<&Launch> {
        let slot = self
            .slots
            .get(&index)
            .filter(|slot| slot.is_ready() && self.evacuation_cause(slot).is_none())?;
        let has_stand_in = self.counters.ready > self.desired();
        slot.task
            .as_ref()
            .filter(|task| task.version != self.instance_version && !has_stand_in)
    }

    pub(in crate::plan) fn secure_room(&mut self, task_id: String) {
        self.room.secured = Some(task_id);
    }

    /// Returns true if another instance than before waits for room.
    pub(super) fn request_room(&mut self) -> bool {
        let awaited = self.awaited_room().map(|task| task.instance.index);
        std::mem::replace(&mut self.room.requested, awaited) != awaited && awaited.is_some()
    }
}

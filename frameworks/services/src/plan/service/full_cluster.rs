//! Restarts and updates in a cluster without spare room.
//!
//! The master holds the resources of a terminated instance for its service, as a *vacancy*. A surge instance must not
//! take the vacancy of a desired one: it stops only when all desired instances are ready, so the update could not finish.

use super::{Service, progress_timeout};
use crate::plan::rollout::UpdateBounds;
use crate::plan::{Effect, Millis, Phase, Slot};
use crate::spec::ServiceSpec;

/// The time for which an instance of an update waits for room, before it takes the place of another.
const ROOM_TIMEOUT: Millis = 5_000;

impl Service {
    /// The instances that may be launched now, the desired ones first.
    pub(crate) fn launch_order(&self, now: Millis) -> Vec<u32> {
        let mut missing: Vec<u32> = self.missing(now).collect();
        if missing.len() > 1 {
            let wanted = self.index_ranges(0);
            missing.sort_by_key(|index| !wanted.contains(*index));
        }
        missing
    }

    /// Returns how many of the first instances of a [`launch_order`](Self::launch_order) may take vacancies.
    pub(crate) fn successor_count(&self, missing: &[u32]) -> usize {
        if self
            .desired_slots()
            .all(|slot| slot.task.is_some() && !slot.is_terminating())
        {
            return missing.len();
        }
        let wanted = self.index_ranges(0);
        missing.partition_point(|index| wanted.contains(*index))
    }

    /// The number of instances for which the master keeps resources, including the surge.
    pub(crate) fn places(&self) -> u32 {
        if self.awaits_agents() {
            // A new scheduler does not know the size of a per-agent service yet.
            return u32::MAX;
        }
        let wanted = self.index_ranges(0);
        let allowed = self.allowed_indices();
        // Surplus instances count while they stop, or they would displace the vacancy of one that stays.
        let is_kept = |(index, slot): &(&u32, &Slot)| {
            wanted.contains(**index) || slot.task.is_some() || allowed.contains(**index) && slot.last_exit.is_some()
        };
        u32::try_from(self.slots.iter().filter(is_kept).count()).unwrap_or(u32::MAX)
    }

    /// Returns true if the service has been changed, or an instance has terminated.
    pub(crate) fn has_history(&self) -> bool {
        self.version > 1 || self.restarts > 0 || self.slots.values().any(|slot| slot.last_exit.is_some())
    }

    /// Lets an update whose instances find no room continue in place, or wait. `fits_in_place` returns true if a new
    /// instance fits wherever an old one runs, so that the version is not at fault. `has_dead_address` takes a task id.
    /// Returns true if a tick must follow.
    pub(in crate::plan) fn handle_lack_of_room(
        &mut self,
        now: Millis,
        fits_in_place: impl Fn(&ServiceSpec) -> bool,
        has_dead_address: impl Fn(&str) -> bool,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if !self.rollout.is_rolling() || self.surge() == 0 || self.missing(now).next().is_none() {
            return false;
        }
        let is_overdue = self.missing(now.saturating_sub(ROOM_TIMEOUT)).next().is_some();
        if is_overdue
            && let Some(index) = self
                .dispensable_instance(now)
                .or_else(|| self.next_with_dead_address(has_dead_address))
        {
            self.kill(index, effects);
            return true;
        }
        if !self.lacks_only_surge() {
            return false;
        }

        if fits_in_place(&self.spec) {
            self.rollout.extend(now.saturating_add(progress_timeout(&self.spec)));
        }
        let replaceable = self
            .desired()
            .saturating_sub(UpdateBounds::of(&self.spec).min_available);
        let may_replace = self
            .rollout
            .pending_canary()
            .is_some_and(|canary| canary.instances <= replaceable);
        self.rollout.is_canary_in_place |= is_overdue && may_replace;
        true
    }

    /// Returns an instance whose place the update needs, and that it can stop within `minimum_healthy`.
    fn dispensable_instance(&self, now: Millis) -> Option<u32> {
        if self.is_ordered() || self.slots.values().any(Slot::is_terminating) {
            return None;
        }
        if self.outdated() > 0 {
            // An instance of a broken version serves nothing, and must not block the way back.
            let mut unready = self.counters.outdated_unready.iter().copied();
            let is_rollback = self.rollout.rollback.is_some();
            let is_broken = |index: &u32| {
                let slot = &self.slots[index];
                !self.is_silent(slot) && (is_rollback || !slot.has_been_ready)
            };
            return unready
                .find(is_broken)
                .filter(|_| self.rollout.pending_canary().is_none());
        }

        // A desired instance has lost its place, and a surge instance has one.
        self.missing(now.saturating_sub(ROOM_TIMEOUT))
            .find(|index| self.is_wanted(*index))?;
        let (index, _) = self
            .slots
            .iter()
            .rfind(|(index, slot)| slot.is_ready() && !self.is_wanted(**index))?;
        (self.counters.ready > UpdateBounds::of(&self.spec).min_available).then_some(*index)
    }

    /// Returns the next instance to replace in place because it cannot reach a dependency. `minimum_healthy` would only
    /// prolong that outage. Such instances may still do other work, so each waits for the previous successor.
    fn next_with_dead_address(&self, has_dead_address: impl Fn(&str) -> bool) -> Option<u32> {
        let outdated = self.tasks_with_old_addresses();
        let is_replacing = |slot: &Slot| match &slot.task {
            Some(task) => slot.is_terminating() || !slot.is_ready() && !outdated.contains(&task.task_id),
            None => slot.was_stopped,
        };
        let mut responsive = self.slots.iter().filter(|(_, slot)| !self.is_silent(slot));
        if self.is_ordered() || responsive.clone().any(|(_, slot)| is_replacing(slot)) {
            return None;
        }

        responsive.find_map(|(index, slot)| {
            let task_id = &slot.task.as_ref()?.task_id;
            // A successor could not use the room on a draining agent.
            let leaves_room = self.evacuation_cause(slot).is_none();
            (leaves_room && outdated.contains(task_id) && has_dead_address(task_id)).then_some(*index)
        })
    }

    /// Returns true if all instances are ready, except for surge instances that have not failed.
    fn lacks_only_surge(&self) -> bool {
        let is_fine = |(index, slot): (&u32, &Slot)| match slot.phase {
            Phase::Missing { .. } => !self.is_wanted(*index) && slot.failures == 0,
            _ => slot.is_ready(),
        };
        self.outdated() > 0 && !self.is_evacuating() && self.slots.iter().all(is_fine)
    }
}

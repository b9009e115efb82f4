//! Restarts and updates in a cluster without spare room.
//!
//! The master holds the resources of a terminated instance for its service, as a *vacancy*. A surge instance must not
//! take the vacancy of a desired one: it stops only when all desired instances are ready, so the update could not finish.

use super::{Service, progress_timeout};
use crate::plan::rollout::UpdateBounds;
use crate::plan::{Millis, Phase};

/// The time for which a canary waits for room beside the old instances, before it replaces some of them.
const CANARY_ROOM_TIMEOUT: Millis = 5_000;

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
        let wanted = self.index_ranges(0);
        let allowed = self.allowed_indices();
        // Surplus instances count while they stop, or they would displace the vacancy of one that stays.
        let is_kept = |(index, slot): &(&u32, &super::Slot)| {
            wanted.contains(**index) || slot.task.is_some() || allowed.contains(**index) && slot.last_exit.is_some()
        };
        u32::try_from(self.slots.iter().filter(is_kept).count()).unwrap_or(u32::MAX)
    }

    /// Returns true if the service has been changed, or an instance has terminated.
    pub(crate) fn has_history(&self) -> bool {
        self.version > 1 || self.restarts > 0 || self.slots.values().any(|slot| slot.last_exit.is_some())
    }

    /// Returns the time since which an update has waited for nothing but room for surge instances.
    pub(in crate::plan) fn lacks_surge_room_since(&self) -> Option<Millis> {
        if !self.rollout.is_rolling() || self.outdated() == 0 || self.is_evacuating() {
            return None;
        }
        let mut since = None;
        for (index, slot) in &self.slots {
            match slot.phase {
                Phase::Missing { due } if !self.is_wanted(*index) && slot.failures == 0 => since = since.max(Some(due)),
                _ if slot.is_ready() => {}
                _ => return None,
            }
        }
        since.filter(|_| !self.dependencies.awaits_address)
    }

    /// Handles an update that lacks room for surge instances. `fits_in_place` is true if a new instance fits wherever
    /// an old one runs, so that the version is not at fault.
    pub(in crate::plan) fn wait_for_surge_room(&mut self, now: Millis, since: Millis, fits_in_place: bool) {
        if fits_in_place {
            self.rollout.extend(now.saturating_add(progress_timeout(&self.spec)));
        }
        let replaceable = self
            .desired()
            .saturating_sub(UpdateBounds::of(&self.spec).min_available);
        let may_replace = self
            .rollout
            .pending_canary()
            .is_some_and(|canary| canary.instances <= replaceable);
        self.rollout.is_canary_in_place |= may_replace && now >= since + CANARY_ROOM_TIMEOUT;
    }
}

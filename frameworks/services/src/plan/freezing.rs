//! Frozen services, whose records may be outdated after a restore of the masters.
//!
//! A frozen service follows the status of its tasks, so that they stay in discovery. It starts and stops none, and gives
//! up no volume.

use std::collections::BTreeSet;

use super::{Effect, Launch, Millis, Plan};

impl Plan {
    pub(crate) fn frozen(&self) -> &BTreeSet<String> {
        &self.frozen
    }

    pub(super) fn set_frozen(&mut self, now: Millis, ids: BTreeSet<String>, effects: &mut Vec<Effect>) {
        let changed = Vec::from_iter(self.frozen.symmetric_difference(&ids).cloned());
        self.frozen = ids;
        for id in changed {
            let Some(service) = self.services.get_mut(&id) else {
                continue;
            };
            let Some(since) = service.frozen_at.take() else {
                service.frozen_at = Some(now);
                continue;
            };
            service.postpone(now, now.saturating_sub(since));
            self.reconcile_all_slots(now, &id, effects);
            effects.push(Effect::Revive);
        }
    }

    pub(super) fn adopt_launch(&mut self, now: Millis, launch: Launch, effects: &mut Vec<Effect>) {
        let index = launch.instance.index;
        let Some(service) = self.services.get_mut(&launch.instance.service) else {
            return;
        };
        let recorded = service.slots.get_mut(&index).and_then(|slot| slot.task.as_mut());
        if let Some(recorded) = recorded.filter(|recorded| recorded.task_id == launch.task_id) {
            *recorded = launch;
            return service.rebuild_counters();
        }

        let replaced = service.slots.remove(&index).and_then(|slot| slot.task);
        effects.extend(replaced.map(|replaced| Effect::Forget(replaced.task_id)));
        service.assign_launch(now, launch, false);
        service.rebuild_counters();
        self.volume_sets.adopt_ports(service, index, effects);
        self.volume_sets.mark_members_changed(service);
    }
}

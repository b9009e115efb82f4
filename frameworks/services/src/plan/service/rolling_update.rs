//! The batches of a rolling update: which outdated instances to kill next, and when a blue-green update switches
//! traffic to the new version. A *gate* is a command that must succeed in an instance before that instance stops.

use super::{Service, progress_timeout};
use crate::plan::rollout::{InstanceCounts, RolloutState, UpdateBounds};
use crate::plan::{Effect, Millis, Slot};

impl Service {
    /// Advances the update, and kills as many outdated instances as the update policy allows. Returns true if the set
    /// of instance indices that should run has changed.
    pub(in crate::plan) fn advance_rollout(&mut self, now: Millis, effects: &mut Vec<Effect>) -> bool {
        if self.removed || self.awaits_agents() {
            return false;
        }
        let ready_since = self.counters.ready_since.first().zip(self.counters.ready_since.last());
        let count = InstanceCounts {
            wanted: self.required_for_update(),
            updated: self.counters.updated,
            ready: self.counters.current,
            outdated: self.outdated(),
            outdated_ready: u32::try_from(self.counters.outdated_ready.len()).unwrap_or(u32::MAX),
            version: self.version,
            ready_since: ready_since.map(|(first, last)| (first.0, last.0)),
        };
        self.start_strategy();
        if self.unresponsive.outage {
            // While most agents are unresponsive, instances cannot report readiness, so the progress deadline is
            // extended.
            self.rollout.extend(now.saturating_add(progress_timeout(&self.spec)));
        }
        let without_room = self.awaited_room().map(|task| task.instance.index);
        if self.rollout.evaluate(now, progress_timeout(&self.spec), count) {
            let gate = self
                .gate()
                .map(|gate| format!("; the gate has not succeeded in instance {}", gate.index));
            let room = without_room.map(|index| format!("; the successor of instance {index} found no room"));
            let failure = gate.or_else(|| self.last_failure()).or(room);
            if let (RolloutState::Failed { reason }, Some(failure)) = (&mut self.rollout.state, failure) {
                reason.push_str(&failure);
            }
            let (service, version) = (self.spec.id.clone(), self.version);
            match &self.rollout.state {
                RolloutState::Rolling { .. } => {}
                RolloutState::Done => effects.push(Effect::Completed { service, version }),
                RolloutState::Failed { reason } => effects.push(Effect::Failed {
                    service,
                    reason: reason.clone(),
                    is_rollback: self.rollout.rollback.is_some(),
                }),
            }
        }
        if self.rollout.is_rolling() {
            if self.blue_green.awaits_switch() {
                self.advance_blue_green(effects);
            } else if self.blue_green.retires_at().is_none() && !self.is_ordered() {
                self.kill_outdated(effects);
            }
        } else if self.is_evacuating() && !self.blue_green.awaits_switch() && self.blue_green.retires_at().is_none() {
            self.evacuate_while_paused(effects);
        }
        self.indices() != self.ranges
    }

    /// Describes the last failure of the instance that failed most often.
    fn last_failure(&self) -> Option<String> {
        let slots = self.slots.iter();
        let failed = slots.filter(|(_, slot)| slot.failures > 0 || !slot.recent_restarts.is_empty());
        let (index, slot) = failed.max_by_key(|(_, slot)| (slot.failures, slot.last_exit_at))?;
        let exit = slot.last_exit.as_deref().filter(|exit| !exit.is_empty())?;
        Some(match slot.failures {
            ..=1 => format!("; instance {index} failed with {exit}"),
            failures => format!("; instance {index} failed {failures} times in a row, most recently with {exit}"),
        })
    }

    /// Kills outdated instances, unready ones first, while more than `min_available` instances remain. A task that a
    /// previous scheduler launched is not killed until the master has confirmed its state.
    fn kill_outdated(&mut self, effects: &mut Vec<Effect>) {
        let min_available = UpdateBounds::of(&self.spec).min_available;
        let min_available = min_available.saturating_sub(self.unplaced());
        let under_observation = self.under_observation();
        while self.canary_allows_more()
            && let Some(index) = self
                .counters
                .outdated_unready
                .first()
                .filter(|_| self.counters.alive > min_available)
                .or_else(|| {
                    self.counters
                        .outdated_ready
                        .first()
                        .filter(|_| self.counters.ready > min_available + under_observation)
                })
                .copied()
            && !self.lacks_successor(index)
        {
            self.kill(index, effects);
        }
    }

    /// Kills the instances that must leave their agents, within the same bounds. An update also pauses if their
    /// replacements find no room in time, and that must not block the drain once there is room.
    fn evacuate_while_paused(&mut self, effects: &mut Vec<Effect>) {
        let min_available = UpdateBounds::of(&self.spec).min_available;
        let outdated = self
            .counters
            .outdated_unready
            .iter()
            .chain(&self.counters.outdated_ready);
        let leaving = outdated.filter(|index| self.evacuation_cause(&self.slots[*index]).is_some());
        for index in leaving.copied().collect::<Vec<_>>() {
            let available = match self.counters.outdated_ready.contains(&index) {
                true => self.counters.ready.saturating_sub(self.under_observation()),
                false => self.counters.alive,
            };
            if available > min_available {
                self.kill(index, effects);
            }
        }
    }

    /// The number of ready instances that do not count as replacements yet.
    fn under_observation(&self) -> u32 {
        match self.rollout.is_observing() {
            true => self.counters.current,
            false => 0,
        }
    }

    pub(in crate::plan) fn kill(&mut self, index: u32, effects: &mut Vec<Effect>) {
        if let Some(slot) = self.slots.get_mut(&index) {
            slot.kill(&self.spec, effects);
        }
        self.update_counters(index);
    }

    /// Returns true if another instance may get the new version. Until a canary has passed, only the canary instances
    /// may get it.
    pub(super) fn canary_allows_more(&self) -> bool {
        self.rollout.pending_canary().is_none_or(|canary| {
            // The empty surge slots of a canary that found no room are about to be removed.
            let is_given_up = |(index, slot): &(&u32, &Slot)| slot.task.is_none() && !self.is_wanted(**index);
            let slots = self.slots.iter().take_while(|_| self.rollout.is_canary_in_place);
            let others = self.outdated() as usize + self.exempt_from_update() + slots.filter(is_given_up).count();
            self.slots.len().saturating_sub(others) < canary.instances as usize
        })
    }

    /// Advances a blue-green update: kills outdated instances on the side that gets no traffic, and requests the switch
    /// when all new instances are ready.
    fn advance_blue_green(&mut self, effects: &mut Vec<Effect>) {
        let is_standby = |index: &&u32| !self.blue_green.serves(**index);
        let older = self
            .counters
            .outdated_unready
            .iter()
            .chain(&self.counters.outdated_ready);
        let older: Vec<u32> = older.filter(is_standby).copied().collect();
        for index in older {
            self.kill(index, effects);
        }
        let is_current = |index: u32| {
            self.counters
                .summaries
                .get(&index)
                .is_some_and(|summary| summary.current)
        };
        let all = self.blue_green.standby_indices(self.desired()).all(is_current);
        if all && !self.rollout.is_observing() && !self.blue_green.is_switch_requested() {
            self.blue_green.begin_switch();
            effects.push(Effect::Switch {
                service: self.spec.id.clone(),
                base: self.blue_green.standby_base(),
            });
        }
    }
}

//! Reconciliation of a job with its desired state: stop, drain, update, rescale, and migration from draining agents.
//!
//! The desired state is stored in the job's record. A *placement* is the agent and resources of one worker.

use proffer_sdk::offers::Placement;

use super::{Active, Effect, Failures, Job, PlacementNeed, Stage, Stopping};
use crate::report::Stop;
use crate::scheduler::record::{DesiredState, Millis, Outcome, Record};
use crate::scheduler::script::ScriptFacts;
use crate::scheduler::state_size;
use crate::scheduler::stored_job::StoredJob;

/// The timeout for placing all workers of a job. After it, the job may start with fewer workers.
const FULL_PLACEMENT_TIMEOUT_MS: Millis = 300;
/// The time that a job waits for other agents before it accepts one that it avoids.
const SUSPECT_AGENT_DELAY_MS: Millis = 1_000;
/// How long an update or rescale waits for new placements before the running attempt is stopped anyway.
const CHANGE_TIMEOUT_MS: Millis = 3_000;

impl Job {
    /// Applies a changed record, which is already stored.
    pub fn changed(&mut self, now: Millis, record: Record, effects: &mut Vec<Effect>) {
        self.apply_change(now, record, false, effects);
    }

    /// Like [`Self::changed`], with the private parts. `is_fenced` means that the running attempt can no longer commit.
    pub(in crate::scheduler) fn replace(
        &mut self,
        now: Millis,
        stored: StoredJob,
        facts: ScriptFacts,
        is_fenced: bool,
        effects: &mut Vec<Effect>,
    ) {
        if !self.options.same_shape(&stored.options) {
            self.discard_placements();
        }
        if stored.record.versions.version != self.record.versions.version
            || stored.record.workers != self.record.workers
        {
            // The new version is judged by itself.
            self.failures = Failures::default();
            self.blocked = None;
            self.rollback_reason = None;
        }
        self.options = stored.options;
        self.lineage = stored.lineage;
        self.rollout = stored.rollout;
        self.facts = facts;
        if stored.record.outcome == Some(Outcome::Cancelled) {
            self.cancel(now, effects);
        }
        self.apply_change(now, stored.record, is_fenced, effects);
    }

    fn apply_change(&mut self, now: Millis, record: Record, is_fenced: bool, effects: &mut Vec<Effect>) {
        // `begin` is a user's request to start from a savepoint or without state.
        let has_new_start_point = record.begin.is_some() && record.begin != self.record.begin;
        // A worker's shape is its resources, constraints and role.
        if !self.record.spec().same_shape(record.spec()) {
            self.discard_placements();
        }
        self.record = record;
        match &mut self.stage {
            Stage::Ended if self.record.outcome.is_none() => {
                self.failures = Failures::default();
                self.enter_waiting(now, now, None);
            }
            Stage::Active(active) if has_new_start_point || is_fenced => {
                // Kill the attempt without a savepoint, because its work is discarded anyway.
                let is_reusable = !active.shape_changed && active.placements.len() == self.record.workers;
                let placements = is_reusable.then(|| active.placements.clone());
                self.kill(effects);
                self.interrupted_at.get_or_insert(now);
                self.enter_waiting(now, now, placements);
            }
            Stage::Waiting(waiting) => {
                // The change may have fixed the cause of the last failure, so retry at once.
                waiting.not_before = now;
                waiting
                    .placements
                    .take_if(|placements| placements.len() != self.record.workers);
                self.failures = Failures::default();
                if self.record.desired_state() == DesiredState::Stop {
                    // A waiting job has no workers, so it stops at its last snapshot without a new savepoint.
                    self.finish(now, Outcome::Stopped, effects);
                }
            }
            Stage::Active(active) => active.has_room = false,
            Stage::Ended => {}
        }
        self.reconcile(now, effects);
    }

    /// Makes the next attempt use new placements only.
    pub(super) fn discard_placements(&mut self) {
        match &mut self.stage {
            Stage::Active(active) => {
                active.shape_changed = true;
                active.stopping.iter_mut().for_each(|stopping| stopping.next = None);
            }
            Stage::Waiting(waiting) => waiting.placements = None,
            Stage::Ended => {}
        }
    }

    /// The time since which the job has needed placements.
    pub(crate) fn waiting_since(&self) -> Option<Millis> {
        match &self.stage {
            Stage::Waiting(waiting) => Some(waiting.since.max(waiting.not_before)),
            Stage::Active(active) => active.outdated_since,
            Stage::Ended => None,
        }
    }

    /// Cancels the job immediately.
    pub fn cancel(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        if !self.has_ended() {
            self.finish(now, Outcome::Cancelled, effects);
        }
    }

    /// Records whether an agent is being drained.
    pub fn set_draining(&mut self, now: Millis, agent_id: &str, is_draining: bool, effects: &mut Vec<Effect>) {
        match is_draining {
            true => self.draining.insert(agent_id.to_owned()),
            false => self.draining.remove(agent_id),
        };
        self.reconcile(now, effects);
    }

    /// Returns the placements that the job needs now: specific ones (`These`), any within a range of worker counts
    /// (`Places`), or additional ones for a running job (`More`).
    pub fn placement_need(&self, now: Millis) -> PlacementNeed {
        match &self.stage {
            _ if self.is_held => PlacementNeed::Nothing,
            Stage::Waiting(waiting) if waiting.not_before <= now => match &waiting.placements {
                Some(placements) => PlacementNeed::These(placements.clone()),
                None => PlacementNeed::Places {
                    // After the timeout, accept the minimum number of workers.
                    least: match now - waiting.since >= FULL_PLACEMENT_TIMEOUT_MS {
                        true => self.least_workers(),
                        false => self.record.workers,
                    },
                    most: self.record.workers,
                },
            },
            Stage::Active(active) if active.stopping.is_none() && active.outdated_since.is_some() => {
                let kept = self.reusable_placements(active);
                let missing = self.record.workers.saturating_sub(kept.len());
                match missing {
                    0 => PlacementNeed::Nothing,
                    missing => PlacementNeed::More { kept, missing },
                }
            }
            Stage::Waiting(_) | Stage::Active(_) | Stage::Ended => PlacementNeed::Nothing,
        }
    }

    /// Returns true if the job has waited long enough to accept agents that it avoids.
    pub fn accepts_excluded_agents(&self, now: Millis) -> bool {
        let since = self.waiting_since();
        since.is_some_and(|since| now.saturating_sub(since) >= SUSPECT_AGENT_DELAY_MS)
    }

    /// Stops a running job with a savepoint, to continue on `placements`.
    pub fn move_to(&mut self, now: Millis, placements: Vec<Placement>, effects: &mut Vec<Effect>) {
        self.stop(now, Stop::Savepoint, Some(placements), effects);
    }

    /// The placements that the next attempt can reuse.
    fn reusable_placements(&self, active: &Active) -> Vec<Placement> {
        let is_reusable =
            |placement: &&Placement| !active.shape_changed && !self.draining.contains(&placement.agent_id.value);
        let kept = active.placements.iter().filter(is_reusable);
        kept.take(self.record.workers).cloned().collect()
    }

    /// Returns true if the running workers differ from the desired ones.
    fn is_outdated(&self, active: &Active) -> bool {
        let has_old_program = self.record.attempt.is_some() && !self.runs_current_program();
        has_old_program || active.placements.len() != self.record.workers || self.is_on_draining_agent(active)
    }

    /// The fewest workers with which the job starts.
    pub(super) fn least_workers(&self) -> usize {
        state_size::least_workers(&self.record, &self.options, self.rollout.state_bytes)
    }

    /// Records whether the desired workers would fit in place of the running ones.
    pub(in crate::scheduler) fn set_has_room(&mut self, has_room: bool) {
        if let Stage::Active(active) = &mut self.stage {
            active.has_room = has_room;
        }
    }

    /// Returns true if workers that do their job keep running, because their successors are not known to fit.
    pub(in crate::scheduler) fn awaits_room(&self) -> bool {
        let lacks_room = |active: &Active| !active.has_room && !self.is_on_draining_agent(active);
        let is_changing = self.rollout.trial.is_some() && !self.runs_current_program();
        is_changing && self.active().is_some_and(lacks_room)
    }

    pub(super) fn runs_current_program(&self) -> bool {
        let attempt = self.record.attempt.as_ref();
        attempt.is_some_and(|attempt| attempt.program_version == self.record.versions.program_version)
    }

    /// Returns true if a worker is on a draining agent.
    pub(super) fn is_on_draining_agent(&self, active: &Active) -> bool {
        let mut agents = active.placements.iter().map(|placement| &placement.agent_id.value);
        agents.any(|agent| self.draining.contains(agent))
    }

    /// Stops the running attempt if the desired state requires it.
    pub(super) fn reconcile(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let Stage::Active(active) = &self.stage else { return };
        if active.processing_since.is_none() && self.status().is_some_and(|status| !status.troubles.is_empty()) {
            // The attempt is blocked on its snapshot store or a connector, perhaps forever, and has no progress for a
            // savepoint to keep.
            if self.record.desired_state() == DesiredState::Stop || !self.runs_current_program() {
                return self.kill_and_restart(now, effects);
            }
        }
        let is_draining = active
            .stopping
            .as_ref()
            .is_some_and(|stopping| stopping.mode == Stop::Drain);
        if is_draining && self.record.desired_state() != DesiredState::Drain {
            // A drain can be blocked, so a later change does not wait for it.
            return self.stop(now, Stop::Savepoint, None, effects);
        }
        if active.processing_since.is_none() || active.stopping.is_some() {
            return;
        }
        match self.record.desired_state() {
            DesiredState::Drain => return self.stop(now, Stop::Drain, None, effects),
            DesiredState::Stop => return self.stop(now, Stop::Savepoint, None, effects),
            DesiredState::Run => {}
        }
        let outdated = self.is_outdated(active);
        let since = outdated.then(|| active.outdated_since.unwrap_or(now));
        let kept = self.reusable_placements(active);
        let needs_placements = kept.len() < self.record.workers;
        // A scale-up can wait for resources indefinitely. A new program or a drain cannot, unless a restart would only
        // return to the draining agent, or leave the job without workers.
        let is_only_scale_up = active.placements.len() < self.record.workers && kept.len() == active.placements.len();
        let has_no_alternative = active.is_last_resort && active.placements.len() <= self.record.workers;
        let can_wait = (is_only_scale_up || has_no_alternative) && self.runs_current_program() || self.awaits_room();
        let timed_out = since.is_some_and(|since| now - since >= CHANGE_TIMEOUT_MS) && !can_wait;
        if let Stage::Active(active) = &mut self.stage {
            active.outdated_since = since;
        }
        if outdated && (!needs_placements || timed_out) {
            let next = (kept.len() >= self.least_workers()).then_some(kept);
            self.stop(now, Stop::Savepoint, next, effects);
        }
    }

    pub(super) fn stop(&mut self, now: Millis, mode: Stop, next: Option<Vec<Placement>>, effects: &mut Vec<Effect>) {
        if let Stage::Active(active) = &mut self.stage {
            active.stopping = Some(Stopping {
                mode,
                since: now,
                requested_at: now,
                earlier_manifest: self.commit_entry.manifest.clone(),
                next,
            });
            effects.push(Effect::Stop(mode));
        }
    }
}

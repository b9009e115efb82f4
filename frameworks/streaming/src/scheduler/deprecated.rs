//! Deprecated aliases of released methods that were renamed. Each only forwards to the new name.

use proffer_sdk::offers::Placement;

use super::failures::{Failure, Failures};
use super::job::{Effect, Job, NextAttempt, PlacementNeed, ProbeResult, TaskEvent};
use super::record::{Attempt, Millis, Record};
use super::silence::SilentAgents;
use super::spec::JobSpec;
use crate::assignment::CommitEntry;
use crate::report::{Status, WorkerError};

impl JobSpec {
    /// The former name of [`Self::min_workers`].
    #[deprecated(note = "renamed to `min_workers`")]
    pub fn least(&self) -> usize {
        self.min_workers()
    }

    /// The former name of [`Self::max_workers`].
    #[deprecated(note = "renamed to `max_workers`")]
    pub fn most(&self) -> usize {
        self.max_workers()
    }
}

impl Job {
    /// The former name of [`Self::placement_need`].
    #[deprecated(note = "renamed to `placement_need`")]
    pub fn need(&self, now: Millis) -> PlacementNeed {
        self.placement_need(now)
    }

    /// The former name of [`Self::commit_entry`].
    #[deprecated(note = "renamed to `commit_entry`")]
    pub fn current(&self) -> &CommitEntry {
        self.commit_entry()
    }

    /// The former name of [`Self::on_launched`].
    #[deprecated(note = "renamed to `on_launched`")]
    pub fn launched(&mut self, now: Millis, record: Record, commit_entry: CommitEntry, placements: Vec<Placement>) {
        self.on_launched(now, record, commit_entry, placements);
    }

    /// The former name of [`Self::on_snapshot_not_visible`].
    #[deprecated(note = "renamed to `on_snapshot_not_visible`")]
    pub fn snapshot_unseen(&mut self, attempt: u64, directory: &str) {
        self.on_snapshot_not_visible(attempt, directory);
    }

    /// The former name of [`Self::on_task_event`].
    #[deprecated(note = "renamed to `on_task_event`")]
    pub fn task(&mut self, now: Millis, task_id: &str, event: TaskEvent, effects: &mut Vec<Effect>) {
        self.on_task_event(now, task_id, event, effects);
    }

    /// The former name of [`Self::on_commit`].
    #[deprecated(note = "renamed to `on_commit`")]
    pub fn counts(&mut self, now: Millis, commit_entry: CommitEntry, effects: &mut Vec<Effect>) {
        self.on_commit(now, commit_entry, effects);
    }

    /// The former name of [`Self::on_status`].
    #[deprecated(note = "renamed to `on_status`")]
    pub fn heard(&mut self, now: Millis, status: Box<Status>, effects: &mut Vec<Effect>) {
        self.on_status(now, status, effects);
    }

    /// The former name of [`Self::on_probe`].
    #[deprecated(note = "renamed to `on_probe`")]
    pub fn knocked(&mut self, attempt: u64, worker: usize, probe: ProbeResult) {
        self.on_probe(attempt, worker, probe);
    }

    /// The former name of [`Self::on_disconnected`].
    #[deprecated(note = "renamed to `on_disconnected`")]
    pub fn is_deaf(&mut self, now: Millis) {
        self.on_disconnected(now);
    }

    /// The former name of [`Self::on_worker_error`].
    #[deprecated(note = "renamed to `on_worker_error`")]
    pub fn last_words(&mut self, now: Millis, error: &WorkerError, effects: &mut Vec<Effect>) {
        self.on_worker_error(now, error, effects);
    }

    /// The former name of [`Self::set_draining`].
    #[deprecated(note = "renamed to `set_draining`")]
    pub fn leaves(&mut self, now: Millis, agent_id: &str, is_draining: bool, effects: &mut Vec<Effect>) {
        self.set_draining(now, agent_id, is_draining, effects);
    }

    /// The former name of [`Self::move_to`].
    #[deprecated(note = "renamed to `move_to`")]
    pub fn found(&mut self, now: Millis, placements: Vec<Placement>, effects: &mut Vec<Effect>) {
        self.move_to(now, placements, effects);
    }

    /// The former name of [`Self::needs_probes`].
    #[deprecated(note = "renamed to `needs_probes`")]
    pub fn is_doubtful(&self, now: Millis) -> bool {
        self.needs_probes(now)
    }

    /// The former name of [`Self::next_attempt`].
    #[deprecated(note = "renamed to `next_attempt`")]
    pub fn outlook(&self, commit_entry: &CommitEntry) -> NextAttempt {
        self.next_attempt(commit_entry)
    }

    /// The former name of [`Self::on_already_finished`].
    #[deprecated(note = "renamed to `on_already_finished`")]
    pub fn had_ended(&mut self, now: Millis, commit_entry: CommitEntry, effects: &mut Vec<Effect>) {
        self.on_already_finished(now, commit_entry, effects);
    }

    /// The former name of [`Self::record_with_attempt`].
    #[deprecated(note = "renamed to `record_with_attempt`")]
    pub fn with(&self, attempt: Attempt) -> Record {
        self.record_with_attempt(attempt)
    }

    /// The former name of [`Self::accepts_excluded_agents`].
    #[deprecated(note = "renamed to `accepts_excluded_agents`")]
    pub fn takes_silent_agents(&self, now: Millis) -> bool {
        self.accepts_excluded_agents(now)
    }

    /// The former name of [`Self::postpone`].
    #[deprecated(note = "renamed to `postpone`")]
    pub fn postponed(&mut self, until: Millis) {
        self.postpone(until);
    }

    /// The former name of [`Self::on_launch_rejected`].
    #[deprecated(note = "renamed to `on_launch_rejected`")]
    pub fn refused(&mut self, reason: &str, effects: &mut Vec<Effect>) {
        self.on_launch_rejected(reason, effects);
    }
}

impl Failure {
    /// The former name of [`Self::from_worker_error`].
    #[deprecated(note = "renamed to `from_worker_error`")]
    pub fn said(error: &WorkerError) -> Self {
        Self::from_worker_error(error)
    }
}

impl Failures {
    /// The former name of [`Self::record`].
    #[deprecated(note = "renamed to `record`")]
    pub fn count(&mut self, attempt: u64, failure: &Failure, ran_ms: Option<Millis>) {
        self.record(attempt, failure, ran_ms);
    }

    /// The former name of [`Self::record_worker_error`].
    #[deprecated(note = "renamed to `record_worker_error`")]
    pub fn explain(&mut self, attempt: u64, failure: &Failure) -> bool {
        self.record_worker_error(attempt, failure)
    }

    /// The former name of [`Self::failed_starts`].
    #[deprecated(note = "renamed to `failed_starts`")]
    pub fn vain(&self) -> u32 {
        self.failed_starts()
    }
}

impl SilentAgents {
    /// The former name of [`Self::exclude`].
    #[deprecated(note = "renamed to `exclude`")]
    pub fn notice(&mut self, now: Millis, agent_id: &str) {
        self.exclude(now, agent_id);
    }

    /// The former name of [`Self::clear`].
    #[deprecated(note = "renamed to `clear`")]
    pub fn hear(&mut self, agent_id: &str) {
        self.clear(agent_id);
    }

    /// The former name of [`Self::is_excluded`].
    #[deprecated(note = "renamed to `is_excluded`")]
    pub fn is_out(&self, now: Millis, agent_id: &str) -> bool {
        self.is_excluded(now, agent_id)
    }
}

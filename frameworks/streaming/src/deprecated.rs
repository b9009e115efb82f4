//! Deprecated aliases of released items. The modules that released them re-export them.

#![allow(missing_docs, reason = "the deprecation note names the replacement")]

use proffer_sdk::offers::Placement;

use crate::assignment::{CommitEntry, VertexTotals};
use crate::report::{Exit, Status, WorkerError, WorkerProblem, worker_error_key};
use crate::scheduler::failures::{Failure, Failures};
use crate::scheduler::job::{Effect, Job, NextAttempt, PlacementNeed, ProbeResult, TaskEvent};
use crate::scheduler::record::{Attempt, Millis, Record};
#[allow(deprecated)]
use crate::scheduler::silence::SilentAgents;
use crate::scheduler::{JobSpec, WorkerClient};

#[deprecated(note = "renamed to `CommitEntry`")]
pub type Current = CommitEntry;
#[deprecated(note = "renamed to `VertexTotals`")]
pub type Total = VertexTotals;
#[deprecated(note = "renamed to `WorkerError`")]
pub type LastWords = WorkerError;
#[deprecated(note = "renamed to `WorkerProblem`")]
pub type Trouble = WorkerProblem;
#[deprecated(note = "renamed to `SchedulerStopped`")]
pub use crate::scheduler::SchedulerStopped as HasEnded;
#[deprecated(note = "renamed to `NextAttempt`")]
pub use crate::scheduler::job::NextAttempt as Outlook;
#[deprecated(note = "renamed to `PlacementNeed`")]
pub use crate::scheduler::job::PlacementNeed as Need;
#[deprecated(note = "renamed to `ProbeResult`")]
pub use crate::scheduler::job::ProbeResult as Knock;
#[deprecated(note = "renamed to `TaskEvent`")]
pub use crate::scheduler::job::TaskEvent as News;
#[deprecated(note = "renamed to `WorkerClient`")]
pub type Contact = WorkerClient;
#[deprecated(note = "renamed to `DesiredState`")]
pub use crate::scheduler::record::DesiredState as Wish;
#[deprecated(note = "renamed to `StartPoint`")]
pub use crate::scheduler::record::StartPoint as Begin;

#[deprecated(note = "renamed to `worker_error_key`")]
pub fn last_words_key(job: &str) -> String {
    worker_error_key(job)
}

impl JobSpec {
    #[deprecated(note = "renamed to `min_workers`")]
    pub fn least(&self) -> usize {
        self.min_workers()
    }

    #[deprecated(note = "renamed to `max_workers`")]
    pub fn most(&self) -> usize {
        self.max_workers()
    }
}

impl Job {
    #[deprecated(note = "renamed to `placement_need`")]
    pub fn need(&self, now: Millis) -> PlacementNeed {
        self.placement_need(now)
    }

    #[deprecated(note = "renamed to `commit_entry`")]
    pub fn current(&self) -> &CommitEntry {
        self.commit_entry()
    }

    #[deprecated(note = "renamed to `on_launched`")]
    pub fn launched(&mut self, now: Millis, record: Record, commit_entry: CommitEntry, placements: Vec<Placement>) {
        self.on_launched(now, record, commit_entry, placements);
    }

    #[deprecated(note = "renamed to `on_snapshot_not_visible`")]
    pub fn snapshot_unseen(&mut self, attempt: u64, directory: &str) {
        self.on_snapshot_not_visible(attempt, directory);
    }

    #[deprecated(note = "renamed to `on_task_event`")]
    pub fn task(&mut self, now: Millis, task_id: &str, event: TaskEvent, effects: &mut Vec<Effect>) {
        self.on_task_event(now, task_id, event, effects);
    }

    #[deprecated(note = "renamed to `on_commit`")]
    pub fn counts(&mut self, now: Millis, commit_entry: CommitEntry, effects: &mut Vec<Effect>) {
        self.on_commit(now, commit_entry, effects);
    }

    #[deprecated(note = "renamed to `on_status`")]
    pub fn heard(&mut self, now: Millis, status: Box<Status>, effects: &mut Vec<Effect>) {
        self.on_status(now, status, effects);
    }

    #[deprecated(note = "renamed to `on_probe`")]
    pub fn knocked(&mut self, attempt: u64, worker: usize, probe: ProbeResult) {
        self.on_probe(attempt, worker, probe);
    }

    #[deprecated(note = "renamed to `on_disconnected`")]
    pub fn is_deaf(&mut self, now: Millis) {
        self.on_disconnected(now);
    }

    #[deprecated(note = "renamed to `on_worker_error`")]
    pub fn last_words(&mut self, now: Millis, error: &WorkerError, effects: &mut Vec<Effect>) {
        self.on_worker_error(now, error, effects);
    }

    #[deprecated(note = "renamed to `set_draining`")]
    pub fn leaves(&mut self, now: Millis, agent_id: &str, is_draining: bool, effects: &mut Vec<Effect>) {
        self.set_draining(now, agent_id, is_draining, effects);
    }

    #[deprecated(note = "renamed to `move_to`")]
    pub fn found(&mut self, now: Millis, placements: Vec<Placement>, effects: &mut Vec<Effect>) {
        self.move_to(now, placements, effects);
    }

    #[deprecated(note = "renamed to `needs_probes`")]
    pub fn is_doubtful(&self, now: Millis) -> bool {
        self.needs_probes(now)
    }

    #[deprecated(note = "renamed to `next_attempt`")]
    pub fn outlook(&self, commit_entry: &CommitEntry) -> NextAttempt {
        self.next_attempt(commit_entry)
    }

    #[deprecated(note = "renamed to `on_already_finished`")]
    pub fn had_ended(&mut self, now: Millis, commit_entry: CommitEntry, effects: &mut Vec<Effect>) {
        self.on_already_finished(now, commit_entry, effects);
    }

    #[deprecated(note = "renamed to `record_with_attempt`")]
    pub fn with(&self, attempt: Attempt) -> Record {
        self.record_with_attempt(attempt)
    }

    #[deprecated(note = "renamed to `accepts_excluded_agents`")]
    pub fn takes_silent_agents(&self, now: Millis) -> bool {
        self.accepts_excluded_agents(now)
    }

    #[deprecated(note = "renamed to `postpone`")]
    pub fn postponed(&mut self, until: Millis) {
        self.postpone(until);
    }

    #[deprecated(note = "renamed to `on_launch_rejected`")]
    pub fn refused(&mut self, reason: &str, effects: &mut Vec<Effect>) {
        self.on_launch_rejected(reason, effects);
    }

    #[deprecated(note = "renamed to `problem`")]
    pub fn trouble(&self) -> Option<&str> {
        self.problem()
    }
}

impl Failure {
    #[deprecated(note = "renamed to `from_worker_error`")]
    pub fn said(error: &WorkerError) -> Self {
        Self::from_worker_error(error)
    }
}

impl Failures {
    #[deprecated(note = "renamed to `record`")]
    pub fn count(&mut self, attempt: u64, failure: &Failure, ran_ms: Option<Millis>) {
        self.record(attempt, failure, ran_ms);
    }

    #[deprecated(note = "renamed to `record_worker_error`")]
    pub fn explain(&mut self, attempt: u64, failure: &Failure) -> bool {
        self.record_worker_error(attempt, failure)
    }

    #[deprecated(note = "renamed to `failed_starts`")]
    pub fn vain(&self) -> u32 {
        self.failed_starts()
    }
}

#[allow(deprecated)]
impl SilentAgents {
    #[deprecated(note = "renamed to `exclude`")]
    pub fn notice(&mut self, now: Millis, agent_id: &str) {
        self.exclude(now, agent_id);
    }

    #[deprecated(note = "renamed to `clear`")]
    pub fn hear(&mut self, agent_id: &str) {
        self.clear(agent_id);
    }

    #[deprecated(note = "renamed to `is_excluded`")]
    pub fn is_out(&self, now: Millis, agent_id: &str) -> bool {
        self.is_excluded(now, agent_id)
    }
}

impl Exit {
    #[deprecated(note = "renamed to `is_fatal`")]
    pub fn is_hopeless(self) -> bool {
        self.is_fatal()
    }
}

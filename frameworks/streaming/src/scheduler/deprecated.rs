//! Deprecated names of released methods.

use proffer_sdk::offers::Placement;

use super::failures::{Failure, Failures};
use super::job::{Effect, Job, ProbeResult};
use super::record::Millis;
use crate::assignment::CommitEntry;
use crate::report::{Status, WorkerError};

impl Job {
    /// The former name of [`Self::on_commit`].
    #[deprecated(note = "renamed to `on_commit`")]
    pub fn counts(&mut self, now: Millis, current: CommitEntry, effects: &mut Vec<Effect>) {
        self.on_commit(now, current, effects);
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
}

impl Failure {
    /// The former name of [`Self::from_worker_error`].
    #[deprecated(note = "renamed to `from_worker_error`")]
    pub fn said(error: &WorkerError) -> Self {
        Self::from_worker_error(error)
    }
}

impl Failures {
    /// The former name of [`Self::failed_starts`].
    #[deprecated(note = "renamed to `failed_starts`")]
    pub fn vain(&self) -> u32 {
        self.failed_starts()
    }
}

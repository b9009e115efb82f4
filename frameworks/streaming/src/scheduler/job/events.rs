//! Event handlers of the job state machine: task updates, worker reports and snapshot commits.
//!
//! An *attempt* is one execution of the job. The *commit entry* is a key in the masters' state that points to the
//! latest attempt and its latest committed snapshot.

use proffer_sdk::offers::Placement;
use proffer_stream_engine::state::manifest::attempt_of;

use super::{Active, Effect, Job, NextAttempt, ProbeResult, Stage, Task, TaskEvent};
use crate::assignment::{CommitEntry, Ended, Savepoint};
use crate::diagnostics::Diagnostics;
use crate::report::{Phase, Status, Vertex, WorkerError};
use crate::scheduler::failures::{Failure, Fault};
use crate::scheduler::record::{Attempt, DesiredState, Millis, Outcome, Record, StartPoint};
use crate::scheduler::stored_job::DISCARDED_MAX;
use crate::worker_summary::DetailedStatus;

impl Job {
    /// Returns the initial commit entry of the next attempt. The attempt resumes from the latest snapshot, unless a
    /// user has requested a savepoint or empty state.
    pub fn next_attempt(&self, commit_entry: &CommitEntry) -> NextAttempt {
        self.next_commit_entry(commit_entry)
            .map_or(NextAttempt::HasEnded, NextAttempt::GoesOn)
    }

    /// Like [`Self::next_attempt`]. Returns `None` if the job has read all its input.
    pub(in crate::scheduler) fn next_commit_entry(&self, commit_entry: &CommitEntry) -> Option<CommitEntry> {
        let (epoch, manifest) = match &self.record.begin {
            None if commit_entry.ended == Some(Ended::Finished) => return None,
            None => (commit_entry.epoch, commit_entry.manifest.clone()),
            Some(StartPoint::WITHOUT_STATE) => (0, None),
            Some(StartPoint::Savepoint(savepoint)) => (savepoint.epoch, Some(savepoint.manifest.clone())),
        };
        Some(CommitEntry {
            attempt: commit_entry.attempt.max(self.record.last_attempt()).saturating_add(1),
            epoch,
            manifest,
            savepoints: self.savepoints_to_keep(commit_entry),
            ended: None,
            totals: Vec::new(),
        })
    }

    /// Returns the savepoints that the next attempt inherits.
    fn savepoints_to_keep(&self, commit_entry: &CommitEntry) -> Vec<Savepoint> {
        let mut savepoints = commit_entry.savepoints.clone();
        savepoints.retain(|savepoint| Some(&savepoint.manifest) != self.temporary_savepoint.as_ref());
        if self.record.begin != Some(StartPoint::WITHOUT_STATE) {
            return savepoints;
        }

        // A start without state keeps the discarded state as a savepoint. Only the latest such savepoints remain.
        for expired in self.rollout.discarded.iter().rev().skip(DISCARDED_MAX) {
            savepoints.retain(|savepoint| savepoint.manifest != *expired);
        }
        if let Some(discarded) = commit_entry.resumable_snapshot(self.record.versions.at_ms)
            && savepoints
                .iter()
                .all(|savepoint| savepoint.manifest != discarded.manifest)
        {
            savepoints.push(discarded);
        }
        savepoints
    }

    /// Marks the job as finished instead of restarting it, because the last attempt had already read all input.
    pub fn on_already_finished(&mut self, now: Millis, commit_entry: CommitEntry, effects: &mut Vec<Effect>) {
        self.commit_entry = commit_entry;
        self.finish(now, Outcome::Finished, effects);
    }

    /// Returns a copy of the record with the new attempt, and with the requested start point cleared.
    pub fn record_with_attempt(&self, attempt: Attempt) -> Record {
        Record {
            attempt: Some(attempt),
            begin: None,
            ..self.record.clone()
        }
    }

    /// Records that a new attempt was stored and is being launched on `placements`.
    pub fn on_launched(&mut self, now: Millis, record: Record, commit_entry: CommitEntry, placements: Vec<Placement>) {
        self.record = record;
        self.commit_entry = commit_entry;
        self.temporary_savepoint = None;
        self.status = None;
        self.diagnostics = Diagnostics::default();
        self.per_worker.clear();

        let mut active = Active::new(placements, now);
        active.start_epoch = self.commit_entry.epoch;
        active.migrated_epoch = self.pending_rebuild().map(|_| self.commit_entry.epoch);
        active.is_last_resort = self.is_on_draining_agent(&active);
        self.stage = Stage::Active(Box::new(active));
    }

    /// Records that the master rejected the launch. Task updates then report the dropped tasks.
    pub fn on_launch_rejected(&mut self, reason: &str, effects: &mut Vec<Effect>) {
        let summary = "the master rejected the launch";
        let failure = Failure::new(Fault::Others, format!("{summary}: {reason}"));
        self.blame_change(&failure);
        self.record.last_failure = Some(failure.text);
        self.record.failure_summary = Some(summary.to_owned());
        effects.push(Effect::SAVE_RECORD);
    }

    /// Postpones the next launch.
    pub fn postpone(&mut self, until: Millis) {
        if let Stage::Waiting(waiting) = &mut self.stage {
            waiting.not_before = until;
        }
    }

    /// Handles a change of the commit entry.
    pub fn on_commit(&mut self, now: Millis, commit_entry: CommitEntry, effects: &mut Vec<Effect>) {
        let attempt = self.record.attempt.as_ref().map_or(0, |attempt| attempt.number);
        let is_current_attempt = commit_entry.attempt == attempt;
        // After a failover, the first entry may still have the snapshot from which the attempt starts.
        let is_inherited = commit_entry
            .manifest
            .as_deref()
            .and_then(attempt_of)
            .is_some_and(|author| author != attempt);
        let has_advanced = commit_entry.epoch > self.commit_entry.epoch && !is_inherited;
        self.commit_entry = commit_entry;
        let Stage::Active(active) = &mut self.stage else { return };
        if !is_current_attempt {
            return;
        }
        active.last_heard_at = active.last_heard_at.max(now);
        if has_advanced {
            // A snapshot proves that the workers are connected, even if the scheduler cannot reach them.
            active.connected = true;
            self.mark_running(now, effects);
        }

        match self.commit_entry.ended {
            None => {}
            Some(Ended::Finished) => {
                self.merge_totals();
                self.finish(now, Outcome::Finished, effects);
            }
            Some(Ended::Savepoint) if self.record.desired_state() == DesiredState::Stop => {
                self.merge_totals();
                self.finish(now, Outcome::Stopped, effects);
            }
            Some(Ended::Savepoint) => self.restart_from_savepoint(now, effects),
        }
    }

    /// Prepares the next attempt of a job that has stopped only to continue, as for an update or a drain.
    fn restart_from_savepoint(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let Stage::Active(active) = &mut self.stage else { return };
        let stopping = active.stopping.take();
        let since = stopping.as_ref().map_or(now, |stopping| stopping.since);
        self.interrupted_at.get_or_insert(since);

        // The savepoint is temporary unless it predates the stop. The previous commit entry cannot show that, because
        // a worker commits the savepoint and then its end, and the scheduler may see one write or both.
        let earlier = stopping
            .as_ref()
            .and_then(|stopping| stopping.earlier_manifest.as_ref());
        self.temporary_savepoint = self.commit_entry.manifest.clone().filter(|last| Some(last) != earlier);

        self.kill(effects);
        self.enter_waiting(now, now, stopping.and_then(|stopping| stopping.next));
    }

    /// Handles a status report from worker 0.
    pub fn on_status(&mut self, now: Millis, status: Box<Status>, effects: &mut Vec<Effect>) {
        self.record_status(now, status, effects);
        if let Some(workers) = self.autoscale(now) {
            self.record.workers = workers;
            effects.push(Effect::SAVE_RECORD);
            self.reconcile(now, effects);
        }
    }

    /// Handles the whole report of worker 0. Unlike [`Self::on_status`], it leaves autoscaling to the caller.
    pub(in crate::scheduler) fn on_report(&mut self, now: Millis, report: DetailedStatus, effects: &mut Vec<Effect>) {
        let attempt = report.status.attempt;
        let Some(active) = self.active_mut(attempt) else { return };
        active.progress = report.progress;
        self.per_worker = report.per_worker;
        self.on_diagnostics(attempt, report.diagnostics);
        self.record_status(now, Box::new(report.status), effects);
    }

    pub(super) fn record_status(&mut self, now: Millis, status: Box<Status>, effects: &mut Vec<Effect>) {
        let number = self.attempt().map(|attempt| attempt.number);
        let Stage::Active(active) = &mut self.stage else { return };
        if number != Some(status.attempt) {
            return;
        }
        active.last_heard_at = now;
        active.has_responded = true;
        active.problem = None;
        active.late_rows.record(now, &status.vertices);

        if !active.connected && (status.phase != Phase::Starting || status.alive == status.workers) {
            active.connected = true;
            let elapsed = active
                .tasks_running_at
                .map_or(0, |running_at| now.saturating_sub(running_at));
            self.slowest_start = self.slowest_start.max(elapsed);
        }
        if status.phase != Phase::Starting {
            self.mark_running(now, effects);
        }
        self.status = Some(status);
        self.track_snapshot(now);
        self.reconcile(now, effects);
    }

    /// Notes the age of the snapshot and the size of the state, which outlast the attempt.
    fn track_snapshot(&mut self, now: Millis) {
        let has_published = self.has_published();
        let Some(status) = &mut self.status else { return };
        let reported_at = now.saturating_sub(status.committed_age_ms);
        if has_published {
            self.published_at = Some(reported_at);
            let sizes = status.vertices.iter().map(|vertex| vertex.state_bytes);
            self.rollout.state_bytes = sizes.fold(0, u64::saturating_add);
        } else {
            // A restart must not reset the age, or a job that keeps crashing would look up to date.
            let published_at = *self.published_at.get_or_insert(reported_at);
            status.committed_age_ms = now.saturating_sub(published_at);
        }
    }

    /// Pins the current version to the image that its first worker runs.
    pub(in crate::scheduler) fn on_image_digest(&mut self, digest: &str, effects: &mut Vec<Effect>) {
        if self.rollout.image_digest.is_none() && self.runs_current_program() {
            self.rollout.image_digest = Some(digest.to_owned());
            effects.push(Effect::SAVE_RECORD);
        }
    }

    /// Merges the final counters into the last status report.
    fn merge_totals(&mut self) {
        let attempt = self.commit_entry.attempt;
        let status = self.status.get_or_insert_with(|| {
            Box::new(Status {
                job: self.record.name().to_owned(),
                attempt,
                index: 0,
                phase: Phase::Finished,
                workers: self.record.workers,
                alive: 0,
                epoch: self.commit_entry.epoch,
                committed: self.commit_entry.epoch,
                committed_age_ms: 0,
                snapshot: None,
                savepoints: self.commit_entry.savepoints.clone(),
                vertices: Vec::new(),
                troubles: Vec::new(),
                memory_bytes: 0,
            })
        });
        for total in &self.commit_entry.totals {
            let previous = status.vertices.iter().position(|vertex| vertex.name == total.name);
            let index = previous.unwrap_or_else(|| {
                let name = total.name.clone();
                status.vertices.push(Vertex {
                    name,
                    ..Vertex::default()
                });
                status.vertices.len() - 1
            });
            let vertex = &mut status.vertices[index];
            vertex.rows_in = total.rows_in;
            vertex.rows_out = total.rows_out;
            vertex.bytes_in = total.bytes_in;
            vertex.rejected = total.rejected;
            vertex.late = total.late;
        }
    }

    /// Marks the current attempt as processing.
    fn mark_running(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let Stage::Active(active) = &mut self.stage else { return };
        if active.processing_since.is_some() {
            return;
        }
        active.processing_since = Some(now);
        if let Some(since) = self.interrupted_at.take() {
            self.record.last_gap_ms = Some(now.saturating_sub(since));
            effects.push(Effect::SAVE_RECORD);
        }
    }

    /// Records the result of a host probe.
    pub fn on_probe(&mut self, attempt: u64, worker: usize, probe: ProbeResult) {
        if let Some(active) = self.active_mut(attempt)
            && let Some(previous) = active.probes.get_mut(worker)
        {
            *previous = Some(probe);
        }
    }

    /// Records that an attempt's snapshots are not visible on the scheduler's host.
    pub fn on_snapshot_not_visible(&mut self, attempt: u64, directory: &str) {
        // A job that stays on its host has a warning of its own.
        if self
            .rollout
            .state_host
            .as_ref()
            .is_some_and(|state| state.is_required(0))
        {
            return;
        }
        if let Some(active) = self.active_mut(attempt)
            && let Some(first) = active.placements.first()
        {
            let host = &first.hostname;
            active.store_warning = Some(format!(
                "its snapshots are not visible in {directory} on the scheduler's host; unless all agents share \
                 that directory, the job cannot recover if it has to leave {host}"
            ));
        }
    }

    /// Restarts the launch timeout and a change's deadline, because no task update can arrive without a master.
    pub fn on_disconnected(&mut self, now: Millis) {
        self.blocked.iter_mut().for_each(|blocked| blocked.since = now);
        if let Stage::Active(active) = &mut self.stage {
            active.launched_at = now;
        }
    }

    /// Handles a status update of a worker's task.
    pub fn on_task_event(&mut self, now: Millis, task_id: &str, event: TaskEvent, effects: &mut Vec<Effect>) {
        let index = self.index_of(task_id);
        let (Some(index), Stage::Active(active)) = (index, &mut self.stage) else {
            return;
        };
        match event {
            TaskEvent::Running if active.tasks[index] == Task::Launched => {
                active.tasks[index] = Task::Running;
                active.last_heard_at = now;
                if active.tasks.iter().all(|task| *task == Task::Running) {
                    active.tasks_running_at = Some(now);
                    let elapsed = now.saturating_sub(active.launched_at);
                    self.slowest_launch = self.slowest_launch.max(elapsed);
                }
            }
            TaskEvent::Running => {}
            TaskEvent::Done => {
                active.tasks[index] = Task::Terminated;
                active.first_exit_at.get_or_insert(now);
            }
            TaskEvent::NOT_LAUNCHED => {
                active.tasks[index] = Task::Terminated;
                let failure = Failure::new(Fault::Others, "the resources were no longer available");
                self.failures.record(0, &failure, None);
                self.kill(effects);
                let backoff_ms = self.failures.wait_ms(&self.record.spec().restart);
                self.enter_waiting(now, now + backoff_ms, None);
            }
            TaskEvent::Lost(failure) => {
                active.tasks[index] = Task::Terminated;
                let lost = (failure.fault == Fault::Agent).then_some(index);
                let lost: Vec<usize> = lost.into_iter().collect();
                self.fail(now, failure.of_worker(index), &lost, effects);
            }
        }
    }

    /// Handles a worker's fatal error.
    pub fn on_worker_error(&mut self, now: Millis, error: &WorkerError, effects: &mut Vec<Effect>) {
        if self.return_to_state_host(now, error, effects) {
            return;
        }
        let failure = Failure::from_worker_error(error);
        let summary = format!("worker {}", error.worker);
        if self.attempt().is_some_and(|attempt| attempt.number == error.attempt) {
            self.fail(now, failure.clone(), &[], effects);
            self.record.failure_summary = Some(summary);
            self.failures.record_worker_error(error.attempt, &failure);
            return;
        }
        self.on_late_cause(now, error.attempt, &failure, summary, effects);
    }

    /// Handles the cause of an attempt's failure, which was already recorded from another task update.
    pub(in crate::scheduler) fn on_late_cause(
        &mut self,
        now: Millis,
        attempt: u64,
        failure: &Failure,
        summary: String,
        effects: &mut Vec<Effect>,
    ) {
        let can_fail = matches!(self.record.outcome, None | Some(Outcome::Failed(_)));
        if can_fail && self.failures.record_worker_error(attempt, failure) {
            self.record.last_failure = Some(failure.text.clone());
            self.record.failure_summary = Some(summary);
            effects.push(Effect::SAVE_RECORD);
            self.give_up(now, failure, effects);
        }
    }
}

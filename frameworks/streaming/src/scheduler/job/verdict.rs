//! The verdict on a job's changes.
//!
//! A change is done when its workers have published a snapshot, and their sources work. It has failed when they keep
//! failing, or when it has been blocked for too long. Work that is merely slow, such as a rebuild, has no deadline.

use proffer_control_api::changes::{ChangeState, Verdict};
use proffer_stream_engine::dataflow::STALL_PREFIX;

use super::{Effect, Job, Stage};
use crate::report::{DOWNLOAD_PROGRESS, PIECES_PLACE, WorkerProblem};
use crate::scheduler::draft::Current;
use crate::scheduler::failures::{Failure, Fault};
use crate::scheduler::record::{DesiredState, Millis, Outcome};
use crate::scheduler::script::ScriptFacts;
use crate::scheduler::stored_job::{Fallback, StoredJob, Trial};

/// A change is rolled back after this many failures of its own. The third attempt may be on other agents.
const FAILURES_MAX: u32 = 3;
/// The same for attempts that never start, whatever the cause.
const FAILED_STARTS_MAX: u32 = 5;
/// How long a change may keep a job down, as a multiple of its `silence_ms`.
const OUTAGE_FACTOR: Millis = 10;
/// How long a change may wait for something that can take long, or where giving up restores nothing.
const LONG_DEADLINE_MS: Millis = 600_000;
/// A job that has waited longer for its workers has no version that works.
const RESTART_MS: Millis = 10_000;

/// A period in which a change makes no progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct Blocked {
    pub(super) since: Millis,
    deadline_ms: Millis,
}

impl Job {
    /// Returns true if the current attempt has committed a snapshot, and its sinks have published it.
    pub(in crate::scheduler) fn has_published(&self) -> bool {
        let Some(active) = self.active() else { return false };
        match (self.diagnostics.readiness, self.status()) {
            (Some(readiness), _) => readiness.has_published,
            // Workers of older releases report no readiness, and unreachable ones report nothing.
            (None, Some(status)) => self.own_manifest().is_some() && status.committed > active.start_epoch,
            (None, None) => self.own_manifest().is_some() && active.problem.is_some(),
        }
    }

    fn is_working(&self) -> bool {
        let are_connectors_working = self.diagnostics.readiness.is_none_or(|readiness| readiness.is_working);
        self.has_published() && are_connectors_working && !self.is_migrating()
    }

    /// The failures that the job has caused since it last published a snapshot.
    pub(in crate::scheduler) fn unresolved_failures(&self) -> u32 {
        if self.has_published() { 0 } else { self.failures.own() }
    }

    /// Returns true if the next attempt should not wait for its first epoch to end. After a failure it must, or a job
    /// that dies late in each epoch would seem to recover.
    pub(in crate::scheduler) fn wants_early_snapshot(&self) -> bool {
        self.rollout.changes.has_pending() || self.failures.own() == 0
    }

    /// Returns true if a change waits for a long epoch of older workers, which take no early snapshot.
    pub(in crate::scheduler) fn needs_savepoint_as_proof(&self) -> bool {
        let is_older =
            self.status().is_some_and(|status| !status.vertices.is_empty()) && self.diagnostics.readiness.is_none();
        let is_awaited = self.rollout.changes.has_pending() && self.own_manifest().is_none();
        is_older && is_awaited && self.record.spec().epoch_ms > RESTART_MS
    }

    /// Whether the job is as desired now.
    pub(in crate::scheduler) fn verdict(&self) -> Verdict {
        let (state, reason) = match &self.record.outcome {
            Some(Outcome::Finished) => (ChangeState::Done, "it has read all its input".to_owned()),
            Some(Outcome::Stopped) => (ChangeState::Done, "it is stopped".to_owned()),
            Some(Outcome::Cancelled) => (ChangeState::Failed, "it was cancelled".to_owned()),
            Some(Outcome::Failed(reason)) => (ChangeState::Failed, reason.clone()),
            None => match self.awaited() {
                None => (ChangeState::Done, "it has published a snapshot".to_owned()),
                Some(awaited) => (
                    ChangeState::Pending,
                    format!("it waits for {awaited}{}", self.evidence()),
                ),
            },
        };
        Verdict::new(state, reason)
    }

    /// What a job that has not ended waits for, if anything.
    fn awaited(&self) -> Option<&'static str> {
        let Some(active) = self.active() else {
            return Some("workers");
        };
        if active.processing_since.is_none() {
            Some("its workers to start")
        } else if self.record.desired_state() == DesiredState::Drain {
            Some("the end of its input")
        } else if self.record.desired_state() == DesiredState::Stop || active.stopping.is_some() {
            Some("a savepoint")
        } else if !self.runs_current_program() || active.placements.len() != self.record.workers {
            Some("resources")
        } else if self.is_migrating() {
            Some("its rebuild or reload")
        } else if !self.has_published() {
            Some("a published snapshot")
        } else {
            (!self.is_working()).then_some("its connectors")
        }
    }

    /// The causes of a wait, each after a semicolon.
    fn evidence(&self) -> String {
        let mut causes = Vec::from_iter(self.shortfall.iter().map(|shortfall| format!("missing {shortfall}")));
        let progress = self.active().into_iter().flat_map(|active| &active.progress);
        causes.extend(
            self.problems()
                .chain(progress)
                .map(|problem| format!("{}: {}", problem.place, problem.text)),
        );
        causes.extend(self.problem().map(str::to_owned));
        if !self.has_published() && self.failures.own() + self.failures.failed_starts() > 0 {
            causes.extend(
                self.record
                    .last_failure
                    .iter()
                    .map(|failure| format!("last failure: {failure}")),
            );
        }
        causes.iter().flat_map(|cause| ["; ", cause]).collect()
    }

    fn problems(&self) -> impl Iterator<Item = &WorkerProblem> {
        self.status().into_iter().flat_map(|status| &status.troubles)
    }

    pub(super) fn usable_fallback(&self) -> Option<&Fallback> {
        self.rollout.trial.as_ref()?.usable_fallback(&self.commit_entry)
    }

    /// Decides the pending changes, if it can. It follows every event.
    pub(in crate::scheduler) fn judge(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        if self.rollout.trial.is_none() && !self.rollout.changes.has_pending() {
            return;
        }
        let verdict = self.verdict();
        if !verdict.is_pending() && self.rollout.changes.has_pending() {
            self.rollout.changes.decide(&verdict);
            effects.push(Effect::SAVE_RECORD);
        }
        if self.has_ended() {
            self.rollout.trial.iter_mut().for_each(|trial| trial.fallback = None);
        } else if self.has_passed_trial() {
            self.rollout.trial = None;
            effects.push(Effect::SAVE_RECORD);
        }
        if self.usable_fallback().is_none() {
            self.rollback_reason = None;
        }

        self.blocked = self.deadline_ms().map(|deadline_ms| {
            let ongoing = self.blocked.filter(|blocked| blocked.deadline_ms == deadline_ms);
            ongoing.unwrap_or(Blocked {
                since: now,
                deadline_ms,
            })
        });
        let Some(blocked) = self.blocked.filter(|blocked| blocked.is_overdue(now)) else {
            return;
        };
        let mut reason = format!("after {} s, {}", blocked.deadline_ms / 1_000, verdict.reason);
        if self.record.desired_state() == DesiredState::Drain {
            let name = self.record.name();
            reason += &format!(
                ". The job finishes once that is resolved; to keep its state, run `proffer stream stop {name}`"
            );
        }
        if self.usable_fallback().is_some() {
            self.rollback_reason.get_or_insert(reason);
        } else {
            self.rollout.changes.decide(&Verdict::new(ChangeState::Failed, reason));
            self.blocked = None;
            effects.push(Effect::SAVE_RECORD);
        }
    }

    /// A version passes with fewer than the desired workers, if it had to start with fewer.
    fn has_passed_trial(&self) -> bool {
        let Some((trial, attempt)) = self.rollout.trial.as_ref().zip(self.attempt()) else {
            return false;
        };
        let least = if attempt.number > trial.after_attempt {
            self.least_workers()
        } else {
            self.record.workers
        };
        let has_workers = (least..=self.record.workers).contains(&attempt.workers.len());
        has_workers && self.runs_current_program() && self.is_working()
    }

    /// How long the change may stay in its present situation. `None` while it makes progress, or harms nothing.
    fn deadline_ms(&self) -> Option<Millis> {
        if self.is_held {
            return None;
        }
        if self.record.desired_state() != DesiredState::Run {
            return self.ending_deadline_ms();
        }
        let trial = self
            .rollout
            .trial
            .as_ref()
            .filter(|_| self.rollout.changes.has_pending())?;
        let spec = self.record.spec();
        let outage_ms = self.usable_fallback().map(|_| OUTAGE_FACTOR * spec.silence_ms);
        let long_ms = LONG_DEADLINE_MS.max(outage_ms.unwrap_or(0));
        let Some((active, attempt)) = self.active().zip(self.attempt()) else {
            return outage_ms;
        };
        if attempt.number <= trial.after_attempt {
            let lacks_room = !self.runs_current_program() && active.stopping.is_none();
            return lacks_room.then_some(long_ms);
        }
        if !active.connected {
            let is_fetching = active.tasks_running_at.is_none() && (spec.image.is_some() || !spec.artifacts.is_empty());
            return if is_fetching { Some(long_ms) } else { outage_ms };
        }

        let deadline_of = |problem: &WorkerProblem| match problem.place.as_str() {
            place if place == "masters" || place.starts_with(STALL_PREFIX) || trial.known_problems.contains(place) => {
                None
            }
            "restore" if problem.text.starts_with(DOWNLOAD_PROGRESS) => None,
            // The restore has written to the store, so it is probably just slow.
            "snapshots" | "manifests" | PIECES_PLACE => Some(long_ms),
            _ => outage_ms.or(Some(long_ms)),
        };
        self.problems()
            .filter_map(deadline_of)
            .min()
            .filter(|_| !self.is_working())
    }

    /// The deadline of a stop or a drain, which runs while no step receives rows.
    fn ending_deadline_ms(&self) -> Option<Millis> {
        let mut steps = self
            .active()
            .and(self.status())
            .into_iter()
            .flat_map(|status| &status.vertices);
        if !self.rollout.changes.has_pending() || steps.any(|step| step.rows_in_per_s > 0.0) {
            return None;
        }
        let is_slow = |problem: &WorkerProblem| {
            matches!(
                problem.place.as_str(),
                "masters" | "restore" | "snapshots" | "manifests" | PIECES_PLACE
            )
        };
        let has_cause = !self.problems().all(is_slow) || self.shortfall.is_some();
        // Workers that ignore a stop are killed, after a timeout that can be longer.
        let is_outage = has_cause && self.record.desired_state() == DesiredState::Drain;
        Some(if is_outage {
            OUTAGE_FACTOR * self.record.spec().silence_ms
        } else {
            LONG_DEADLINE_MS
        })
    }

    /// Returns true if a failure is one of a change that can be undone, and so must not end the job.
    pub(super) fn blame_change(&mut self, failure: &Failure) -> bool {
        if self.usable_fallback().is_none() {
            return false;
        }
        let failures_max = FAILURES_MAX.min(self.record.spec().restart.failures_max);
        let keeps_failing = self.failures.own() >= failures_max || self.failures.failed_starts() >= FAILED_STARTS_MAX;
        if keeps_failing || failure.fault == Fault::PERMANENT {
            self.rollback_reason = Some(self.failures.most_specific(failure).to_owned());
        }
        true
    }

    /// Returns true if a change needs attention, although nothing has happened.
    pub(in crate::scheduler) fn is_change_due(&self, now: Millis) -> bool {
        self.rollback_reason.is_some() || self.blocked.is_some_and(|blocked| blocked.is_overdue(now))
    }

    pub(in crate::scheduler) fn due_rollback(&self) -> Option<(String, Trial, Fallback)> {
        Some((
            self.rollback_reason.clone()?,
            self.rollout.trial.clone()?,
            self.usable_fallback()?.clone(),
        ))
    }

    pub(in crate::scheduler) fn on_rolled_back(
        &mut self,
        now: Millis,
        stored: StoredJob,
        facts: ScriptFacts,
        is_fenced: bool,
        effects: &mut Vec<Effect>,
    ) {
        self.rollback_reason = None;
        self.replace(now, stored, facts, is_fenced, effects);
        if self.runs_current_program()
            && let Stage::Active(active) = &mut self.stage
        {
            // The previous workers never stopped.
            active.shape_changed = false;
        }
    }

    pub(in crate::scheduler) fn before_change(&self, now: Millis) -> Current {
        let is_up = match &self.stage {
            Stage::Active(_) => true,
            Stage::Waiting(waiting) => now.saturating_sub(waiting.since) < RESTART_MS,
            Stage::Ended => false,
        };
        Current {
            job: self.stored(),
            entry: self.commit_entry.clone(),
            facts: self.facts.clone(),
            has_workers: self.active().is_some(),
            is_healthy: is_up && self.unresolved_failures() == 0,
            problems: self.problems().map(|problem| problem.place.clone()).collect(),
        }
    }
}

impl Blocked {
    fn is_overdue(self, now: Millis) -> bool {
        now.saturating_sub(self.since) >= self.deadline_ms
    }
}

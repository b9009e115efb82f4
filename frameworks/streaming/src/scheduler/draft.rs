//! The draft of a change: the job as it would be stored. It is pure.
//!
//! Admission checks a draft outside the event loop. The loop then drafts again, with the same [`Plans`], because the job
//! may have committed or restarted meanwhile.

use std::collections::BTreeSet;

use proffer_control_api::changes::{ChangeRecord, ChangeState, Verdict};
use proffer_sdk::internal::RequestError;
use proffer_sdk::proto::Rejection;
use proffer_task_spec::values::check_range;

use super::definition::JobDefinition;
use super::record::{DesiredState, Millis, Outcome, Record, StartPoint};
use super::request::{Action, Request, Reviewed};
use super::review::Proposal;
use super::script::{Plans, ScriptFacts};
use super::spec::WORKERS_MAX;
use super::state_host::Sharing;
use super::stored_job::{DISCARDED_MAX, StoredJob, Trial};
use crate::assignment::{CommitEntry, Savepoint};

/// A job before a change.
#[derive(Debug)]
pub(super) struct Current {
    pub(super) job: StoredJob,
    pub(super) entry: CommitEntry,
    pub(super) facts: ScriptFacts,
    pub(super) has_workers: bool,
    /// False if the job has ended, keeps failing or cannot be placed. A change is then a repair, and is not undone.
    pub(super) is_healthy: bool,
    /// The steps that report a problem.
    pub(super) problems: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Draft {
    pub(super) job: StoredJob,
    pub(super) facts: ScriptFacts,
    pub(super) response: Reviewed,
}

impl Draft {
    pub(super) fn new(
        current: Option<&Current>,
        request: &Request,
        plans: &mut Plans,
        now: Millis,
    ) -> Result<Self, RequestError> {
        let mut draft = match (current, &request.action) {
            (Some(current), _) => Self::changed(current, request, plans, now)?,
            (None, Action::Run(definition) | Action::Update(definition)) => Self::created(definition, plans, now)?,
            (None, _) => return Err(RequestError::not_found(&*request.name)),
        };
        draft.response.accepted.version = draft.job.record.versions.version;
        if !request.is_dry_run {
            draft.log(current, request, now);
        }
        Ok(draft)
    }

    fn created(definition: &JobDefinition, plans: &mut Plans, now: Millis) -> Result<Self, Rejection> {
        let mut job = StoredJob::from(Record::new(definition.spec.clone(), 1, now));
        job.options = definition.options.clone();
        job.record.begin_without_state(plans.check(&definition.spec, None)?);
        job.rollout.trial = Some(Trial::default());

        let facts = plans.facts(&job.record.versions);
        facts.check_new()?;
        let response = Reviewed {
            created: true,
            ..Reviewed::new(1, None)
        };
        Ok(Self { job, facts, response })
    }

    fn changed(current: &Current, request: &Request, plans: &mut Plans, now: Millis) -> Result<Self, RequestError> {
        let name = &request.name;
        let before = &current.job.record;
        let mut draft = Self {
            job: current.job.clone(),
            facts: current.facts.clone(),
            response: Reviewed::new(before.versions.version, None),
        };
        let has_ended = before.outcome.is_some();
        match &request.action {
            Action::Run(_) if !has_ended => {
                return Err(RequestError::conflict(format!(
                    "`{name}` is already running; to change it and keep its state, use `update` instead of `run`"
                )));
            }
            Action::Drain | Action::Stop if has_ended => {
                return Err(RequestError::conflict(format!("`{name}` has already ended")));
            }
            Action::Run(definition) => draft.run_again(definition, &current.entry, plans, now)?,
            Action::Update(definition) => draft.update(definition, plans, now)?,
            Action::Rescale(workers) => draft.rescale(*workers, now)?,
            Action::Autoscale(workers) => {
                draft.job.record.workers = (*workers).clamp(before.spec().min_workers(), before.spec().max_workers());
            }
            Action::Restart(Some(epoch)) => {
                draft.job.record.begin_at(find_savepoint(&current.entry, *epoch)?);
                draft.restart(now)?;
            }
            Action::Restart(None) | Action::Reload(_) | Action::Reset(_) => draft.restart(now)?,
            Action::Drain => draft.job.record.set_desired_state(DesiredState::Drain),
            Action::Stop => draft.job.record.set_desired_state(DesiredState::Stop),
            Action::Cancel | Action::Remove if has_ended => {}
            Action::Cancel | Action::Remove => {
                draft.job.record.outcome = Some(Outcome::Cancelled);
                draft.job.record.ended_ms = Some(now);
            }
        }
        let record = &mut draft.job.record;
        if has_ended && record.outcome.is_none() {
            // Otherwise the next scheduler would take the end of the last attempt for the end of the job.
            record.end_attempt();
        }
        if !request.action.starts_workers() {
            // A rollback must not undo the request to end the job.
            draft
                .job
                .rollout
                .trial
                .iter_mut()
                .for_each(|trial| trial.fallback = None);
            return Ok(draft);
        }

        if matches!(request.action, Action::Restart(_))
            && !current.has_workers
            && current.entry.manifest.is_some()
            && let Some(state) = &mut draft.job.rollout.state_host
        {
            // The user may have shared or copied the directory.
            state.sharing = Sharing::Unknown;
        }
        draft.facts = plans.facts(&draft.job.record.versions);
        // A stored job keeps its script, so that its resources can still be changed.
        if matches!(request.action, Action::Run(_)) || draft.job.record.spec().sql != before.spec().sql {
            draft.facts.check_new()?;
        }
        if matches!(
            request.action,
            Action::Update(_) | Action::Restart(_) | Action::Reload(_) | Action::Reset(_)
        ) {
            draft.review(current, request, plans, now)?;
        }
        if !draft.response.unchanged {
            draft.begin_trial(current, now);
        }
        Ok(draft)
    }

    /// Starts an ended job without state.
    fn run_again(
        &mut self,
        definition: &JobDefinition,
        entry: &CommitEntry,
        plans: &mut Plans,
        now: Millis,
    ) -> Result<(), Rejection> {
        let spec = &definition.spec;
        let planner_version = plans.check(spec, None)?;
        let record = &mut self.job.record;
        let version = record.versions.version + 1;
        let mut previous = std::mem::replace(record, Record::new(spec.clone(), version, now));
        let changes_store = previous.spec().store != spec.store;
        previous.versions.changed(spec.clone(), version, now);
        previous.begin_without_state(planner_version);
        record.versions.history = previous.versions.history;
        record.versions.planner_version = planner_version;
        record.attempt = previous.attempt;
        record.begin = previous.begin;
        record.former_planners = previous.former_planners;

        self.job.options = definition.options.clone();
        self.job.lineage.discard_state(entry);
        let rollout = &mut self.job.rollout;
        rollout.trial = None;
        rollout.state_bytes = 0;
        rollout.state_host = None;
        if let Some(Savepoint { epoch, manifest, .. }) = entry.resumable_snapshot(now) {
            if entry.savepoints.iter().all(|savepoint| savepoint.manifest != manifest) {
                rollout.discarded.retain(|other| *other != manifest);
                rollout
                    .discarded
                    .drain(..rollout.discarded.len().saturating_sub(DISCARDED_MAX));
                rollout.discarded.push(manifest);
            }
            let name = &spec.name;
            let condition = if changes_store {
                ", once you have copied it to the new store"
            } else {
                ""
            };
            self.response.review.warnings.push(format!(
                "`{name}` starts without state: this discards its positions and totals. Its last snapshot stays as a \
                 savepoint, to which `proffer stream restart {name} --savepoint {epoch}` returns{condition}"
            ));
        }
        Ok(())
    }

    fn update(&mut self, definition: &JobDefinition, plans: &mut Plans, now: Millis) -> Result<(), RequestError> {
        let record = &mut self.job.record;
        let mut spec = definition.spec.clone();
        // The default store does not have the job's snapshots.
        spec.store = spec.store.or_else(|| record.spec().store.clone());
        // The record of a failed job may name a different planner version than its snapshot has. So the script is not
        // checked against the recorded version, and the workers check it against the snapshot instead.
        let has_failed = matches!(record.outcome, Some(Outcome::Failed(_)));
        plans.check(&spec, Some(record.versions.planner_version).filter(|_| !has_failed))?;

        let is_running = record.outcome.is_none() && record.desired_state() == DesiredState::Run;
        if is_running && spec == *record.spec() && definition.options == self.job.options {
            self.response.unchanged = true;
            return Ok(());
        }
        record.workers = record.workers.clamp(spec.min_workers(), spec.max_workers());
        if spec.workers != record.spec().workers {
            record.workers = spec.workers;
        }
        record.versions.changed(spec, record.versions.version + 1, now);
        if definition.options != self.job.options {
            record.versions.program_version = record.versions.version;
            self.job.options = definition.options.clone();
        }
        resume(record)
    }

    fn rescale(&mut self, workers: usize, now: Millis) -> Result<(), Rejection> {
        check_range("workers", workers, 1, WORKERS_MAX)?;
        let record = &mut self.job.record;
        let mut spec = record.spec().clone();
        spec.workers = workers;
        spec.workers_min = spec.workers_min.map(|least| least.min(workers));
        spec.workers_max = spec.workers_max.map(|most| most.max(workers));
        record.workers = workers;
        record.versions.changed(spec, record.versions.version + 1, now);
        Ok(())
    }

    fn restart(&mut self, now: Millis) -> Result<(), RequestError> {
        let versions = &mut self.job.record.versions;
        versions.changed(versions.spec.clone(), versions.version + 1, now);
        versions.program_version = versions.version;
        resume(&mut self.job.record)
    }

    /// Reviews the effect on the job's state, and adds it to the lineage.
    fn review(
        &mut self,
        current: &Current,
        request: &Request,
        plans: &mut Plans,
        now: Millis,
    ) -> Result<(), Rejection> {
        self.job.recognize_lost_script();
        let proposal = Proposal {
            before: &current.job.record,
            after: &self.job.record,
            lineage: &self.job.lineage,
            entry: &current.entry,
            savepoint: if let Action::Restart(epoch) = request.action {
                epoch
            } else {
                None
            },
            reloads: if let Action::Reload(tables) = &request.action {
                tables
            } else {
                &[]
            },
            reset: if let Action::Reset(reset) = &request.action {
                Some(reset)
            } else {
                None
            },
            allow_state_loss: request.allow_state_loss,
            now,
        };
        let mut review = proposal.review(plans)?;
        if self.response.unchanged || current.has_workers && !self.changes_program(current) {
            // The workers are not restarted for this change, so the earlier one goes on.
            review.needs_fence = false;
        } else {
            self.job.lineage.set_migration(review.migration.take());
            if review.diverges {
                self.job.lineage.diverged_after = Some(current.entry.attempt);
            }
        }
        self.response.review = review;
        Ok(())
    }

    /// Returns true if workers of the current version cannot keep running.
    pub(super) fn changes_program(&self, current: &Current) -> bool {
        self.job.record.versions.program_version != current.job.record.versions.program_version
    }

    /// Puts the new version on trial. It continues the trial of one that has committed nothing, and so has its fallback.
    fn begin_trial(&mut self, current: &Current, now: Millis) {
        let Current { job: before, entry, .. } = current;
        let earlier = self.job.rollout.trial.take();
        let earlier = earlier.filter(|trial| !trial.has_committed(entry) || trial.usable_fallback(entry).is_some());
        let has_worked = current.is_healthy && entry.manifest.is_some() && before.record.begin.is_none();
        let mut trial = earlier.unwrap_or_else(|| Trial {
            after_attempt: before.record.last_attempt().max(entry.attempt),
            known_problems: current.problems.clone(),
            fallback: has_worked.then(|| before.to_fallback(&current.facts)),
            ..Trial::default()
        });
        if trial.has_committed(entry) {
            // The fallback reads the snapshots so far, but perhaps not those of this change.
            trial.after_attempt = before.record.last_attempt();
        }

        let changes_program = self.changes_program(current);
        let review = &mut self.response.review;
        if let Some(fallback) = trial.fallback.as_mut().filter(|_| changes_program) {
            let record = &self.job.record;
            let keeps_steps = review.keeps_all_steps() && record.spec().store == fallback.spec.store;
            fallback.reads_new_snapshots &= keeps_steps && record.begin.is_none();
            if matches!(record.begin, Some(StartPoint::Savepoint(_))) && fallback.snapshot.is_none() {
                // It must stay the latest snapshot, or a return to it would repeat output.
                fallback.snapshot = entry.resumable_snapshot(now);
                review.needs_fence = true;
            }
        }
        if changes_program {
            self.job.rollout.image_digest = None;
        }
        self.job.rollout.trial = Some(trial);
    }

    /// Adds the change to the job's log.
    fn log(&mut self, current: Option<&Current>, request: &Request, now: Millis) {
        let version = self.job.record.versions.version;
        let changes = &mut self.job.rollout.changes;
        let latest = changes.iter().rfind(|change| !change.automatic);
        if self.response.unchanged && latest.is_none_or(|change| change.verdict.state == ChangeState::Done) {
            return;
        }

        // Any other change carries the pending ones out, and they share its verdict.
        let replaces_pending = current.is_some_and(|Current { job, .. }| match request.action {
            Action::Update(_) => !self.response.unchanged,
            Action::Restart(None) | Action::Reload(_) | Action::Reset(_) | Action::Drain | Action::Stop => {
                job.record.desired_state() != self.job.record.desired_state()
            }
            Action::Rescale(workers) => {
                let fallback = job.rollout.fallback();
                workers != job.record.workers && fallback.is_some_and(|fallback| fallback.workers != job.record.workers)
            }
            Action::Autoscale(_) => false,
            Action::Run(_) | Action::Restart(Some(_)) | Action::Cancel | Action::Remove => true,
        });
        if replaces_pending {
            let reason = match request.action {
                Action::Cancel | Action::Remove => "the job was cancelled".to_owned(),
                Action::Drain => "the job was drained before the change was done".to_owned(),
                Action::Stop => format!(
                    "the job was stopped before the change was done; `proffer stream restart {}` repeats it",
                    request.name
                ),
                _ => format!("version {version} has replaced it"),
            };
            changes.decide(&Verdict::new(ChangeState::Superseded, reason));
        }

        let verdict = match request.action {
            Action::Cancel | Action::Remove => Verdict::new(ChangeState::Done, "the job has ended"),
            _ => Verdict::default(),
        };
        changes.push(ChangeRecord {
            id: request.id.id.clone(),
            checksum: request.id.checksum,
            version,
            at_ms: now,
            automatic: matches!(request.action, Action::Autoscale(_)),
            verdict,
        });
        self.response.change = Some(request.id.id.clone());
    }
}

/// Resumes a job that ended before the end of its input.
fn resume(record: &mut Record) -> Result<(), RequestError> {
    if record.outcome == Some(Outcome::Finished) && record.begin.is_none() {
        return Err(RequestError::conflict(format!(
            "`{}` has read all of its input; to start it again without state, submit its file with `run`",
            record.name()
        )));
    }
    record.outcome = None;
    record.ended_ms = None;
    record.set_desired_state(DesiredState::Run);
    Ok(())
}

/// Epochs repeat after a start without state. The newest savepoint of an epoch is meant.
fn find_savepoint(entry: &CommitEntry, epoch: u64) -> Result<Savepoint, Rejection> {
    let found = entry.savepoints.iter().rfind(|savepoint| savepoint.epoch == epoch);
    found.cloned().ok_or_else(|| {
        let epochs = Vec::from_iter(entry.savepoints.iter().map(|savepoint| savepoint.epoch.to_string()));
        let accepted = if epochs.is_empty() {
            "no value, because the job has no savepoints".to_owned()
        } else {
            format!("the epoch of a savepoint: {}", epochs.join(", "))
        };
        Rejection::new("savepoint", format!("is {epoch}"), accepted)
    })
}

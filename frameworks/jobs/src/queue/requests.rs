//! Submission, cancellation, retry and removal of jobs. Permissions are checked earlier, in `scheduler::requests`.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_proto::Rejection;
use proffer_proto::permissions::shell_word;
use proffer_sdk::internal::RequestError;

use super::describe::summary;
use super::{Key, Queue, RunKey, Target};
use crate::Millis;
use crate::indices::{Indices, chunks_of};
use crate::job_id::JobId;
use crate::retry::{change_waiting, retry};
use crate::run::{RANGE_BYTES, Run, RunRecord, size_of_spec};
use crate::schedule::{Schedule, ScheduleRecord};
use crate::selection::{RANGES_MAX, RetryOptions, Selection};
use crate::spec::JobSpec;
use crate::status::RunState;

/// The undo record of a submission, for a rollback if the commit fails.
#[derive(Debug)]
pub(crate) enum SubmissionUndo {
    Run(RunKey),
    Schedule(JobId, Option<Box<Schedule>>),
}

impl Queue {
    /// Checks that a job can be submitted.
    pub(crate) fn check(&self, spec: &JobSpec) -> Result<(), RequestError> {
        let (job, name) = (spec.job_id(), &spec.name);
        // All runs of a job must have the same role, so that a permission check against any one run holds for all.
        if self
            .current_spec(&job)
            .is_some_and(|current| current.role() != spec.role())
        {
            return Err(RequestError::conflict(format!(
                "the name `{name}` is in use in another role of the team {}; choose another, or run `proffer job rm {}`",
                job.team,
                shell_word(&job.to_string())
            )));
        }
        if !spec.has_schedule() {
            if self.schedules.contains_key(&job) {
                return Err(RequestError::conflict(format!(
                    "the job `{name}` has a schedule; choose another name, or run `proffer job cancel {}`",
                    shell_word(&self.unique_name(&job))
                )));
            }
            self.check_idle(&job)?;
        }
        self.check_capacity(spec.role(), size_of_spec(spec), &job)
    }

    /// Checks a submission against its team's share of the masters' state.
    pub(crate) fn check_growth(&self, spec: &JobSpec, is_administrator: bool) -> Result<(), RequestError> {
        let copies = if spec.has_schedule() { 2 } else { 1 };
        let replaced = self.schedules.get(&spec.job_id()).map(|schedule| 2 * schedule.size);
        self.check_share(spec.role(), copies * size_of_spec(spec), replaced, is_administrator)
    }

    pub(super) fn check_idle(&self, job: &JobId) -> Result<(), RequestError> {
        self.unfinished_of(job)
            .pop()
            .map_or(Ok(()), |key| self.check_finished(key))
    }

    pub(crate) fn check_finished(&self, key: RunKey) -> Result<(), RequestError> {
        let run = &self.runs[&key];
        match run.is_finished() {
            true => Ok(()),
            false => Err(RequestError::conflict(format!(
                "the run `{}` has not finished; wait for it, or run `proffer job cancel {}`",
                run.id(),
                self.run_argument(run)
            ))),
        }
    }

    /// Starts a run, or creates or replaces a schedule.
    pub(crate) fn submit(
        &mut self,
        now: Millis,
        spec: JobSpec,
        owner: Option<&str>,
    ) -> Result<SubmissionUndo, RequestError> {
        self.check(&spec)?;
        let (job, spec) = (spec.job_id(), Arc::new(spec));
        self.claim_number(&job);
        let Some(schedule) = self.new_schedule(now, &spec, owner) else {
            if let Some(key) = self.resume_lost_run(&spec, owner) {
                return Ok(SubmissionUndo::Run(key));
            }
            let record = RunRecord {
                number: self.next_number(&job),
                submitted_by: owner.map(str::to_owned),
                submitted_ms: now,
                ..RunRecord::default()
            };
            return Ok(SubmissionUndo::Run(self.create_run(spec, record)));
        };
        self.dirty.insert(Key::of_schedule(&schedule));
        let replaced = self.schedules.insert(job.clone(), schedule);
        Ok(SubmissionUndo::Schedule(job, replaced.map(Box::new)))
    }

    /// The schedule after a submission; `None` if the job has none.
    pub(super) fn new_schedule(&self, now: Millis, spec: &Arc<JobSpec>, owner: Option<&str>) -> Option<Schedule> {
        let (job, new) = (spec.job_id(), spec.schedule.as_ref()?);
        let mut record = ScheduleRecord {
            submitted_by: owner.map(str::to_owned),
            is_owned: owner.is_some(),
            submitted_ms: now,
            handled_ms: now,
            last_run: self.next_number(&job) - 1,
            ..ScheduleRecord::default()
        };
        let mut has_team_key = self.with_plain_key(&job.name).is_some();
        if let Some(old) = self.schedules.get(&job) {
            (record.is_paused, has_team_key) = (old.record.is_paused, old.has_team_key);
            record.receipts.clone_from(&old.record.receipts);
            if old.record.submitted_by == record.submitted_by {
                record.is_owned = old.record.is_owned;
                record.stop_reason.clone_from(&old.record.stop_reason);
            }
            // Keeping the progress of the same times ensures that a due run is not lost.
            let has_same_times = (&old.rules().cron, &old.rules().time_zone) == (&new.cron, &new.time_zone);
            if has_same_times && old.record.stop_reason.is_none() {
                record.handled_ms = old.record.handled_ms;
                record.rewound_from_ms.clone_from(&old.record.rewound_from_ms);
            }
        }
        Some(Schedule {
            has_team_key,
            ..Schedule::new(spec.clone(), record)?
        })
    }

    pub(crate) fn undo(&mut self, submission: SubmissionUndo) {
        match submission {
            SubmissionUndo::Run(key) => self.delete_run(key),
            SubmissionUndo::Schedule(job, replaced) => {
                self.dirty
                    .extend(self.schedules.remove(&job).as_ref().map(Key::of_schedule));
                self.schedules.extend(replaced.map(|schedule| (job, *schedule)));
            }
        }
    }

    /// The named run, or all runs of the named job.
    pub(crate) fn runs_in(&self, target: &Target) -> Vec<RunKey> {
        let runs = self.runs_of(&target.job);
        runs.filter(|key| target.is_whole_job || target.run == Some(*key))
            .collect()
    }

    /// Cancels one run, or all runs of a job and its schedule. Returns the ids of what was cancelled.
    pub(crate) fn cancel(&mut self, now: Millis, target: &Target) -> Vec<String> {
        let mut keys = self.runs_in(target);
        keys.retain(|key| self.unfinished.contains(key));
        let mut ids: Vec<String> = keys.iter().map(|key| self.runs[key].id()).collect();
        keys.into_iter().for_each(|key| self.cancel_run(now, key));
        ids.extend(self.delete_schedule(now, target));
        ids
    }

    /// Deletes one finished run, or all runs of a job and its schedule. Returns the ids of what was deleted.
    pub(crate) fn remove(&mut self, now: Millis, target: &Target) -> Result<Vec<String>, RequestError> {
        let keys = self.runs_in(target);
        keys.iter().try_for_each(|key| self.check_finished(*key))?;
        let mut ids: Vec<String> = keys.iter().map(|key| self.runs[key].id()).collect();
        keys.into_iter().for_each(|key| self.forget_run(now, key));
        ids.extend(self.delete_schedule(now, target));
        Ok(ids)
    }

    /// Deletes the schedule, if the target is a job that has one. Returns its name.
    fn delete_schedule(&mut self, now: Millis, target: &Target) -> Option<String> {
        let schedule = self.schedules.remove(target.is_whole_job.then_some(&target.job)?)?;
        self.keep_number(now, &target.job, schedule.record.last_run);
        self.dirty.insert(Key::of_schedule(&schedule));
        Some(target.job.name.clone())
    }

    /// Cancels the selected tasks, or all members of a selected gang. Returns those that had not finished.
    pub(crate) fn cancel_tasks(
        &mut self,
        now: Millis,
        key: RunKey,
        selection: &Selection,
    ) -> Result<Indices, RequestError> {
        // A list of ranges enlarges the run. A single range or a whole step can always be cancelled.
        let ranges = selection.indices.as_ref().map_or(0, |indices| indices.ranges().len());
        let growth = ranges.saturating_sub(1) as u64 * RANGE_BYTES;
        self.check_share(self.runs[&key].spec.role(), growth, Some(0), false)?;
        let run = self.run_mut(key);
        let missing = || Rejection::new("step", "is missing", "`step`, `indices` or both");
        let step = run.spec.selected_step(selection)?.ok_or_else(missing)?;
        if run.is_finished() {
            return Ok(Indices::default());
        }
        let spec = &run.spec.steps[step];
        let indices = selection.indices.clone().filter(|_| spec.gang.is_none());
        let earlier = run.cancelled_ranges();
        if indices
            .as_ref()
            .is_some_and(|indices| earlier + indices.ranges().len() > RANGES_MAX)
        {
            let problem = format!("adds to {earlier} cancelled ranges");
            let accepted = format!("up to {RANGES_MAX} in one run; cancel the whole step or run");
            return Err(Rejection::new("indices", problem, accepted).into());
        }
        let cancelled = run.steps[step].cancel(spec, &indices.unwrap_or_else(|| spec.indices()));
        let chunks = chunks_of(&cancelled).into_iter();
        self.dirty.extend(chunks.map(|chunk| Key::Tasks(key, step, chunk)));
        self.finish_run_if_done(now, key);
        Ok(cancelled)
    }

    /// Returns a run as it would be after a retry. `lost` has the ids of the attempts whose outputs are gone.
    pub(crate) fn prepare_retry(
        &self,
        key: RunKey,
        options: &RetryOptions,
        lost: &BTreeSet<String>,
    ) -> Result<Run, RequestError> {
        let job = self.runs[&key].spec.job_id();
        let has_changes = options.job.is_some() || options.upload.is_some() || !options.fields.is_empty();
        let is_waiting = self.runs[&key].state() == RunState::Waiting && !self.is_held(&self.runs[&key]);
        if is_waiting && has_changes && options.tasks.indices.is_none() {
            return change_waiting(&self.runs[&key], options);
        }

        self.check_idle(&job)?;
        let mut run = retry(&self.runs[&key], options, lost)?;
        if self.runs[&key].has_lost_changes() && !has_changes && !options.force {
            return Err(RequestError::conflict(format!(
                "a restore of the masters has lost the changes of an earlier retry of `{}`; repeat their flags, or pass \
                 --force to use the backup's specification",
                run.id()
            )));
        }
        // The earlier submission keeps the verdict that it had before the retry.
        let verdict = summary(&self.runs[&key]).verdict();
        for receipt in &mut run.record.receipts {
            receipt.verdict.get_or_insert_with(|| verdict.clone());
        }
        self.check_capacity(run.spec.role(), run.size(), &job)?;
        Ok(run)
    }

    /// Adds a retried run under a new key. The old key stays until [`Self::finish_retry`], so that a crash or a rejected
    /// write leaves the run either unchanged or completely retried.
    pub(crate) fn begin_retry(&mut self, run: Run) -> RunKey {
        self.last_key += 1;
        let key = self.last_key;
        self.dirty.extend([Key::Spec(key), Key::Run(key)]);
        for (step, (progress, spec)) in run.steps.iter().zip(&run.spec.steps).enumerate() {
            let chunks = progress.stored_chunks(spec).into_iter();
            self.dirty.extend(chunks.map(|chunk| Key::Tasks(key, step, chunk)));
        }
        self.insert(key, run);
        key
    }

    /// Keeps one of the two keys of a retried run: the new one if it was stored, and otherwise the old one.
    pub(crate) fn finish_retry(&mut self, old: RunKey, new: RunKey, is_stored: bool) {
        self.has_released_results = true;
        self.delete_run(if is_stored { old } else { new });
        if !is_stored && let Some(run) = self.runs.remove(&old) {
            self.insert(old, run);
        }
    }
}

//! Submission, cancellation and retry of jobs. Permissions are checked earlier, in `scheduler::requests`.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_proto::Rejection;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::indices::Indices;
use crate::progress::chunks_of;
use crate::request::RequestError;
use crate::retry::retry;
use crate::run::{Run, RunRecord, size_of_spec};
use crate::schedule::{Schedule, ScheduleRecord};
use crate::selection::{RetryOptions, Selection};
use crate::spec::JobSpec;

/// The job or run that an id names.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// The specification of the run, or else of the schedule.
    pub(crate) spec: Arc<JobSpec>,
    /// The named run, or the job's latest.
    pub(crate) run: Option<RunKey>,
    /// True if the id has no run number.
    is_whole_job: bool,
}

impl Target {
    /// The key of the run. Fails for a schedule that has none yet.
    pub(crate) fn run_key(&self) -> Result<RunKey, RequestError> {
        let no_run = || RequestError::Conflict(format!("the job `{}` has not run yet", self.spec.name));
        self.run.ok_or_else(no_run)
    }
}

/// The undo record of a submission, for a rollback if the commit fails.
#[derive(Debug)]
pub(crate) enum SubmissionUndo {
    Run(RunKey),
    Schedule(String, Option<Schedule>),
}

impl Queue {
    /// Looks up `NAME` or `NAME.RUN`.
    pub(crate) fn find(&self, id: &str) -> Option<Target> {
        let run = match id.split_once('.') {
            Some((name, number)) => Some(self.key_of(name, number.parse().ok()?)?),
            None => self.runs_of(id).next_back(),
        };
        let spec = match run {
            Some(key) => &self.runs[&key].spec,
            None => &self.schedules.get(id)?.spec,
        };
        Some(Target {
            spec: spec.clone(),
            run,
            is_whole_job: !id.contains('.'),
        })
    }

    /// Checks that a job can be submitted.
    pub(crate) fn check(&self, spec: &JobSpec) -> Result<(), RequestError> {
        let name = &spec.name;
        // All runs of a name must have the same role, so that a permission check against any one run holds for all.
        if self.find(name).is_some_and(|owner| owner.spec.role() != spec.role()) {
            return Err(RequestError::Conflict(format!(
                "the name `{name}` is in use in another role; choose another"
            )));
        }
        if !spec.has_schedule() {
            if self.schedules.contains_key(name) {
                let text =
                    format!("the job `{name}` has a schedule; choose another name, or run `proffer job cancel {name}`");
                return Err(RequestError::Conflict(text));
            }
            self.check_idle(name)?;
        }
        Ok(self.check_capacity(spec.role(), size_of_spec(spec), name)?)
    }

    pub(super) fn check_idle(&self, name: &str) -> Result<(), RequestError> {
        let Some(key) = self.unfinished_of(name).pop() else {
            return Ok(());
        };
        let id = self.runs[&key].id();
        Err(RequestError::Conflict(format!(
            "the run `{id}` has not finished; wait for it, or run `proffer job cancel {id}`"
        )))
    }

    /// Starts a run, or creates or replaces a schedule.
    pub(crate) fn submit(
        &mut self,
        now: Millis,
        spec: JobSpec,
        caller: Option<&str>,
    ) -> Result<SubmissionUndo, RequestError> {
        self.check(&spec)?;
        let (spec, submitted_by) = (Arc::new(spec), caller.map(str::to_owned));
        let (name, number) = (spec.name.clone(), self.next_number(&spec.name));
        let Some(schedule) = self.new_schedule(now, &spec, caller) else {
            let record = RunRecord {
                number,
                submitted_by,
                submitted_ms: now,
                ..RunRecord::default()
            };
            return Ok(SubmissionUndo::Run(self.create_run(spec, record)));
        };
        self.dirty.insert(Key::Schedule(name.clone()));
        let replaced = self.schedules.insert(name.clone(), schedule);
        Ok(SubmissionUndo::Schedule(name, replaced))
    }

    /// The schedule after a submission; `None` if the job has none.
    pub(super) fn new_schedule(&self, now: Millis, spec: &Arc<JobSpec>, caller: Option<&str>) -> Option<Schedule> {
        let mut record = ScheduleRecord {
            submitted_by: caller.map(str::to_owned),
            submitted_ms: now,
            handled_ms: now,
            last_run: self.next_number(&spec.name) - 1,
            ..ScheduleRecord::default()
        };
        if let (Some(old), Some(new)) = (self.schedules.get(&spec.name), &spec.schedule) {
            record.is_paused = old.record.is_paused;
            // Keeping the progress of the same times ensures that a due run is not lost.
            if (&old.rules().cron, &old.rules().time_zone) == (&new.cron, &new.time_zone) {
                record.handled_ms = old.record.handled_ms;
                record.rewound_from_ms.clone_from(&old.record.rewound_from_ms);
            }
        }
        Schedule::new(spec.clone(), record)
    }

    pub(crate) fn undo(&mut self, submission: SubmissionUndo) {
        match submission {
            SubmissionUndo::Run(key) => self.delete_run(key),
            SubmissionUndo::Schedule(name, replaced) => {
                self.schedules.remove(&name);
                self.schedules.extend(replaced.map(|schedule| (name.clone(), schedule)));
                self.dirty.insert(Key::Schedule(name));
            }
        }
    }

    /// Cancels one run, or all runs of a job and its schedule. Returns the ids of what was cancelled.
    pub(crate) fn cancel(&mut self, now: Millis, target: &Target) -> Vec<String> {
        let name = &target.spec.name;
        let mut keys = self.unfinished_of(name);
        keys.retain(|key| target.is_whole_job || target.run == Some(*key));
        let mut ids: Vec<String> = keys.iter().map(|key| self.runs[key].id()).collect();
        keys.into_iter().for_each(|key| self.cancel_run(now, key));
        if target.is_whole_job
            && let Some(schedule) = self.schedules.remove(name)
        {
            self.keep_number(now, name, schedule.record.last_run);
            self.dirty.insert(Key::Schedule(name.clone()));
            ids.push(name.clone());
        }
        ids
    }

    /// Cancels the selected tasks, or all members of a selected gang. Returns those that had not finished.
    pub(crate) fn cancel_tasks(
        &mut self,
        now: Millis,
        key: RunKey,
        selection: &Selection,
    ) -> Result<Indices, RequestError> {
        let run = self.run_mut(key);
        let missing = || Rejection::new("step", "is missing", "`step`, `indices` or both");
        let step = run.spec.selected_step(selection)?.ok_or_else(missing)?;
        if run.is_finished() {
            return Ok(Indices::default());
        }
        let spec = &run.spec.steps[step];
        let indices = selection.indices.clone().filter(|_| spec.gang.is_none());
        let cancelled = run.steps[step].cancel(spec, &indices.unwrap_or_else(|| spec.indices()));
        let chunks = chunks_of(&cancelled).into_iter();
        self.dirty.extend(chunks.map(|chunk| Key::Tasks(key, step, chunk)));
        self.finish_run_if_done(now, key);
        Ok(cancelled)
    }

    /// Returns a finished run as it would be after a retry. `lost` has the ids of the attempts whose outputs are gone.
    pub(crate) fn prepare_retry(
        &self,
        key: RunKey,
        options: &RetryOptions,
        lost: &BTreeSet<String>,
    ) -> Result<Run, RequestError> {
        let name = &self.runs[&key].spec.name;
        self.check_idle(name)?;
        let run = retry(&self.runs[&key], options, lost)?;
        self.check_capacity(run.spec.role(), run.size(), name)?;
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
        self.delete_run(if is_stored { old } else { new });
        if !is_stored && let Some(run) = self.runs.remove(&old) {
            self.insert(old, run);
        }
    }
}

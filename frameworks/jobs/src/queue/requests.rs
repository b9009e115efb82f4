//! Submission, cancellation and retry of jobs. Permissions are checked earlier, in `scheduler::requests`.

use std::sync::Arc;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::agent_failures::AgentFailures;
use crate::progress::chunks_of;
use crate::request::RequestError;
use crate::run::{RunRecord, size_of_spec};
use crate::schedule::{Schedule, ScheduleRecord};
use crate::spec::JobSpec;
use crate::status::RunState;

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
            Some((name, number)) => Some(*self.by_name.get(name)?.get(&number.parse().ok()?)?),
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

    fn check_idle(&self, name: &str) -> Result<(), RequestError> {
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
        let mut record = ScheduleRecord {
            submitted_by: submitted_by.clone(),
            submitted_ms: now,
            handled_ms: now,
            last_run: number - 1,
            skipped_ms: None,
        };
        // If the cron rule and time zone are unchanged, keep the old schedule's progress, so that a due run is not
        // lost.
        if let (Some(old), Some(new)) = (self.schedules.get(&name), &spec.schedule)
            && (&old.rules().cron, &old.rules().time_zone) == (&new.cron, &new.time_zone)
        {
            record.handled_ms = old.record.handled_ms;
        }
        let Some(schedule) = Schedule::new(spec.clone(), record) else {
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
        if target.is_whole_job && self.schedules.remove(name).is_some() {
            self.dirty.insert(Key::Schedule(name.clone()));
            ids.push(name.clone());
        }
        ids
    }

    /// Resumes a finished run, with its failed, cancelled and skipped tasks.
    pub(crate) fn retry(&mut self, target: &Target) -> Result<(), RequestError> {
        let name = &target.spec.name;
        let no_run = || RequestError::Conflict(format!("the job `{name}` has not run yet"));
        let key = target.run.ok_or_else(no_run)?;
        self.check_idle(name)?;
        let mut run = self.runs[&key].clone();
        if run.state() == RunState::Succeeded {
            return Err(RequestError::Conflict(format!(
                "the run `{}` has succeeded, so there is nothing to retry",
                run.id()
            )));
        }
        self.check_capacity(run.spec.role(), run.size(), name)?;
        let mut dirty = vec![Key::Run(key)];
        for (step, (progress, spec)) in run.steps.iter_mut().zip(&run.spec.steps).enumerate() {
            let chunks = chunks_of(&progress.reset_failed(spec)).into_iter();
            dirty.extend(chunks.map(|chunk| Key::Tasks(key, step, chunk)));
        }
        (run.record.finished, run.record.is_cancelled) = (None, false);
        run.remove_stale_examples();
        run.record.agent_failures = AgentFailures::default();
        if run.result().is_some() {
            let text = format!(
                "the failed tasks of `{}` have `at_most_once`; submit a new job to run them again",
                run.id()
            );
            return Err(RequestError::Conflict(text));
        }
        self.dirty.extend(dirty);
        self.insert(key, run);
        Ok(())
    }
}

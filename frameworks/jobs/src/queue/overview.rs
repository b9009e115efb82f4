//! The health of each job, for metrics and the web UI.

use super::Queue;
use super::describe::summary;
use crate::Millis;
use crate::cause::Cause;
use crate::job_id::JobId;
use crate::run::Run;
use crate::schedule::Schedule;
use crate::status::{JobStatus, RunState};

/// The time for which a finished run of a job without a schedule counts as recent.
const RECENT_MS: Millis = 3_600_000;

const HISTORY_MAX: usize = 1000;

#[derive(Debug)]
pub(crate) struct Overview<'a> {
    pub(crate) id: &'a JobId,
    /// True if another team has a job with the same name.
    pub(crate) is_name_shared: bool,
    pub(crate) role: &'a str,
    /// The oldest unfinished run, or else the latest.
    pub(crate) run: Option<JobStatus>,
    pub(crate) unfinished_runs: usize,
    /// The secrets of the schedule and of the unfinished runs.
    pub(crate) secrets: Vec<&'a str>,
    pub(crate) has_schedule: bool,
    pub(crate) is_paused: bool,
    /// Why the owner of the schedule may no longer run it.
    pub(crate) stop_reason: Option<&'a str>,
    pub(crate) next_ms: Option<Millis>,
    pub(crate) last_success_ms: Option<Millis>,
    /// True if the job has a schedule, or a run that is unfinished or has finished recently.
    pub(crate) is_current: bool,
    /// The failed run to report. A scheduled job's failure is reported until a later run succeeds. An unscheduled job's
    /// failure is reported while that run is the latest and is recent.
    pub(crate) failure: Option<Failure<'a>>,
}

#[derive(Debug)]
pub(crate) struct Failure<'a> {
    pub(crate) run: JobStatus,
    /// The most frequent failure: its step, its cause and the number of tasks.
    pub(crate) largest_group: Option<(&'a str, Cause, u64)>,
}

impl Overview<'_> {
    pub(crate) fn is_waiting(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.state == RunState::Waiting)
    }
}

impl Queue {
    pub(crate) fn overviews(&self, now: Millis) -> impl Iterator<Item = Overview<'_>> {
        let without_runs = self.schedules.keys().filter(|job| !self.by_job.contains_key(*job));
        let jobs = self.by_job.keys().chain(without_runs);
        jobs.filter_map(move |job| self.overview(now, job))
    }

    /// The latest runs of a job, newest first and without their steps.
    pub(crate) fn history(&self, job: &JobId) -> Vec<JobStatus> {
        self.runs_of(job)
            .rev()
            .take(HISTORY_MAX)
            .map(|key| summary(self.run(key)))
            .collect()
    }

    fn overview<'a>(&'a self, now: Millis, job: &'a JobId) -> Option<Overview<'a>> {
        let schedule = self.schedules.get(job);
        let newest_first = || self.runs_of(job).rev().map(|key| self.run(key));
        let (latest, unfinished) = (newest_first().next(), self.unfinished_of(job));
        let spec = latest
            .map(|run| &run.spec)
            .or(schedule.map(|schedule| &schedule.spec))?;
        let is_recent = |run: &&Run| {
            run.record
                .finished
                .is_some_and(|(_, time)| (now - time).abs() < RECENT_MS)
        };
        let reported_run = match schedule {
            Some(_) => newest_first().find(|run| matches!(run.state(), RunState::Succeeded | RunState::Failed)),
            None => latest.filter(is_recent),
        };
        let successes = newest_first().filter_map(|run| run.record.finished);
        let successes = successes.filter(|(state, _)| *state == RunState::Succeeded);
        let in_use = unfinished.iter().map(|key| &self.run(*key).spec);
        let in_use = in_use.chain(schedule.map(|schedule| &schedule.spec));
        Some(Overview {
            secrets: in_use.flat_map(|spec| spec.secrets()).collect(),
            id: job,
            is_name_shared: self.is_shared(job),
            role: spec.role(),
            run: unfinished.first().map(|key| self.run(*key)).or(latest).map(summary),
            unfinished_runs: unfinished.len(),
            has_schedule: schedule.is_some(),
            is_paused: schedule.is_some_and(|schedule| schedule.record.is_paused),
            stop_reason: schedule.and_then(|schedule| schedule.record.stop_reason.as_deref()),
            next_ms: schedule.and_then(Schedule::next_ms),
            last_success_ms: successes.map(|(_, time)| time).max(),
            is_current: schedule.is_some() || !unfinished.is_empty() || reported_run.is_some(),
            failure: reported_run.filter(|run| run.state() == RunState::Failed).map(failure),
        })
    }
}

fn failure(run: &Run) -> Failure<'_> {
    let groups = run.spec.steps.iter().zip(&run.steps).flat_map(|(spec, progress)| {
        let failed = progress.failed.iter();
        failed.map(|(cause, indices)| (spec.name.as_str(), *cause, indices.len()))
    });
    Failure {
        run: summary(run),
        largest_group: groups
            .max_by_key(|(_, cause, count)| (!matches!(cause, Cause::GangFailed | Cause::Cancelled), *count)),
    }
}

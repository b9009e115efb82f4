//! The start of scheduled runs, and the requests that control a schedule.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_proto::internal::restore::checksum;
use proffer_sdk::internal::RequestError;

use super::{Key, Queue, RunKey, Target};
use crate::Millis;
use crate::job_id::JobId;
use crate::run::{Run, RunRecord};
use crate::schedule::Schedule;
use crate::spec::{JobSpec, Overlap};

/// The maximum number of unfinished runs of one schedule. Later runs stay due until there is room.
const UNFINISHED_MAX: usize = 100;

impl Queue {
    pub(super) fn start_due_runs(&mut self, now: Millis) {
        for (job, schedule) in &mut self.schedules {
            if let Some(step_ms) = schedule.rewind(now) {
                tracing::warn!(
                    %job,
                    step_ms,
                    "the clock has gone back; the schedule continues from the new time"
                );
                self.dirty.insert(Key::of_schedule(schedule));
            }
        }
        let may_start = |schedule: &Schedule| !self.are_owners_unchecked || schedule.owner().is_none();
        let due = self
            .schedules
            .iter()
            .filter(|(job, schedule)| schedule.is_due(now) && may_start(schedule) && !self.is_schedule_held(job));
        let due = Vec::from_iter(due.map(|(job, schedule)| (job.clone(), schedule.size)));
        // By team, the smallest run that had no room. A full team then costs few checks in each tick.
        let mut refused_sizes: BTreeMap<String, u64> = BTreeMap::new();
        let mut refused_growth: BTreeMap<String, u64> = BTreeMap::new();
        for (job, size) in due {
            for _ in 0..UNFINISHED_MAX {
                let (schedule, unfinished) = (&self.schedules[&job], self.unfinished_of(&job).len());
                let is_refused = refused_sizes.get(&job.team).is_some_and(|refused| size >= *refused);
                if !schedule.is_due(now) || unfinished >= UNFINISHED_MAX || is_refused {
                    break;
                }
                let room = self.check_capacity(schedule.spec.role(), size, &job);
                refused_sizes.extend(room.is_err().then(|| (job.team.clone(), size)));
                if room.is_err() {
                    break;
                }
                if self.grows_with_next_run(schedule) {
                    if refused_growth.get(&job.team).is_some_and(|refused| size >= *refused) {
                        break;
                    }
                    if self.check_share(schedule.spec.role(), size, None, false).is_err() {
                        refused_growth.insert(job.team.clone(), size);
                        break;
                    }
                }
                self.handle_due_time(now, &job, unfinished > 0);
            }
        }
    }

    /// Returns true if a new run of a schedule would be stored beside one that must stay: an unfinished one, or one with
    /// results. It then needs room in its team's share of the masters' state.
    fn grows_with_next_run(&self, schedule: &Schedule) -> bool {
        let may_overlap = matches!(schedule.rules().overlap, Overlap::Queue | Overlap::Allow);
        let job = schedule.spec.job_id();
        let latest = self.runs_of(&job).next_back();
        may_overlap && !self.unfinished_of(&job).is_empty() || latest.is_some_and(|key| self.run(key).has_results())
    }

    /// The unfinished runs whose specification is not that of their schedule. A run that the `replaced` specification
    /// has created, and that has launched nothing, comes with its update.
    pub(crate) fn outdated_runs(&self, job: &JobId, replaced: &JobSpec) -> Vec<(RunKey, Option<Run>)> {
        let schedule = &self.schedules[job];
        let current = Run::new(schedule.spec.clone(), RunRecord::default(), |_| Vec::new());
        let replaced = checksum(replaced);
        let update = |run: &Run| {
            let is_untouched = run.checksum == replaced && run.stored_chunk_count() == 0 && !self.is_held(run);
            let mut updated = is_untouched.then(|| current.clone())?;
            updated.record = run.record.clone();
            updated.record.submitted_by.clone_from(&schedule.record.submitted_by);
            Some(updated)
        };
        let mut keys = self.unfinished_of(job);
        keys.retain(|key| self.run(*key).checksum != current.checksum);
        keys.into_iter().map(|key| (key, update(self.run(key)))).collect()
    }

    /// Starts or skips the next due run of a schedule.
    fn handle_due_time(&mut self, now: Millis, job: &JobId, has_unfinished_run: bool) {
        let schedule = self.schedules.get_mut(job).expect("the caller has found the schedule");
        self.dirty.insert(Key::of_schedule(schedule));
        let Some(time) = schedule.advance(now) else { return };
        if schedule.rules().overlap == Overlap::Skip && has_unfinished_run {
            schedule.record.skipped_ms = Some(time);
            return;
        }
        let submitted_by = schedule.record.submitted_by.clone();
        self.create_scheduled_run(now, job, time, submitted_by);
    }

    fn create_scheduled_run(&mut self, now: Millis, job: &JobId, time: Millis, submitted_by: Option<String>) -> RunKey {
        let number = self.next_number(job);
        let schedule = self.schedules.get_mut(job).expect("callers look up the schedule first");
        schedule.record.last_run = number;
        self.dirty.insert(Key::of_schedule(schedule));
        let spec = schedule.spec.clone();
        if schedule.rules().overlap == Overlap::Replace {
            self.unfinished_of(job)
                .into_iter()
                .for_each(|key| self.cancel_run(now, key));
        }
        let record = RunRecord {
            number,
            submitted_by,
            submitted_ms: now,
            scheduled_ms: Some(time),
            ..RunRecord::default()
        };
        self.create_run(spec, record)
    }

    pub(super) fn schedule(&self, target: &Target) -> Result<&Schedule, RequestError> {
        let schedule = self.schedules.get(&target.job).filter(|_| target.is_whole_job);
        schedule.ok_or_else(|| {
            let name = self.unique_name(&target.job);
            RequestError::conflict(match target.run.filter(|_| !target.is_whole_job) {
                Some(key) => format!(
                    "`{}` is a run; a schedule has the name of its job, `{name}`",
                    self.runs[&key].id()
                ),
                None => format!("the job `{name}` has no schedule"),
            })
        })
    }

    /// The specification of a job's future runs.
    pub(crate) fn scheduled_spec(&self, target: &Target) -> Result<Arc<JobSpec>, RequestError> {
        Ok(self.schedule(target)?.spec.clone())
    }

    /// Starts a run of a schedule now, even if it is paused. The rule for overlaps applies. Without a `starter`, as for
    /// an administrator, the run belongs to the schedule's owner.
    pub(crate) fn start_now(
        &mut self,
        now: Millis,
        target: &Target,
        starter: Option<&str>,
    ) -> Result<RunKey, RequestError> {
        self.check_owner(target)?;
        let (schedule, job) = (self.schedule(target)?, &target.job);
        if schedule.rules().overlap == Overlap::Skip || self.unfinished_of(job).len() >= UNFINISHED_MAX {
            self.check_idle(job)?;
        }
        self.check_capacity(schedule.spec.role(), schedule.size, job)?;
        if self.grows_with_next_run(schedule) {
            self.check_share(schedule.spec.role(), schedule.size, None, starter.is_none())?;
        }
        let submitted_by = starter.or(self.owner(job)).map(str::to_owned);
        Ok(self.create_scheduled_run(now, job, now - now.rem_euclid(1000), submitted_by))
    }

    pub(crate) fn set_paused(&mut self, now: Millis, target: &Target, is_paused: bool) -> Result<(), RequestError> {
        if !is_paused {
            self.check_owner(target)?;
        }
        self.change_schedule(target, |schedule| schedule.set_paused(now, is_paused))
    }

    pub(super) fn change_schedule(
        &mut self,
        target: &Target,
        change: impl FnOnce(&mut Schedule),
    ) -> Result<(), RequestError> {
        let mut schedule = self.schedule(target)?.clone();
        change(&mut schedule);
        self.dirty.insert(Key::of_schedule(&schedule));
        self.schedules.insert(target.job.clone(), schedule);
        Ok(())
    }
}

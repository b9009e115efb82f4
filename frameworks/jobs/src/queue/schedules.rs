//! The start of scheduled runs, and the requests that control a schedule.

use std::sync::Arc;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::request::RequestError;
use crate::run::RunRecord;
use crate::schedule::Schedule;
use crate::spec::{JobSpec, Overlap};

/// The maximum number of unfinished runs of one schedule. Later runs stay due until there is room.
const UNFINISHED_MAX: usize = 100;

impl Queue {
    pub(super) fn start_due_runs(&mut self, now: Millis) {
        for (name, schedule) in &mut self.schedules {
            if let Some(step_ms) = schedule.rewind(now) {
                tracing::warn!(
                    job = name,
                    step_ms,
                    "the clock has gone back; the schedule continues from the new time"
                );
                self.dirty.insert(Key::Schedule(name.clone()));
            }
        }
        let due = self.schedules.iter().filter(|(_, schedule)| schedule.is_due(now));
        for name in due.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            for _ in 0..UNFINISHED_MAX {
                if !self.handle_due_time(now, &name) {
                    break;
                }
            }
        }
    }

    /// Starts or skips the next due run of a schedule. Returns false if none is due, or there is no room for it.
    fn handle_due_time(&mut self, now: Millis, name: &str) -> bool {
        let unfinished = self.unfinished_of(name);
        let has_room = |role, size| unfinished.len() < UNFINISHED_MAX && self.check_capacity(role, size, name).is_ok();
        let schedule = &self.schedules[name];
        if !schedule.is_due(now) || !has_room(schedule.spec.role(), schedule.size) {
            return false;
        }
        self.dirty.insert(Key::Schedule(name.to_owned()));
        let schedule = self.schedules.get_mut(name).expect("the schedule was looked up above");
        let Some(time) = schedule.advance(now) else { return true };
        if schedule.rules().overlap == Overlap::Skip && !unfinished.is_empty() {
            schedule.record.skipped_ms = Some(time);
            return true;
        }
        let submitted_by = schedule.record.submitted_by.clone();
        self.create_scheduled_run(now, name, time, submitted_by);
        true
    }

    fn create_scheduled_run(&mut self, now: Millis, name: &str, time: Millis, submitted_by: Option<String>) -> RunKey {
        let number = self.next_number(name);
        let schedule = self
            .schedules
            .get_mut(name)
            .expect("callers look up the schedule first");
        schedule.record.last_run = number;
        let spec = schedule.spec.clone();
        if schedule.rules().overlap == Overlap::Replace {
            self.unfinished_of(name)
                .into_iter()
                .for_each(|key| self.cancel_run(now, key));
        }
        self.dirty.insert(Key::Schedule(name.to_owned()));
        let record = RunRecord {
            number,
            submitted_by,
            submitted_ms: now,
            scheduled_ms: Some(time),
            ..RunRecord::default()
        };
        self.create_run(spec, record)
    }

    fn schedule(&self, id: &str) -> Result<&Schedule, RequestError> {
        self.schedules.get(id).ok_or_else(|| {
            RequestError::Conflict(match id.split_once('.') {
                Some((name, _)) => format!("`{id}` is a run; a schedule has the name of its job, `{name}`"),
                None => format!("the job `{id}` has no schedule"),
            })
        })
    }

    /// The specification of a job's future runs.
    pub(crate) fn scheduled_spec(&self, name: &str) -> Result<Arc<JobSpec>, RequestError> {
        Ok(self.schedule(name)?.spec.clone())
    }

    /// Starts a run of a schedule now, even if it is paused. The rule for overlaps applies.
    pub(crate) fn start_now(&mut self, now: Millis, name: &str, caller: Option<&str>) -> Result<RunKey, RequestError> {
        let schedule = self.schedule(name)?;
        if schedule.rules().overlap == Overlap::Skip || self.unfinished_of(name).len() >= UNFINISHED_MAX {
            self.check_idle(name)?;
        }
        self.check_capacity(schedule.spec.role(), schedule.size, name)?;
        Ok(self.create_scheduled_run(now, name, now - now.rem_euclid(1000), caller.map(str::to_owned)))
    }

    pub(crate) fn set_paused(&mut self, now: Millis, name: &str, is_paused: bool) -> Result<(), RequestError> {
        let mut schedule = self.schedule(name)?.clone();
        schedule.set_paused(now, is_paused);
        self.schedules.insert(name.to_owned(), schedule);
        self.dirty.insert(Key::Schedule(name.to_owned()));
        Ok(())
    }
}

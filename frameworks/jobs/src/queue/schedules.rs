//! The start of scheduled runs.

use super::{Key, Queue};
use crate::Millis;
use crate::run::RunRecord;
use crate::spec::Overlap;

/// The maximum number of unfinished runs of one schedule. Later runs stay due until there is room.
const UNFINISHED_MAX: usize = 100;

impl Queue {
    pub(super) fn start_due_runs(&mut self, now: Millis) {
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
        let (unfinished, number) = (self.unfinished_of(name), self.next_number(name));
        let has_room = |role, size| unfinished.len() < UNFINISHED_MAX && self.check_capacity(role, size, name).is_ok();
        let schedule = &self.schedules[name];
        if !schedule.is_due(now) || !has_room(schedule.spec.role(), schedule.size) {
            return false;
        }
        self.dirty.insert(Key::Schedule(name.to_owned()));
        let schedule = self.schedules.get_mut(name).expect("the schedule was looked up above");
        let Some(time) = schedule.advance(now) else { return true };
        let overlap = schedule.rules().overlap;
        if overlap == Overlap::Skip && !unfinished.is_empty() {
            schedule.record.skipped_ms = Some(time);
            return true;
        }
        schedule.record.last_run = number;
        let record = RunRecord {
            number,
            submitted_by: schedule.record.submitted_by.clone(),
            submitted_ms: now,
            scheduled_ms: Some(time),
            ..RunRecord::default()
        };
        let spec = schedule.spec.clone();
        if overlap == Overlap::Replace {
            unfinished.into_iter().for_each(|key| self.cancel_run(now, key));
        }
        self.create_run(spec, record);
        true
    }
}

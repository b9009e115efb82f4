//! The numbers of runs. A job's last number outlives its runs and its schedule, so that a run id is not reused.

use serde::{Deserialize, Serialize};

use super::{Key, Queue};
use crate::Millis;

/// The maximum number of [`LastNumber`]s. Above it, the oldest is deleted.
pub(super) const LAST_NUMBERS_MAX: usize = 10_000;

/// The number of a job's latest run, after that run has left the history.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct LastNumber {
    number: u64,
    stored_ms: Millis,
}

impl Queue {
    pub(super) fn next_number(&self, name: &str) -> u64 {
        let in_history = self.runs_of(name).next_back().map(|key| self.runs[&key].record.number);
        let scheduled = self.schedules.get(name).map(|schedule| schedule.record.last_run);
        let deleted = self.last_numbers.get(name).map(|last| last.number);
        in_history.max(scheduled).max(deleted).unwrap_or(0) + 1
    }

    /// Stores the number of a deleted run, or the last one of a deleted schedule, unless a higher one is known.
    pub(super) fn keep_number(&mut self, stored_ms: Millis, name: &str, number: u64) {
        if number < self.next_number(name) {
            return;
        }
        if self.last_numbers.len() >= LAST_NUMBERS_MAX && !self.last_numbers.contains_key(name) {
            let oldest = self.last_numbers.iter().min_by_key(|(_, last)| last.stored_ms);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.last_numbers.remove(&oldest);
                self.dirty.insert(Key::Number(oldest));
            }
        }
        self.last_numbers
            .insert(name.to_owned(), LastNumber { number, stored_ms });
        self.dirty.insert(Key::Number(name.to_owned()));
    }
}

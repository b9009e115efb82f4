//! The numbers of runs. A job's last number outlives its runs and its schedule, so that a run id is not reused.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Key, Queue};
use crate::Millis;
use crate::job_id::JobId;
use crate::receipt::Receipt;

/// The maximum number of [`LastNumber`]s. Above it, the team with the most loses its oldest.
pub(super) const LAST_NUMBERS_MAX: usize = 10_000;

/// The number of a job's latest run, after that run has left the history.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct LastNumber {
    number: u64,
    stored_ms: Millis,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) receipts: Vec<Receipt>,
}

impl Queue {
    pub(super) fn next_number(&self, job: &JobId) -> u64 {
        let in_history = self.runs_of(job).next_back().map(|key| self.runs[&key].record.number);
        let scheduled = self.schedules.get(job).map(|schedule| schedule.record.last_run);
        let deleted = self.last_numbers.get(job).map(|last| last.number);
        // An older release has stored numbers without a team. They apply to the next team that uses the name.
        let without_team = self.last_numbers.get(&JobId::new(&job.name, ""));
        let inherited = without_team.filter(|_| !self.is_shared(job)).map(|last| last.number);
        in_history.max(scheduled).max(deleted).max(inherited).unwrap_or(0) + 1
    }

    /// Gives a job the number that an older release has stored for its name, unless another team uses that name.
    pub(super) fn claim_number(&mut self, job: &JobId) {
        let without_team = JobId::new(&job.name, "");
        if !self.is_shared(job)
            && let Some(last) = self.last_numbers.remove(&without_team)
        {
            let own = self.last_numbers.entry(job.clone()).or_insert_with(|| last.clone());
            own.number = own.number.max(last.number);
            self.dirty.extend([Key::Number(without_team), Key::Number(job.clone())]);
        }
    }

    /// Stores the number of a deleted run, or the last one of a deleted schedule, unless a higher one is known.
    pub(super) fn keep_number(&mut self, stored_ms: Millis, job: &JobId, number: u64) {
        self.claim_number(job);
        if number >= self.next_number(job) {
            self.last_number_mut(stored_ms, job).number = number;
        }
    }

    /// Returns a job's record for a change, and creates it if necessary.
    pub(super) fn last_number_mut(&mut self, stored_ms: Millis, job: &JobId) -> &mut LastNumber {
        if self.last_numbers.len() >= LAST_NUMBERS_MAX && !self.last_numbers.contains_key(job) {
            self.evict_number();
        }
        self.dirty.insert(Key::Number(job.clone()));
        let last = self.last_numbers.entry(job.clone()).or_default();
        last.stored_ms = stored_ms;
        last
    }

    fn evict_number(&mut self) {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for job in self.last_numbers.keys() {
            *counts.entry(&job.team).or_default() += 1;
        }
        let largest = counts.into_iter().max_by_key(|(_, count)| *count).map(|(team, _)| team);
        let own = self
            .last_numbers
            .iter()
            .filter(|(job, _)| Some(job.team.as_str()) == largest);
        if let Some(oldest) = own.min_by_key(|(_, last)| last.stored_ms).map(|(job, _)| job.clone()) {
            self.last_numbers.remove(&oldest);
            self.dirty.insert(Key::Number(oldest));
        }
    }
}

//! The adoption of retries that a backup of the masters lacks.
//!
//! Only the attempts of such a retry are known, not its selection or its specification. So their outcomes are recorded,
//! and the tasks that it has left waiting are cancelled. Agents may report attempts in any order, and repeatedly.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Run, RunKey};
use crate::cause::Outcome;
use crate::indices::Indices;
use crate::status::StepState;

/// The adopted part of a retry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LostRetry {
    /// The checksum of its specification.
    pub(crate) checksum: u32,
    /// The adopted tasks, by step.
    tasks: BTreeMap<usize, Indices>,
}

/// The last attempt of a task in a lost retry.
#[derive(Debug)]
pub(crate) struct LostAttempt {
    pub(crate) step: usize,
    pub(crate) index: u32,
    pub(crate) suffix: String,
    pub(crate) agent_id: String,
    pub(crate) outcome: Outcome,
    pub(crate) manifest: Option<String>,
}

impl Run {
    /// Returns true if the latest adopted retry ran with another specification than the stored one.
    pub(crate) fn has_lost_changes(&self) -> bool {
        let latest = self.record.lost_retries.values().next_back();
        latest.is_some_and(|retry| retry.checksum != self.checksum)
    }

    /// Returns true if an attempt of the retry with this key is newer than the stored state of its task.
    pub(crate) fn lacks_attempt(&self, retry: RunKey, attempt: &LostAttempt) -> bool {
        let mut later = self.record.lost_retries.range(retry + 1..);
        if later.any(|(_, later)| {
            self.restarted_steps(|step| later.tasks.contains_key(&step))
                .contains(&attempt.step)
        }) {
            return false;
        }
        // Within one retry, a success follows the failures that other agents have reported.
        let is_first_success = attempt.outcome.is_ok() && !self.steps[attempt.step].succeeded.contains(attempt.index);
        let first = if is_first_success { retry + 1 } else { retry };
        !self
            .adopted_since(first, attempt.step)
            .any(|tasks| tasks.contains(attempt.index))
    }

    /// The steps that start over if a retry has attempts in some steps: their gangs, and all steps downstream.
    fn restarted_steps(&self, has_attempts: impl Fn(usize) -> bool) -> BTreeSet<usize> {
        let mut restarted: BTreeSet<usize> = BTreeSet::new();
        for (step, spec) in self.spec.steps.iter().enumerate() {
            let mut dependencies = spec.dependencies.resolved.iter();
            let is_downstream = dependencies.any(|(_, other)| has_attempts(*other) || restarted.contains(other));
            if is_downstream || spec.gang.is_some() && has_attempts(step) {
                restarted.insert(step);
            }
        }
        restarted
    }

    fn adopted_since(&self, first: RunKey, step: usize) -> impl Iterator<Item = &Indices> {
        let retries = self.record.lost_retries.range(first..);
        retries.filter_map(move |(_, retry)| retry.tasks.get(&step))
    }

    /// Records attempts that the run lacks, and resets the tasks that their retry has reset.
    pub(crate) fn adopt_retry(&mut self, retry: RunKey, checksum: u32, attempts: &[LostAttempt]) {
        let spec = self.spec.clone();
        let was_cleaned = std::mem::take(&mut self.record.is_cleaned);
        self.record.is_cancelled = false;

        let restarted = self.restarted_steps(|step| attempts.iter().any(|attempt| attempt.step == step));
        for (step, step_spec) in spec.steps.iter().enumerate() {
            let own = || attempts.iter().filter(|attempt| attempt.step == step);
            let adopted: Indices = own().map(|attempt| attempt.index).collect();
            let mut outdated = Indices::default();
            if restarted.contains(&step) {
                outdated = step_spec.indices();
                self.adopted_since(retry, step).for_each(|tasks| outdated.remove(tasks));
            }
            outdated.add(&adopted);

            let progress = &mut self.steps[step];
            if was_cleaned {
                progress.discard_all(step_spec);
            }
            progress.active.retain(|index, _| !outdated.contains(*index));
            progress.repeat(&outdated);
            for attempt in own() {
                progress.activate(attempt.index, attempt.suffix.clone(), attempt.agent_id.clone());
                progress.finish(step_spec, 0, attempt.index, attempt.outcome, false);
                progress
                    .manifests
                    .extend(attempt.manifest.clone().map(|manifest| (attempt.index, manifest)));
            }
            if matches!(self.step_states()[step], StepState::Waiting | StepState::Running) {
                self.steps[step].abandon_waiting();
            }

            if !adopted.is_empty() {
                let record = self.record.lost_retries.entry(retry).or_default();
                record.checksum = checksum;
                record.tasks.entry(step).or_default().add(&adopted);
            }
        }
        self.remove_stale_examples();
        self.invalidate_size();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_retries_open_whole() {
        let text = r#"{"4":{"checksum":7,"tasks":{"0":"1-3"}}}"#;
        let retries: BTreeMap<RunKey, LostRetry> = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&retries).unwrap(), text);
    }
}

//! The results of runs: their leases, their places, and the outputs that no run needs any more.

use std::time::Duration;

use proffer_proto::internal::restore::checksum;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::indices::chunk_of;
use crate::outputs::ledger::{self, Expectation, Revision};
use crate::progress::OutputLocation;
use crate::run::Run;
use crate::task_id::AttemptId;

impl Queue {
    /// The runs that have results, newest first.
    pub(crate) fn with_results(&self) -> impl Iterator<Item = &Run> {
        self.runs.values().rev().filter(|run| run.has_results())
    }

    /// The roles of the runs that were unfinished at the last tick, or were added since.
    pub(crate) fn busy_roles(&self) -> impl Iterator<Item = &String> {
        self.by_role.keys()
    }

    pub(crate) fn find_group(&self, group: &str) -> Option<RunKey> {
        let (name, number, submitted_ms) = ledger::parse_group(group)?;
        self.find_submitted(name, number, submitted_ms)
    }

    /// Returns true if a restore of the masters has lost the run of a group.
    pub(crate) fn is_lost_group(&self, group: &str) -> bool {
        let submitted_ms = ledger::parse_group(group).map(|(.., submitted_ms)| submitted_ms);
        submitted_ms.is_some_and(|time| self.restored.lost_period.contains(&time)) && self.find_group(group).is_none()
    }

    /// Gives up the results of a finished run. An agent that is down deletes them when it returns.
    pub(crate) fn release_results(&mut self, key: RunKey) {
        self.run_mut(key).record.is_cleaned = true;
        self.dirty.insert(Key::Run(key));
        self.has_released_results = true;
    }

    /// Returns true for the latest finished run of a schedule, which stays in the history at any age.
    fn is_latest_of_schedule(&self, key: RunKey) -> bool {
        let job = self.run(key).spec.job_id();
        self.schedules.contains_key(&job)
            && self
                .by_job
                .get(&job)
                .is_some_and(|runs| runs.values().rfind(|other| self.run(**other).is_finished()) == Some(&key))
    }

    /// The state in which agents should keep a group.
    pub(crate) fn expectation(&self, now: Millis, group: &str) -> Expectation {
        let Some(key) = self.find_group(group) else {
            let lease =
                ledger::parse_group(group).and_then(|(.., submitted_ms)| self.lost_run_lease(now, submitted_ms));
            return Expectation {
                lease: lease.unwrap_or_default(),
                is_minimum: lease.is_some(),
                ..Expectation::default()
            };
        };
        let run = self.run(key);
        let finished = run.record.finished.filter(|_| !self.is_latest_of_schedule(key));
        let lease = ledger::lease(now, finished.map(|(_, time)| time));
        Expectation {
            lease: if run.record.is_cleaned { Duration::ZERO } else { lease },
            is_minimum: self.is_held(run),
            tasks: run.output_count() + run.discarded_count(),
            revision: Revision {
                key,
                discarded: checksum(&Vec::from_iter(run.steps.iter().map(|step| &step.discarded))),
                superseded: run.steps.iter().map(|step| step.superseded.len()).sum(),
                is_finished: run.is_finished(),
                is_cleaned: run.record.is_cleaned,
            },
        }
    }

    /// Records that an agent has the outputs of these tasks, which it may have run under an earlier id. Returns the tasks
    /// whose outputs it must delete.
    pub(crate) fn reconcile_outputs(&mut self, agent_id: &str, group: &str, task_ids: Vec<String>) -> Vec<String> {
        let Some(key) = self.find_group(group) else {
            return Vec::new();
        };
        let is_cleaned = self.run(key).record.is_cleaned;
        // After a restore of the masters, an unknown attempt may be newer than the stored state.
        let is_restored = self.run(key).record.submitted_ms < self.restored.lost_period.end;
        if is_cleaned && !is_restored {
            return task_ids;
        }
        let mut obsolete = Vec::new();
        for task_id in &task_ids {
            let Some(id) = AttemptId::parse(task_id) else { continue };
            let run = self.run(key);
            let Some(step) = run.spec.steps.iter().position(|step| step.name == id.step) else {
                continue;
            };
            let progress = &run.steps[step];
            if let Some(kept) = progress
                .superseded
                .get(&id.index)
                .filter(|kept| kept.suffix == id.suffix)
            {
                if is_cleaned {
                    obsolete.push(task_id.clone());
                } else if kept.agent_id != agent_id {
                    let moved = OutputLocation {
                        agent_id: agent_id.to_owned(),
                        ..kept.clone()
                    };
                    self.run_mut(key).steps[step].superseded.insert(id.index, moved);
                    self.dirty.insert(Key::Tasks(key, step, chunk_of(id.index)));
                }
                continue;
            }

            let is_discarded = progress
                .discarded
                .get(&id.index)
                .is_some_and(|suffix| suffix == id.suffix);
            let place = progress.sandboxes.get(&id.index);
            let is_known = is_discarded || place.is_some_and(|(suffix, _)| suffix == id.suffix);
            if is_restored && !is_known {
                continue;
            }
            let is_repeated = progress.discarded.contains_key(&id.index)
                || place.is_none() && progress.superseded.contains_key(&id.index);
            let was_discarded_earlier = is_repeated && !self.is_active(task_id);
            match place {
                _ if is_cleaned || is_discarded || was_discarded_earlier => obsolete.push(task_id.clone()),
                Some((suffix, _)) if suffix != id.suffix => obsolete.push(task_id.clone()),
                Some((suffix, holder)) if holder != agent_id => {
                    let place = (suffix.clone(), agent_id.to_owned());
                    self.run_mut(key).steps[step].sandboxes.insert(id.index, place);
                    self.dirty.insert(Key::Tasks(key, step, chunk_of(id.index)));
                }
                _ => {}
            }
        }
        obsolete
    }
}

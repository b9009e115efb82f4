//! All runs and schedules of a scheduler. There is no I/O here, and time is an argument.
//!
//! Each change marks the stored keys that it affects as dirty. The scheduler writes them before it acts on the change.

mod clock;
mod describe;
mod history;
mod names;
mod numbers;
mod overview;
mod owners;
mod receipts;
mod requests;
mod restores;
mod results;
mod schedules;
mod starts;
mod stored;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_sdk::state::Capacity;

pub(crate) use crate::run::RunKey;
pub(crate) use history::STORED_JOBS;
pub(crate) use names::Target;
pub(crate) use overview::{Failure, Overview};
pub(crate) use receipts::ReceiptHolder;
pub(crate) use requests::SubmissionUndo;
pub(crate) use stored::{Key, MUTABLE_PREFIXES, UNCLAIMED_PREFIXES};

use crate::Millis;
use crate::cause::{Cause, Outcome};
use crate::indices::chunk_of;
use crate::job_id::JobId;
use crate::run::{Run, RunRecord, SampleFailure};
use crate::schedule::Schedule;
use crate::spec::{JobSpec, Overlap, StepSpec, UploadId};
use crate::status::StepState;
use crate::task_id::AttemptId;

#[derive(Debug, Default)]
pub(crate) struct Queue {
    runs: BTreeMap<RunKey, Run>,
    /// The runs of each job, by number.
    by_job: BTreeMap<JobId, BTreeMap<u64, RunKey>>,
    unfinished: BTreeSet<RunKey>,
    /// The unfinished runs of each role, and those that have finished since the last tick.
    by_role: BTreeMap<String, BTreeSet<RunKey>>,
    /// The runs whose demand or kills the scheduler must update.
    pub(crate) changed: BTreeSet<RunKey>,
    schedules: BTreeMap<JobId, Schedule>,
    last_numbers: BTreeMap<JobId, numbers::LastNumber>,
    last_key: RunKey,
    /// The time of the next check for expired history.
    prune_at: Millis,
    clock: clock::ClockWatch,
    /// The roles that have no room for more results. Their steps with outputs wait.
    pub(crate) full_roles: BTreeSet<String>,
    /// The steps that wait because the agent of an input is down, by run and position, each with the explanation.
    pub(crate) unavailable_inputs: BTreeMap<(RunKey, usize), String>,
    /// True if runs have given up results, so that the agents should be called.
    pub(crate) has_released_results: bool,
    /// True while [`Key::SharedNames`] exists.
    has_shared_names: bool,
    /// True if the permissions of the owners were not checked recently. Their schedules wait.
    pub(crate) are_owners_unchecked: bool,
    /// The room in the masters' state.
    pub(crate) capacity: Capacity,
    /// By team, why a run or a schedule had no room.
    pub(crate) refusals: Mutex<BTreeMap<String, String>>,
    pub(crate) dirty: BTreeSet<Key>,
    restored: restores::Restored,
}

/// A step with tasks that may be launched now.
#[derive(Clone, Debug)]
pub(crate) struct Launchable {
    pub(crate) key: RunKey,
    pub(crate) step: usize,
    pub(crate) count: u64,
    pub(crate) spec: Arc<JobSpec>,
    /// The delay that the next task has waited, if it is a retry.
    pub(crate) retry_delay_ms: Option<u64>,
}

impl Launchable {
    /// The id of the step among those of all runs.
    pub(crate) fn id(&self) -> String {
        step_id(self.key, self.step)
    }

    pub(crate) fn step_spec(&self) -> &StepSpec {
        &self.spec.steps[self.step]
    }
}

pub(crate) fn step_id(key: RunKey, step: usize) -> String {
    format!("{key}.{step}")
}

impl Queue {
    pub(crate) fn run(&self, key: RunKey) -> &Run {
        &self.runs[&key]
    }

    fn run_mut(&mut self, key: RunKey) -> &mut Run {
        self.changed.insert(key);
        self.runs
            .get_mut(&key)
            .expect("every run key in the job queue refers to a run")
    }

    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (RunKey, &Run)> {
        self.unfinished.iter().map(|key| (*key, &self.runs[key]))
    }

    /// The runs of a job, oldest first.
    fn runs_of<'a>(&'a self, job: &JobId) -> impl DoubleEndedIterator<Item = RunKey> + use<'a> {
        self.by_job.get(job).into_iter().flat_map(|runs| runs.values().copied())
    }

    fn key_of(&self, job: &JobId, number: u64) -> Option<RunKey> {
        self.by_job.get(job)?.get(&number).copied()
    }

    /// The unfinished runs of a job, oldest first.
    fn unfinished_of(&self, job: &JobId) -> Vec<RunKey> {
        let Some(runs) = self.by_job.get(job) else {
            return Vec::new();
        };
        if runs.len() <= self.unfinished.len() {
            return runs
                .values()
                .copied()
                .filter(|key| self.unfinished.contains(key))
                .collect();
        }
        // A frequent schedule has thousands of finished runs.
        let own = self
            .unfinished()
            .filter(|(key, run)| runs.get(&run.record.number) == Some(key));
        let by_number = BTreeMap::from_iter(own.map(|(key, run)| (run.record.number, key)));
        by_number.into_values().collect()
    }

    fn insert(&mut self, key: RunKey, run: Run) {
        let runs = self.by_job.entry(run.spec.job_id()).or_default();
        runs.insert(run.record.number, key);
        if !run.is_finished() {
            self.unfinished.insert(key);
            self.by_role.entry(run.spec.role().to_owned()).or_default().insert(key);
            self.changed.insert(key);
        }
        self.runs.insert(key, run);
    }

    fn create_run(&mut self, spec: Arc<JobSpec>, mut record: RunRecord) -> RunKey {
        // Agents group results by a run's id and this time, so the runs of two teams must differ in one of them.
        while self
            .find_submitted(&spec.name, record.number, record.submitted_ms)
            .is_some()
        {
            record.submitted_ms += 1;
        }
        self.last_key += 1;
        self.create_run_as(self.last_key, spec, record)
    }

    fn create_run_as(&mut self, key: RunKey, spec: Arc<JobSpec>, record: RunRecord) -> RunKey {
        self.insert(key, Run::new(spec, record, |_| Vec::new()));
        self.dirty.extend([Key::Spec(key), Key::Run(key)]);
        key
    }

    /// The roles of unfinished runs and of schedules.
    pub(crate) fn roles(&self) -> BTreeSet<&str> {
        let runs = self.unfinished().map(|(_, run)| run.spec.role());
        runs.chain(self.schedules.values().map(|schedule| schedule.spec.role()))
            .collect()
    }

    /// The uploads of unfinished runs and of schedules.
    pub(crate) fn uploads(&self) -> BTreeSet<UploadId> {
        let runs = self.unfinished().map(|(_, run)| &run.spec);
        let specs = runs.chain(self.schedules.values().map(|schedule| &schedule.spec));
        specs.filter_map(|spec| spec.upload_id()).collect()
    }

    /// The earlier run that a run must wait for, because its schedule allows no overlap.
    fn blocking_run(&self, key: RunKey) -> Option<RunKey> {
        let spec = &self.runs[&key].spec;
        spec.schedule
            .as_ref()
            .filter(|schedule| schedule.overlap != Overlap::Allow)?;
        let oldest = *self.unfinished_of(&spec.job_id()).first()?;
        (self.runs[&oldest].record.number < self.runs[&key].record.number).then_some(oldest)
    }

    /// The steps that need resources: by priority, and then in order of submission.
    pub(crate) fn launchable(&self, now: Millis) -> Vec<Launchable> {
        self.launchable_among(now, &self.unfinished)
    }

    /// The launchable steps of some roles.
    pub(crate) fn launchable_in(&self, now: Millis, roles: &BTreeSet<&str>) -> Vec<Launchable> {
        let keys = roles.iter().filter_map(|role| self.by_role.get(*role)).flatten();
        self.launchable_among(now, &keys.copied().collect())
    }

    /// The launchable steps of some runs, which need not exist any more.
    pub(crate) fn launchable_among(&self, now: Millis, keys: &BTreeSet<RunKey>) -> Vec<Launchable> {
        let mut all = Vec::new();
        for &key in keys.intersection(&self.unfinished) {
            let run = &self.runs[&key];
            if run.record.is_cancelled || self.blocking_run(key).is_some() || self.is_held(run) {
                continue;
            }
            for (step, state) in run.step_states().into_iter().enumerate() {
                if matches!(state, StepState::Waiting | StepState::Running) && !run.has_too_many_failures(step) {
                    all.extend(self.launchable_step(now, key, step));
                }
            }
        }
        all.sort_by_key(|launchable| Reverse(launchable.spec.priority));
        all
    }

    /// The launchable tasks of a step whose dependencies are met.
    pub(crate) fn launchable_step(&self, now: Millis, key: RunKey, step: usize) -> Option<Launchable> {
        let run = &self.runs[&key];
        let (progress, spec) = (&run.steps[step], &run.spec.steps[step]);
        let count = progress.launchable(spec, now);
        let lacks_room = self.full_roles.contains(run.spec.role()) && run.adds_outputs(step);
        let lacks_inputs = self.unavailable_inputs.contains_key(&(key, step));
        (count > 0 && !lacks_room && !lacks_inputs).then(|| Launchable {
            key,
            step,
            count,
            spec: run.spec.clone(),
            retry_delay_ms: progress.next_retry_delay_ms(spec, now),
        })
    }

    /// Returns true if a step id belongs to an unfinished run.
    pub(crate) fn is_unfinished_step(&self, step_id: &str) -> bool {
        let key = step_id.split_once('.').and_then(|(key, _)| key.parse().ok());
        key.is_some_and(|key: RunKey| self.unfinished.contains(&key))
    }

    /// Records the launch of the next task of a launchable step. Returns its index.
    pub(crate) fn start(&mut self, now: Millis, step: &Launchable, suffix: String, agent_id: String) -> u32 {
        let index = self.run_mut(step.key).steps[step.step].start(now, suffix, agent_id);
        self.dirty.insert(Key::Tasks(step.key, step.step, chunk_of(index)));
        index
    }

    /// The run, step and index of an active attempt. Its random suffix distinguishes the teams.
    pub(crate) fn find_attempt(&self, task_id: &str) -> Option<(RunKey, usize, u32)> {
        let id = AttemptId::parse(task_id)?;
        self.runs_with_id(id.job, id.run).find_map(|key| {
            let run = &self.runs[&key];
            let step = run.spec.steps.iter().position(|step| step.name == id.step)?;
            (run.steps[step].active.get(&id.index)?.suffix == id.suffix).then_some((key, step, id.index))
        })
    }

    pub(crate) fn is_active(&self, task_id: &str) -> bool {
        self.find_attempt(task_id).is_some()
    }

    /// The step id and the agent id of an active attempt, unless it is being stopped.
    pub(crate) fn undisturbed_attempt(&self, task_id: &str) -> Option<(String, String)> {
        let (key, step, index) = self.find_attempt(task_id)?;
        let run = &self.runs[&key];
        let attempt = &run.steps[step].active[&index];
        (!run.is_stopping(step) && !attempt.is_cancelled).then(|| (step_id(key, step), attempt.agent_id.clone()))
    }

    /// Counts the failure of an active attempt against its agent.
    pub(crate) fn count_agent_failure(&mut self, task_id: &str, cause: Cause, hostname: Option<String>) {
        if let Some((key, step, index)) = self.find_attempt(task_id) {
            let run = self.run_mut(key);
            let agent_id = &run.steps[step].active[&index].agent_id;
            run.record.agent_failures.count(step, agent_id, hostname, cause);
            self.dirty.insert(Key::Run(key));
        }
    }

    /// The task ids and agent ids of all active attempts.
    pub(crate) fn attempts(&self) -> Vec<(String, &str)> {
        let mut all = Vec::new();
        for (_, run) in self.unfinished() {
            for (step, progress) in run.steps.iter().enumerate() {
                let active = progress.active.iter();
                all.extend(active.map(|(index, attempt)| (run.task_id(step, *index), attempt.agent_id.as_str())));
            }
        }
        all
    }

    /// Records the checksum of the outputs of an active attempt that is about to succeed.
    pub(crate) fn record_manifest(&mut self, task_id: &str, manifest: String) {
        if let Some((key, step, index)) = self.find_attempt(task_id) {
            self.run_mut(key).steps[step].manifests.insert(index, manifest);
        }
    }

    /// Records the outcome of an attempt, unless it is not active. If the attempt was kept as the [`SampleFailure`] of
    /// its failure cause, returns that example, so that the caller can add the task's output.
    pub(crate) fn finish(
        &mut self,
        now: Millis,
        task_id: &str,
        outcome: Outcome,
        message: &str,
    ) -> Option<&mut SampleFailure> {
        let (key, step, index) = self.find_attempt(task_id)?;
        self.dirty.insert(Key::Tasks(key, step, chunk_of(index)));
        self.has_released_results |= self.runs[&key].steps[step].superseded.contains_key(&index);
        let has_changed_examples = self.run_mut(key).finish_task(now, step, index, outcome, message);
        self.finish_run_if_done(now, key);
        if !has_changed_examples {
            return None;
        }
        self.dirty.insert(Key::Run(key));
        let last = self.run_mut(key).record.examples.last_mut();
        last.filter(|example| (example.step, example.index) == (step, index))
    }

    /// Finishes a run if it has nothing left to do.
    fn finish_run_if_done(&mut self, now: Millis, key: RunKey) {
        let run = self.run_mut(key);
        if let Some(result) = run.result() {
            run.record.finished = Some((result, now.max(run.record.submitted_ms)));
            let job = run.spec.job_id();
            self.unfinished.remove(&key);
            // The job's next run may have waited for this one.
            let next = self.unfinished_of(&job).first().copied();
            self.changed.extend(next);
            self.dirty.insert(Key::Run(key));
            self.prune_at = self.prune_at.min(now + history::PRUNE_INTERVAL_MIN_MS);
        }
    }

    fn cancel_run(&mut self, now: Millis, key: RunKey) {
        if self.unfinished.contains(&key) {
            self.run_mut(key).record.is_cancelled = true;
            self.dirty.insert(Key::Run(key));
            self.finish_run_if_done(now, key);
        }
    }

    /// The ids of the attempts that must be killed, among the changed runs. Each is returned once.
    pub(crate) fn take_kills(&mut self) -> Vec<String> {
        let mut task_ids = Vec::new();
        for key in self.changed.intersection(&self.unfinished) {
            let Some(run) = self.runs.get_mut(key) else { continue };
            for step in 0..run.steps.len() {
                let is_stopping = run.is_stopping(step);
                let active = run.steps[step].active.iter_mut();
                let new = active.filter_map(|(index, attempt)| {
                    let must_stop = is_stopping || attempt.is_cancelled;
                    (must_stop && !std::mem::replace(&mut attempt.is_killed, true)).then_some(*index)
                });
                let new: Vec<u32> = new.collect();
                task_ids.extend(new.into_iter().map(|index| run.task_id(step, index)));
            }
        }
        task_ids
    }

    /// Starts the scheduled runs that are due, and deletes expired history. Returns true if the clock may have gone back.
    pub(crate) fn tick(&mut self, now: Millis) -> bool {
        let is_set_back = self.clock.observe(now);
        if is_set_back {
            self.prune_at = now;
            for run in self.runs.values_mut() {
                let steps = run.steps.iter_mut().zip(&run.spec.steps);
                steps.for_each(|(progress, spec)| progress.limit_retry_delays(spec, now));
            }
        }
        self.by_role.retain(|_, keys| {
            keys.retain(|key| self.unfinished.contains(key));
            !keys.is_empty()
        });
        self.start_due_runs(now);
        if now >= self.prune_at {
            self.prune(now);
        }
        is_set_back
    }
}

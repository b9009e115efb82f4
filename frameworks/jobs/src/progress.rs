//! The state of the tasks of one step of a batch job, and their retries.
//!
//! Every task is in exactly one of five sets: unstarted, active, retrying, succeeded or failed. Only active and retrying
//! tasks, and those with outputs, have entries of their own.
//!
//! The state is stored in *chunks* of 256 consecutive indices, so that the size of a
//! write does not depend on the size of the step. A chunk is first stored when one of its tasks starts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use proffer_sdk::restart_backoff::delay_ms;
use serde::{Deserialize, Serialize};

use crate::Millis;
use crate::cause::{Cause, Outcome, StartProblem};
use crate::indices::{CHUNK_TASKS, Indices, chunk_of, chunks_of};
use crate::spec::{GANG_MAX, StepSpec};

// A gang (tasks that start together) must fit into one chunk, so that its state changes in one write.
const _: () = assert!(GANG_MAX <= CHUNK_TASKS);

/// A task fails after this many dropped launches in a row, because the cause is then probably permanent.
const DROPS_MAX: u32 = 20;

const DROP_DELAY_MAX_MS: u64 = 1000;

/// The number of a task's failed starts that use no retry.
const FREE_STARTS: u32 = 3;

const START_DELAY_MS: u64 = 500;
const START_DELAY_MAX_MS: u64 = 30_000;

/// While this many tasks wait after a refusal, no unstarted task is launched, because it would be refused too.
const REFUSED_MAX: usize = 32;

/// While this many tasks wait for a retry, no unstarted task is launched. This bounds the state of a step whose tasks
/// all fail.
const RETRYING_MAX: usize = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    #[serde(skip)]
    unstarted: Indices,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) active: BTreeMap<u32, Attempt>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    retrying: BTreeMap<u32, Retry>,
    #[serde(skip_serializing_if = "Indices::is_empty")]
    pub(crate) succeeded: Indices,
    /// The task id suffix and the agent id of the attempt that succeeded, if the step has outputs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) sandboxes: BTreeMap<u32, (String, String)>,
    /// The checksums of the outputs of those attempts. Older agents report none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) manifests: BTreeMap<u32, String>,
    /// The outputs from before a `job retry`. They can be downloaded until their tasks succeed again, but are no inputs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) superseded: BTreeMap<u32, OutputLocation>,
    /// The suffixes of the attempts whose outputs agents must delete, until their tasks succeed again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) discarded: BTreeMap<u32, String>,
    /// Sorted by cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) failed: Vec<(Cause, Indices)>,
    /// The cancelled tasks that were never launched, if the step has `at_most_once`.
    #[serde(skip_serializing_if = "Indices::is_empty")]
    unlaunched: Indices,
    /// The index and the message of the latest problem with a start, until that task runs.
    #[serde(skip)]
    pub(crate) start_problem: Option<(u32, String)>,
}

/// The attempt that has the outputs of a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct OutputLocation {
    pub(crate) suffix: String,
    pub(crate) agent_id: String,
    pub(crate) manifest: Option<String>,
}

/// A launched task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    /// The last part of the task id.
    pub(crate) suffix: String,
    pub(crate) agent_id: String,
    #[serde(flatten)]
    pub(crate) used: AttemptCounts,
    /// True if the task was cancelled by its index.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_cancelled: bool,
    /// True if this scheduler process has asked the master to kill the task.
    #[serde(skip)]
    pub(crate) is_killed: bool,
    #[serde(skip)]
    problem: StartProblem,
}

/// The counters of a task's earlier attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct AttemptCounts {
    pub(crate) retries: u32,
    /// Consecutive dropped launches.
    drops: u32,
    /// The failed starts that have used no retry.
    #[serde(default, skip_serializing_if = "is_zero")]
    failed_starts: u32,
    /// Consecutive refusals by agents.
    #[serde(skip)]
    refusals: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Retry {
    due_ms: Millis,
    #[serde(flatten)]
    used: AttemptCounts,
}

fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}

fn within<T: Clone>(map: &BTreeMap<u32, T>, range: RangeInclusive<u32>) -> BTreeMap<u32, T> {
    map.range(range).map(|(index, value)| (*index, value.clone())).collect()
}

impl Progress {
    /// Builds a step's state from its stored chunks.
    pub(crate) fn new(spec: &StepSpec, chunks: Vec<Self>) -> Self {
        let mut failed: BTreeMap<Cause, Vec<_>> = BTreeMap::new();
        for (cause, indices) in chunks.iter().flat_map(|chunk| &chunk.failed) {
            failed.entry(*cause).or_default().extend(indices.ranges());
        }
        let mut progress = Self {
            unstarted: spec.indices(),
            active: chunks.iter().flat_map(|chunk| chunk.active.clone()).collect(),
            retrying: chunks.iter().flat_map(|chunk| chunk.retrying.clone()).collect(),
            succeeded: chunks.iter().flat_map(|chunk| chunk.succeeded.ranges()).collect(),
            sandboxes: chunks.iter().flat_map(|chunk| chunk.sandboxes.clone()).collect(),
            manifests: chunks.iter().flat_map(|chunk| chunk.manifests.clone()).collect(),
            superseded: chunks.iter().flat_map(|chunk| chunk.superseded.clone()).collect(),
            discarded: chunks.iter().flat_map(|chunk| chunk.discarded.clone()).collect(),
            failed: failed
                .into_iter()
                .map(|(cause, ranges)| (cause, ranges.into_iter().collect()))
                .collect(),
            unlaunched: chunks.iter().flat_map(|chunk| chunk.unlaunched.ranges()).collect(),
            start_problem: None,
        };
        let pending = progress
            .active
            .keys()
            .chain(progress.retrying.keys())
            .map(|index| *index..=*index);
        let failed = progress.failed.iter().flat_map(|(_, indices)| indices.ranges());
        let started = pending.chain(failed).chain(progress.succeeded.ranges()).collect();
        progress.unstarted.remove(&started);
        progress
    }

    /// The stored form of a chunk.
    pub(crate) fn chunk(&self, chunk: u32) -> Self {
        let range = || chunk * CHUNK_TASKS..=chunk * CHUNK_TASKS + (CHUNK_TASKS - 1);
        let failed = self
            .failed
            .iter()
            .map(|(cause, indices)| (*cause, indices.within(range())));
        Self {
            unstarted: Indices::default(),
            active: within(&self.active, range()),
            retrying: within(&self.retrying, range()),
            succeeded: self.succeeded.within(range()),
            sandboxes: within(&self.sandboxes, range()),
            manifests: within(&self.manifests, range()),
            superseded: within(&self.superseded, range()),
            discarded: within(&self.discarded, range()),
            failed: failed.filter(|(_, indices)| !indices.is_empty()).collect(),
            unlaunched: self.unlaunched.within(range()),
            start_problem: None,
        }
    }

    /// Returns true if every task has succeeded or finally failed.
    pub(crate) fn is_complete(&self) -> bool {
        self.unstarted.is_empty() && self.active.is_empty() && self.retrying.is_empty()
    }

    /// The number of tasks that are unstarted or wait for a retry.
    pub(crate) fn waiting(&self) -> u64 {
        self.unstarted.len() + self.retrying.len() as u64
    }

    pub(crate) fn waiting_indices(&self) -> Indices {
        let retrying = self.retrying.keys().map(|index| *index..=*index);
        self.unstarted.ranges().chain(retrying).collect()
    }

    /// The number of tasks that have finally failed, without the cancelled ones.
    pub(crate) fn failure_count(&self) -> u64 {
        let failed = self.failed.iter().filter(|(cause, _)| *cause != Cause::Cancelled);
        failed.map(|(_, indices)| indices.len()).sum()
    }

    /// The number of ranges of cancelled tasks.
    pub(crate) fn cancelled_ranges(&self) -> usize {
        let cancelled = self.failed.iter().find(|(cause, _)| *cause == Cause::Cancelled);
        cancelled.map_or(0, |(_, indices)| indices.ranges().len())
    }

    /// The finished tasks whose command may have started.
    pub(crate) fn may_have_run(&self) -> Indices {
        let failed = self.failed.iter().filter(|(cause, _)| !cause.never_ran());
        let failed = failed.flat_map(|(_, indices)| indices.ranges());
        Indices::from_iter(failed.chain(self.succeeded.ranges())).without(&self.unlaunched)
    }

    /// The chunks that must be stored.
    pub(crate) fn stored_chunks(&self, spec: &StepSpec) -> BTreeSet<u32> {
        let mut chunks = chunks_of(&spec.indices().without(&self.unstarted));
        chunks.extend(self.superseded.keys().map(|index| chunk_of(*index)));
        chunks.extend(self.discarded.keys().map(|index| chunk_of(*index)));
        chunks
    }

    /// The number of tasks that may be launched now. For a gang, that is all or none.
    pub(crate) fn launchable(&self, spec: &StepSpec, now: Millis) -> u64 {
        let due = self.retrying.values().filter(|retry| retry.due_ms <= now).count() as u64;
        let refused = self.retrying.values().filter(|retry| retry.used.refusals > 0).count();
        let unstarted = if self.retrying.len() < RETRYING_MAX && refused < REFUSED_MAX {
            self.unstarted.len()
        } else {
            0
        };
        let slots = spec.parallel.map_or(u64::MAX, u64::from);
        (due + unstarted).min(slots.saturating_sub(self.active.len() as u64))
    }

    /// The delay that the next launchable task has waited, if it is a retry.
    pub(crate) fn next_retry_delay_ms(&self, spec: &StepSpec, now: Millis) -> Option<u64> {
        let due = self.retrying.values().find(|retry| retry.due_ms <= now)?;
        Some(spec.retry_delay_ms(due.used.retries))
    }

    /// Starts the next launchable task, retries first. Returns its index.
    pub(crate) fn start(&mut self, now: Millis, suffix: String, agent_id: String) -> u32 {
        let due = self.retrying.iter().find(|(_, retry)| retry.due_ms <= now);
        let next = due.map(|(index, _)| *index).or_else(|| self.unstarted.iter().next());
        let index = next.expect("a step starts a task only if it has a launchable one");
        self.activate(index, suffix, agent_id);
        index
    }

    pub(crate) fn is_unstarted(&self, index: u32) -> bool {
        self.unstarted.contains(index)
    }

    pub(crate) fn is_unfinished(&self, index: u32) -> bool {
        self.is_unstarted(index) || self.active.contains_key(&index) || self.retrying.contains_key(&index)
    }

    /// Records an attempt of an unfinished task.
    pub(crate) fn activate(&mut self, index: u32, suffix: String, agent_id: String) {
        let used = self.retrying.remove(&index).map(|retry| retry.used).unwrap_or_default();
        self.unstarted.remove(&Indices::one(index));
        self.active.insert(
            index,
            Attempt {
                suffix,
                agent_id,
                used,
                is_cancelled: false,
                is_killed: false,
                problem: StartProblem::default(),
            },
        );
    }

    /// Records why an active task does not start.
    pub(crate) fn report_start_problem(&mut self, spec: &StepSpec, index: u32, problem: StartProblem, message: String) {
        // The last member to stop decides on the retry of a gang.
        let affected = if spec.gang.is_some() {
            0..=u32::MAX
        } else {
            index..=index
        };
        for (_, attempt) in self.active.range_mut(affected) {
            attempt.problem = problem;
        }
        self.start_problem = Some((index, message));
    }

    /// Records the outcome of an active task, and schedules a retry if the step allows one and `may_retry` is true.
    ///
    /// The members of a gang count as failed until the last one has stopped. Then all are retried, or none.
    pub(crate) fn finish(&mut self, spec: &StepSpec, now: Millis, index: u32, outcome: Outcome, may_retry: bool) {
        let Some(Attempt {
            used,
            suffix,
            agent_id,
            problem,
            ..
        }) = self.active.remove(&index)
        else {
            return;
        };
        let next = |causes: &[Cause]| retry(spec, now, used, problem, causes).filter(|_| may_retry);
        match outcome {
            Ok(()) => {
                self.succeeded.add(&Indices::one(index));
                self.discarded.remove(&index);
                if spec.gang.is_none() {
                    self.superseded.remove(&index);
                }
                self.sandboxes
                    .extend((!spec.outputs.is_empty()).then_some((index, (suffix, agent_id))));
            }
            Err(cause) => match next(&[cause]).filter(|_| spec.gang.is_none()) {
                Some(retry) => drop(self.retrying.insert(index, retry)),
                None => self.fail(&Indices::one(index), cause),
            },
        }
        if spec.gang.is_some() && self.active.is_empty() {
            let causes: Vec<Cause> = self.failed.iter().map(|(cause, _)| *cause).collect();
            if let Some(retry) = next(&causes) {
                self.reset(&spec.indices());
                self.retrying = std::mem::take(&mut self.unstarted)
                    .iter()
                    .map(|index| (index, retry))
                    .collect();
            }
            // A member's success replaces earlier outputs only if its gang is not retried.
            self.superseded.retain(|index, _| !self.succeeded.contains(*index));
        }
    }

    fn fail(&mut self, indices: &Indices, cause: Cause) {
        match self.failed.binary_search_by_key(&cause, |(cause, _)| *cause) {
            Ok(position) => self.failed[position].1.add(indices),
            Err(position) => self.failed.insert(position, (cause, indices.clone())),
        }
    }

    pub(crate) fn has_failed(&self, index: u32, cause: Cause) -> bool {
        let mut failed = self.failed.iter();
        failed.any(|(failed, indices)| *failed == cause && indices.contains(index))
    }

    pub(crate) fn has_failed_with(&self, cause: Cause) -> bool {
        self.failed.iter().any(|(failed, _)| *failed == cause)
    }

    /// Cancels those of the tasks that have not finished, and returns them. Active ones stay active until they are killed.
    pub(crate) fn cancel(&mut self, spec: &StepSpec, indices: &Indices) -> Indices {
        let mut cancelled = self.waiting_indices().intersection(indices);
        if !cancelled.is_empty() {
            self.unstarted.remove(&cancelled);
            self.retrying.retain(|index, _| !cancelled.contains(*index));
            self.fail(&cancelled, Cause::Cancelled);
        }
        if spec.at_most_once {
            self.unlaunched.add(&cancelled);
        }
        let active = self.active.iter_mut().filter(|(index, _)| indices.contains(**index));
        let active = active.map(|(index, attempt)| {
            attempt.is_cancelled = true;
            *index
        });
        cancelled.add(&active.collect());
        cancelled
    }

    /// Cancels the waiting tasks, which may have run on an agent that has not reported them.
    pub(crate) fn abandon_waiting(&mut self) {
        let waiting = self.waiting_indices();
        if !waiting.is_empty() {
            self.unstarted = Indices::default();
            self.retrying.clear();
            self.fail(&waiting, Cause::Cancelled);
        }
    }

    /// The current outputs of a task, or else the superseded ones.
    pub(crate) fn output_location(&self, index: u32) -> Option<OutputLocation> {
        let Some((suffix, agent_id)) = self.sandboxes.get(&index).cloned() else {
            return self.superseded.get(&index).cloned();
        };
        Some(OutputLocation {
            suffix,
            agent_id,
            manifest: self.manifests.get(&index).cloned(),
        })
    }

    /// Returns true if the waiting tasks free as many outputs as they write.
    pub(crate) fn only_replaces_outputs(&self) -> bool {
        self.waiting() <= self.superseded.len() as u64
    }

    /// Makes tasks unstarted for `job retry`, and keeps their outputs until they are replaced.
    pub(crate) fn repeat(&mut self, indices: &Indices) {
        let mut kept = Vec::from_iter(self.sandboxes.keys().copied());
        kept.retain(|index| indices.contains(*index) && !self.discarded.contains_key(index));
        for index in kept {
            if let Some(location) = self.output_location(index) {
                self.superseded.insert(index, location);
            }
            self.sandboxes.remove(&index);
        }
        self.reset(indices);
    }

    /// Marks all outputs for deletion, including the superseded ones.
    pub(crate) fn discard_all(&mut self, spec: &StepSpec) {
        for (index, location) in std::mem::take(&mut self.superseded) {
            self.discarded.insert(index, location.suffix);
        }
        self.discard(&spec.indices());
    }

    /// Marks the current outputs of tasks for deletion.
    fn discard(&mut self, indices: &Indices) {
        let selected = self.sandboxes.iter().filter(|(index, _)| indices.contains(**index));
        self.discarded
            .extend(selected.map(|(index, (suffix, _))| (*index, suffix.clone())));
    }

    /// Makes tasks unstarted, discards their results and forgets their used retries. None of them may be active.
    fn reset(&mut self, indices: &Indices) {
        self.retrying.retain(|index, _| !indices.contains(*index));
        self.discard(indices);
        self.sandboxes.retain(|index, _| !indices.contains(*index));
        self.manifests.retain(|index, _| !indices.contains(*index));
        self.succeeded.remove(indices);
        self.unlaunched.remove(indices);
        self.failed.retain_mut(|(_, failed)| {
            failed.remove(indices);
            !failed.is_empty()
        });
        self.unstarted.add(indices);
    }

    /// Moves retries forward that are due later than their whole delay from now, because the clock has been set back.
    pub(crate) fn limit_retry_delays(&mut self, spec: &StepSpec, now: Millis) {
        for retry in self.retrying.values_mut() {
            let delay_ms = spec.retry_delay_ms(retry.used.retries).max(DROP_DELAY_MAX_MS);
            retry.due_ms = retry.due_ms.min(now + delay_ms as Millis);
        }
    }
}

/// The next attempt after a task, or the members of a gang, failed with these causes.
fn retry(spec: &StepSpec, now: Millis, used: AttemptCounts, problem: StartProblem, causes: &[Cause]) -> Option<Retry> {
    let after = |delay_ms: u64, retries, drops| Retry {
        due_ms: now + delay_ms as Millis,
        used: AttemptCounts {
            retries,
            drops,
            refusals: 0,
            ..used
        },
    };
    let requeue = |failed_starts: u32, refusals: u32| Retry {
        due_ms: now + delay_ms(failed_starts.max(refusals), START_DELAY_MS, 2.0, START_DELAY_MAX_MS) as Millis,
        used: AttemptCounts {
            retries: used.retries,
            drops: 0,
            failed_starts,
            refusals,
        },
    };
    let may_repeat_start = match problem {
        StartProblem::Refused => return Some(requeue(0, used.refusals.saturating_add(1))),
        StartProblem::Aborted => true,
        StartProblem::Unknown => !spec.at_most_once,
        StartProblem::Permanent => false,
    };
    if may_repeat_start && causes.contains(&Cause::LaunchFailed) && used.failed_starts < FREE_STARTS {
        return Some(requeue(used.failed_starts + 1, 0));
    }
    if causes.contains(&Cause::Dropped) {
        let drops = used.drops + 1;
        return (drops < DROPS_MAX)
            .then(|| after(delay_ms(used.drops, 50, 2.0, DROP_DELAY_MAX_MS), used.retries, drops));
    }
    if spec.at_most_once {
        return None;
    }
    if causes.contains(&Cause::Preempted) || causes.contains(&Cause::Unknown) {
        return Some(after(0, used.retries, 0));
    }
    let is_retried = |cause: &Cause| match cause {
        Cause::Rejected | Cause::GangFailed => false,
        _ if spec.retry_on.is_empty() => true,
        _ => spec
            .retry_on
            .iter()
            .any(|code| *cause == Cause::ExitCode((*code).into())),
    };
    let retries = used.retries + 1;
    let delay = spec.retry_delay_ms(retries);
    (retries <= spec.retries && causes.iter().any(is_retried)).then(|| after(delay, retries, 0))
}

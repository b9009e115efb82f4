//! One run of a job: the states of its steps, its cancellation and its result.

pub(crate) mod lost_retries;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use proffer_proto::internal::restore::checksum;
use serde::{Deserialize, Serialize};

use self::lost_retries::LostRetry;
use crate::Millis;
use crate::agent_failures::AgentFailures;
use crate::cause::{Cause, Outcome};
use crate::progress::Progress;
use crate::receipt::Receipt;
use crate::spec::{Condition, JobSpec};
use crate::status::{RunState, StepState};
use crate::task_id::AttemptId;

/// The maximum number of [`SampleFailure`]s that one run keeps.
const EXAMPLES_MAX: usize = 32;

const MESSAGE_BYTES_MAX: usize = 512;

/// The approximate stored size of a sample failure, without its texts.
const EXAMPLE_BYTES: usize = 128;

/// The approximate stored size of the location and the checksum of a task's outputs.
const SANDBOX_BYTES: u64 = 88;

/// The approximate stored size of a chunk of task states, with its key.
const CHUNK_BYTES: u64 = 256;

/// The approximate stored size of a range of cancelled tasks.
pub(crate) const RANGE_BYTES: u64 = 8;

/// The sequence number of a run among all runs of the scheduler, in order of submission. A retry assigns a new one.
pub(crate) type RunKey = u64;

#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) record: RunRecord,
    /// In the order of the specification.
    pub(crate) steps: Vec<Progress>,
    /// The size of the specification, the chunks of task states and the locations of outputs, if all tasks succeed.
    base_size: u64,
    /// The part of `base_size` that the finished run has used.
    used_size: OnceLock<u64>,
    /// The checksum of the specification.
    pub(crate) checksum: u32,
    /// True if this process has retried the run. Agents may then have two outputs of a task for a few seconds.
    pub(crate) is_retried: bool,
}

/// The stored state of a run, apart from its specification and its tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunRecord {
    pub(crate) number: u64,
    pub(crate) submitted_by: Option<String>,
    pub(crate) submitted_ms: Millis,
    /// The time for which the run was scheduled, if a schedule started it.
    pub(crate) scheduled_ms: Option<Millis>,
    pub(crate) is_cancelled: bool,
    /// The final state and its time. A finished run launches nothing, whatever the state of its tasks.
    pub(crate) finished: Option<(RunState, Millis)>,
    pub(crate) examples: Vec<SampleFailure>,
    #[serde(default, skip_serializing_if = "AgentFailures::is_empty")]
    pub(crate) agent_failures: AgentFailures,
    /// By step, the failed tasks that the latest retry has left. They do not count towards `max_failures`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) earlier_failures: BTreeMap<usize, u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) receipts: Vec<Receipt>,
    /// True if the results have expired, or `job clean` has deleted them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_cleaned: bool,
    /// The retries that were adopted after a restore of the masters, until the next retry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) lost_retries: BTreeMap<RunKey, LostRetry>,
}

/// The first task of a step that failed with a given cause.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SampleFailure {
    pub(crate) step: usize,
    pub(crate) cause: Cause,
    pub(crate) index: u32,
    pub(crate) message: String,
    /// The last lines of its output.
    pub(crate) output: Option<String>,
}

impl Run {
    /// `chunks` returns the stored task states of a step, which are split into chunks of consecutive task indices.
    pub(crate) fn new(spec: Arc<JobSpec>, record: RunRecord, mut chunks: impl FnMut(usize) -> Vec<Progress>) -> Self {
        let steps = spec.steps.iter().enumerate();
        Self {
            steps: steps
                .map(|(position, step)| Progress::new(step, chunks(position)))
                .collect(),
            base_size: size_of_spec(&spec),
            used_size: OnceLock::new(),
            checksum: checksum(&*spec),
            is_retried: false,
            spec,
            record,
        }
    }

    pub(crate) fn set_spec(&mut self, spec: JobSpec) {
        self.base_size = size_of_spec(&spec);
        self.invalidate_size();
        self.checksum = checksum(&spec);
        self.spec = Arc::new(spec);
    }

    fn invalidate_size(&mut self) {
        self.used_size = OnceLock::new();
    }

    /// `NAME.RUN`, which is unique within a team.
    pub(crate) fn id(&self) -> String {
        format!("{}.{}", self.spec.name, self.record.number)
    }

    /// The id of a task's active attempt.
    pub(crate) fn task_id(&self, step: usize, index: u32) -> String {
        self.attempt_id(step, index, &self.steps[step].active[&index].suffix)
    }

    fn attempt_id(&self, step: usize, index: u32, suffix: &str) -> String {
        let id = AttemptId {
            job: &self.spec.name,
            run: self.record.number,
            step: &self.spec.steps[step].name,
            index,
            suffix,
        };
        id.to_string()
    }

    /// The index, task id and agent id of each attempt of a step that has succeeded with outputs.
    pub(crate) fn stored_outputs(&self, step: usize) -> impl Iterator<Item = (u32, String, &str)> {
        self.steps[step]
            .sandboxes
            .iter()
            .map(move |(index, (suffix, agent_id))| (*index, self.attempt_id(step, *index, suffix), agent_id.as_str()))
    }

    /// The agent id of each attempt that has succeeded with outputs.
    pub(crate) fn output_holders(&self) -> impl Iterator<Item = &String> {
        let places = self.steps.iter().flat_map(|step| step.sandboxes.values());
        let superseded = self.steps.iter().flat_map(|step| step.superseded.values());
        places
            .map(|(_, agent_id)| agent_id)
            .chain(superseded.map(|location| &location.agent_id))
    }

    pub(crate) fn output_count(&self) -> usize {
        self.steps
            .iter()
            .map(|step| step.sandboxes.len() + step.superseded.len())
            .sum()
    }

    /// Returns true if agents keep outputs, or the logs of failed tasks, for this run.
    pub(crate) fn has_results(&self) -> bool {
        let mut failed = self.steps.iter().flat_map(|step| &step.failed);
        !self.record.is_cleaned && (self.output_count() > 0 || failed.any(|(cause, _)| cause.has_output()))
    }

    /// The positions of the steps with tasks that have yet to start.
    pub(crate) fn steps_to_start(&self) -> Vec<usize> {
        let states = self.step_states();
        (0..states.len())
            .filter(|&step| !states[step].is_final() && !self.is_cancelled(step) && self.steps[step].waiting() > 0)
            .collect()
    }

    /// Returns true if a step must wait while its role is at its disk quota. One that only replaces outputs must not,
    /// because it would wait for the room that it frees.
    pub(crate) fn adds_outputs(&self, step: usize) -> bool {
        !self.spec.steps[step].outputs.is_empty() && !self.steps[step].only_replaces_outputs()
    }

    pub(crate) fn needs_room_for_outputs(&self) -> bool {
        self.steps_to_start().into_iter().any(|step| self.adds_outputs(step))
    }

    /// The number of chunks of task states. It is zero until a task is launched or cancelled.
    pub(crate) fn stored_chunk_count(&self) -> usize {
        let steps = self.steps.iter().zip(&self.spec.steps);
        steps.map(|(progress, spec)| progress.stored_chunks(spec).len()).sum()
    }

    pub(crate) fn discarded_count(&self) -> usize {
        self.steps.iter().map(|step| step.discarded.len()).sum()
    }

    /// The run's estimated stored size in bytes, which counts towards the limits of its team (its top-level role).
    pub(crate) fn size(&self) -> u64 {
        let measure = || {
            let locations = (self.output_count() + self.discarded_count()) as u64 * SANDBOX_BYTES;
            self.spec.encode().len() as u64 + self.stored_chunk_count() as u64 * CHUNK_BYTES + locations
        };
        let base = if self.is_finished() {
            *self.used_size.get_or_init(measure)
        } else {
            self.base_size
        };
        let example_size = |example: &SampleFailure| {
            EXAMPLE_BYTES + example.message.len() + example.output.as_ref().map_or(0, String::len)
        };
        let failures =
            self.record.examples.iter().map(example_size).sum::<usize>() as u64 + self.record.agent_failures.size();
        let receipts: u64 = self.record.receipts.iter().map(Receipt::size).sum();
        base + receipts + failures + self.cancelled_ranges() as u64 * RANGE_BYTES
    }

    pub(crate) fn cancelled_ranges(&self) -> usize {
        self.steps.iter().map(Progress::cancelled_ranges).sum()
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.record.finished.is_some()
    }

    fn has_active_tasks(&self) -> bool {
        self.steps.iter().any(|step| !step.active.is_empty())
    }

    pub(crate) fn state(&self) -> RunState {
        match self.record.finished {
            Some((state, _)) => state,
            None if self.record.is_cancelled => RunState::Cancelling,
            None if self.has_active_tasks() => RunState::Running,
            None => RunState::Waiting,
        }
    }

    pub(crate) fn step_states(&self) -> Vec<StepState> {
        let mut states: Vec<StepState> = Vec::with_capacity(self.steps.len());
        for (step, (spec, progress)) in self.spec.steps.iter().zip(&self.steps).enumerate() {
            let by_dependencies = state_by_dependencies(&spec.dependencies.resolved, &states);
            let state = if !progress.active.is_empty() {
                StepState::Running
            } else if progress.is_complete() && progress.failed.is_empty() {
                StepState::Succeeded
            } else if progress.is_complete() && !progress.has_failed_with(Cause::Cancelled)
                || self.has_too_many_failures(step)
            {
                StepState::Failed
            } else if self.record.is_cancelled {
                StepState::Cancelled
            } else if !progress.is_complete() || by_dependencies == StepState::Blocked {
                by_dependencies
            } else if progress.failure_count() == 0 {
                StepState::Cancelled
            } else {
                StepState::Failed
            };
            states.push(state);
        }
        states
    }

    /// The final state, if no task is active and none will be launched.
    pub(crate) fn result(&self) -> Option<RunState> {
        let states = self.step_states();
        states
            .iter()
            .all(|state| state.is_final())
            .then(|| match self.record.is_cancelled {
                true if states.contains(&StepState::Cancelled) => RunState::Cancelled,
                // A step may have been skipped after some of its tasks had failed.
                _ if self.steps.iter().any(|step| step.failure_count() > 0) => RunState::Failed,
                _ if self.steps.iter().any(|step| !step.failed.is_empty()) => RunState::Cancelled,
                _ => RunState::Succeeded,
            })
    }

    pub(crate) fn has_too_many_failures(&self, step: usize) -> bool {
        self.spec.steps[step].max_failures.is_some_and(|max| {
            let earlier = self.record.earlier_failures.get(&step).unwrap_or(&0);
            self.steps[step].failure_count() > earlier + u64::from(max)
        })
    }

    /// Returns true if the unfinished tasks of a step are cancelled: with their run, or by `max_failures`.
    pub(crate) fn is_cancelled(&self, step: usize) -> bool {
        self.record.is_cancelled || self.has_too_many_failures(step)
    }

    /// Returns true if all active tasks of a step must be killed.
    pub(crate) fn is_stopping(&self, step: usize) -> bool {
        self.is_cancelled(step) || self.spec.steps[step].gang.is_some() && !self.steps[step].failed.is_empty()
    }

    /// Records the outcome of an active task. Returns true if the examples changed.
    pub(crate) fn finish_task(
        &mut self,
        now: Millis,
        step: usize,
        index: u32,
        outcome: Outcome,
        message: &str,
    ) -> bool {
        let is_cancelled = self.is_cancelled(step) || self.steps[step].active[&index].is_cancelled;
        let outcome = outcome.map_err(|cause| match cause {
            // A drain or a preemption can overtake the kill.
            Cause::Killed | Cause::Preempted | Cause::Dropped | Cause::LaunchFailed if is_cancelled => Cause::Cancelled,
            Cause::Killed if self.is_stopping(step) => Cause::GangFailed,
            cause => cause,
        });
        self.steps[step].finish(&self.spec.steps[step], now, index, outcome, !is_cancelled);
        let is_changed = self.remove_stale_examples();
        let has_example = |cause| {
            let mut examples = self.record.examples.iter();
            examples.any(|example| (example.step, example.cause) == (step, cause))
        };
        match outcome {
            Err(Cause::Cancelled | Cause::GangFailed) => is_changed,
            Err(cause)
                if !has_example(cause)
                    && self.steps[step].has_failed(index, cause)
                    && self.record.examples.len() < EXAMPLES_MAX =>
            {
                let message = message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned();
                self.record.examples.push(SampleFailure {
                    step,
                    cause,
                    index,
                    message,
                    output: None,
                });
                true
            }
            _ => is_changed,
        }
    }

    /// Removes the examples of failures that were retried. Returns true if there were any.
    pub(crate) fn remove_stale_examples(&mut self) -> bool {
        let examples = &mut self.record.examples;
        let before = examples.len();
        examples.retain(|example| self.steps[example.step].has_failed(example.index, example.cause));
        examples.len() < before
    }
}

/// The size of a run that has no failures.
pub(crate) fn size_of_spec(spec: &JobSpec) -> u64 {
    spec.encode().len() as u64 + spec.chunk_count() as u64 * CHUNK_BYTES + spec.output_task_count() * SANDBOX_BYTES
}

/// The state of an unstarted step, given the states of the steps before it.
pub(crate) fn state_by_dependencies(dependencies: &[(Condition, usize)], states: &[StepState]) -> StepState {
    let of = |wanted| {
        let named = dependencies.iter().filter(move |(condition, _)| *condition == wanted);
        named.map(|(_, step)| states[*step])
    };
    if dependencies.iter().any(|(_, step)| !states[*step].is_final()) {
        return StepState::Blocked;
    }
    let has_successes = of(Condition::Success).all(|state| state == StepState::Succeeded);
    let has_failure =
        of(Condition::Failure).next().is_none() || of(Condition::Failure).any(|state| state == StepState::Failed);
    if has_successes && has_failure {
        StepState::Waiting
    } else {
        StepState::Skipped
    }
}

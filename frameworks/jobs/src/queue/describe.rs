//! The status of runs and schedules, for API responses. Commands, array items and task output are redacted unless the
//! API client has the `read` permission.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_proto::permissions::shell_word;
use proffer_sdk::HIDDEN;
use proffer_task_spec::run::Run as Command;

use super::{Queue, RunKey, Target};
use crate::Millis;
use crate::cause::Cause;
use crate::indices::Indices;
use crate::run::{Run, RunRecord};
use crate::schedule::Schedule;
use crate::spec::JobSpec;
use crate::status::{
    FailureExample, FailureGroup, JobStatus, RunState, ScheduleStatus, StepState, StepStatus, StepTasks, TaskCounts,
    TaskGroup, TaskState,
};

/// The number of finished runs in a list. The masters forward at most 15 MiB.
const LISTED_MAX: usize = 20_000;

impl Queue {
    /// The schedules and then the runs of the visible roles, without their steps.
    pub(crate) fn list(&self, is_visible: impl Fn(&str) -> bool) -> Vec<JobStatus> {
        let schedules = self
            .schedules
            .values()
            .filter(|schedule| is_visible(schedule.spec.role()));
        let schedules = schedules.map(schedule_summary);
        let runs = self.runs.values().filter(|run| is_visible(run.spec.role()));
        let mut finished = 0;
        let newest_first = Vec::from_iter(runs.rev().filter(|run| {
            finished += usize::from(run.is_finished());
            !run.is_finished() || finished <= LISTED_MAX
        }));
        schedules.chain(newest_first.into_iter().rev().map(summary)).collect()
    }

    pub(crate) fn describe(&self, now: Millis, target: &Target, can_read: bool) -> JobStatus {
        let Some(key) = target.run else {
            return describe_schedule(&self.schedules[&target.job], can_read);
        };
        let run = &self.runs[&key];
        let mut status = JobStatus {
            schedule: self.schedules.get(&target.job).map(times),
            ..describe_run(run, can_read)
        };
        let blocker = self
            .blocking_run(key)
            .map(|earlier| format!("the run {} has not finished", self.runs[&earlier].id()))
            .or_else(|| {
                self.is_held(run)
                    .then(|| "the run is held after a restore; see `proffer status`".to_owned())
            });
        for ((step, progress), spec) in status.steps.iter_mut().zip(&run.steps).zip(&run.spec.steps) {
            if step.state == StepState::Waiting {
                let is_delayed = progress.launchable(spec, now) == 0;
                step.reason = blocker
                    .clone()
                    .or_else(|| is_delayed.then(|| "the retry delay has not passed".to_owned()));
            }
            if let Some((index, problem)) = &progress.start_problem
                && !step.state.is_final()
                && progress.is_unfinished(*index)
            {
                let problem = if can_read { problem.as_str() } else { HIDDEN };
                step.reason = Some(format!("task {index} has not started: {problem}"));
            }
        }
        status
    }

    /// All tasks of a run, as ranges of indices.
    pub(crate) fn tasks(&self, key: RunKey, can_read: bool) -> Vec<StepTasks> {
        let run = &self.runs[&key];
        let steps = run.step_states().into_iter().enumerate();
        let steps = steps.map(|(step, state)| {
            let (spec, progress) = (&run.spec.steps[step], &run.steps[step]);
            let group = |state, cause, indices| TaskGroup { state, cause, indices };
            let mut groups = vec![
                group(TaskState::Succeeded, None, progress.succeeded.clone()),
                group(TaskState::Running, None, progress.active.keys().copied().collect()),
                group(waiting_state(run, step, state), None, progress.waiting_indices()),
            ];
            let failed = progress.failed.iter();
            groups.extend(failed.map(|(cause, indices)| group(failed_state(*cause), Some(*cause), indices.clone())));
            groups.retain(|group| !group.indices.is_empty());
            let array = spec.array.as_ref().filter(|_| can_read);
            StepTasks {
                name: spec.name.clone(),
                items: array.map(|array| array.items().to_vec()).unwrap_or_default(),
                groups,
            }
        });
        steps.collect()
    }

    /// The status that a job would have after its submission.
    pub(crate) fn preview(&self, now: Millis, spec: &Arc<JobSpec>, owner: Option<&str>) -> JobStatus {
        let submitted_by = owner.map(str::to_owned);
        let can_read = true;
        if let Some(schedule) = self.new_schedule(now, spec, owner) {
            return describe_schedule(&schedule, can_read);
        }
        let record = RunRecord {
            number: self
                .lost_run_number(spec)
                .unwrap_or_else(|| self.next_number(&spec.job_id())),
            submitted_by,
            submitted_ms: now,
            ..RunRecord::default()
        };
        describe_run(&Run::new(spec.clone(), record, |_| Vec::new()), can_read)
    }
}

fn schedule_summary(schedule: &Schedule) -> JobStatus {
    let (spec, total) = (&schedule.spec, schedule.spec.task_count());
    JobStatus {
        id: spec.name.clone(),
        qualified_id: None,
        verdicts: Default::default(),
        name: spec.name.clone(),
        run: None,
        role: spec.role().to_owned(),
        state: RunState::Scheduled,
        priority: spec.priority,
        submitted_by: schedule.record.submitted_by.clone(),
        submitted_ms: schedule.record.submitted_ms,
        scheduled_ms: None,
        finished_ms: None,
        tasks: TaskCounts {
            total,
            waiting: total,
            ..TaskCounts::default()
        },
        schedule: Some(times(schedule)),
        upload: None,
        steps: Vec::new(),
    }
}

fn describe_schedule(schedule: &Schedule, can_read: bool) -> JobStatus {
    let run = Run::new(schedule.spec.clone(), RunRecord::default(), |_| Vec::new());
    let JobStatus { steps, upload, .. } = describe_run(&run, can_read);
    JobStatus {
        steps,
        upload,
        ..schedule_summary(schedule)
    }
}

fn times(schedule: &Schedule) -> ScheduleStatus {
    let rules = schedule.rules();
    let next_ms = schedule.upcoming_ms.clone();
    ScheduleStatus {
        cron: rules.cron.clone(),
        time_zone: rules.time_zone.clone(),
        next_local: next_ms.iter().filter_map(|time| rules.times.format(*time)).collect(),
        next_ms,
        paused: schedule.record.is_paused,
        owner: schedule.owner().map(str::to_owned),
        stop_reason: schedule.record.stop_reason.clone(),
        skipped_ms: schedule.record.skipped_ms,
    }
}

pub(super) fn summary(run: &Run) -> JobStatus {
    let steps = run.step_states().into_iter().enumerate();
    JobStatus {
        id: run.id(),
        qualified_id: None,
        verdicts: Default::default(),
        name: run.spec.name.clone(),
        run: Some(run.record.number),
        role: run.spec.role().to_owned(),
        state: run.state(),
        priority: run.spec.priority,
        submitted_by: run.record.submitted_by.clone(),
        submitted_ms: run.record.submitted_ms,
        scheduled_ms: run.record.scheduled_ms,
        finished_ms: run.record.finished.map(|(_, time)| time),
        tasks: steps.fold(TaskCounts::default(), |sum, (step, state)| {
            sum.plus(counts(run, step, state))
        }),
        schedule: None,
        upload: None,
        steps: Vec::new(),
    }
}

fn describe_run(run: &Run, can_read: bool) -> JobStatus {
    let steps = run.step_states().into_iter().enumerate();
    JobStatus {
        steps: steps
            .map(|(step, state)| describe_step(run, step, state, can_read))
            .collect(),
        upload: run.spec.upload.clone().filter(|_| can_read),
        ..summary(run)
    }
}

fn counts(run: &Run, step: usize, state: StepState) -> TaskCounts {
    let progress = &run.steps[step];
    let mut counts = TaskCounts {
        total: run.spec.steps[step].indices().len(),
        running: progress.active.len() as u64,
        succeeded: progress.succeeded.len(),
        ..TaskCounts::default()
    };
    waiting_state(run, step, state).add_to(&mut counts, progress.waiting());
    for (cause, indices) in &progress.failed {
        failed_state(*cause).add_to(&mut counts, indices.len());
    }
    counts
}

/// The state of the tasks of a step that are unstarted or wait for a retry.
fn waiting_state(run: &Run, step: usize, state: StepState) -> TaskState {
    match state {
        _ if run.is_cancelled(step) => TaskState::Cancelled,
        StepState::Skipped => TaskState::Skipped,
        _ => TaskState::Waiting,
    }
}

fn failed_state(cause: Cause) -> TaskState {
    match cause {
        Cause::Cancelled => TaskState::Cancelled,
        Cause::Unknown => TaskState::Unknown,
        _ => TaskState::Failed,
    }
}

fn describe_step(run: &Run, step: usize, state: StepState, can_read: bool) -> StepStatus {
    let spec = &run.spec.steps[step];
    let mut dependencies: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (field, _, name) in spec.dependencies.iter() {
        dependencies.entry(field.to_owned()).or_default().push(name.to_owned());
    }
    let failed = run.steps[step]
        .failed
        .iter()
        .filter(|(cause, _)| *cause != Cause::Cancelled);
    let mut failures: Vec<_> = failed
        .map(|(cause, indices)| failure_group(run, step, *cause, indices, can_read))
        .collect();
    failures.sort_by_key(|group| (group.cause == Cause::GangFailed, Reverse(group.count)));
    StepStatus {
        name: spec.name.clone(),
        state,
        dependencies,
        image: spec.task.image.clone(),
        command: match &spec.task.run {
            _ if !can_read => HIDDEN.to_owned(),
            Command::Command(line) => line.clone(),
            Command::Argv(words) | Command::Arguments(words) => {
                words.iter().map(|word| shell_word(word)).collect::<Vec<_>>().join(" ")
            }
        },
        resources: spec.task.scalars(),
        tasks: counts(run, step, state),
        reason: None,
        exceeded_max_failures: spec.max_failures.filter(|_| run.has_too_many_failures(step)),
        failures,
        failures_by_agent: run.record.agent_failures.of_step(step),
    }
}

fn failure_group(run: &Run, step: usize, cause: Cause, indices: &Indices, can_read: bool) -> FailureGroup {
    let array = run.spec.steps[step].array.as_ref();
    let example = run
        .record
        .examples
        .iter()
        .find(|example| (example.step, example.cause) == (step, cause));
    FailureGroup {
        cause,
        description: cause.to_string(),
        count: indices.len(),
        indices: indices.to_string(),
        example: example.filter(|_| can_read).map(|example| FailureExample {
            index: example.index,
            item: array.and_then(|array| array.item(example.index)).map(str::to_owned),
            message: example.message.clone(),
            output: example.output.clone(),
        }),
    }
}

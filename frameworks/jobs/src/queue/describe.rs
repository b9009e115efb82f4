//! The status of runs and schedules, for API responses. Commands, array items and task output are redacted unless the
//! API client has the `read` permission.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_proto::permissions::shell_word;
use proffer_sdk::HIDDEN;
use proffer_task_spec::run::Run as Command;

use super::{Queue, Target};
use crate::Millis;
use crate::cause::Cause;
use crate::indices::Indices;
use crate::run::{Run, RunRecord};
use crate::schedule::{Schedule, ScheduleRecord};
use crate::spec::JobSpec;
use crate::status::{
    FailureExample, FailureGroup, JobStatus, RunState, ScheduleStatus, StepState, StepStatus, TaskCounts,
};

/// The number of upcoming times in the status of a schedule.
const NEXT_TIMES: usize = 3;

/// The number of index ranges in a group of failures.
const RANGES_MAX: usize = 100;

impl Queue {
    /// The schedules and then the runs of the visible roles, without their steps.
    pub(crate) fn list(&self, is_visible: impl Fn(&str) -> bool) -> Vec<JobStatus> {
        let schedules = self
            .schedules
            .values()
            .filter(|schedule| is_visible(schedule.spec.role()));
        let can_read = false;
        let schedules = schedules.map(|schedule| JobStatus {
            steps: Vec::new(),
            ..describe_schedule(schedule, can_read)
        });
        let runs = self.runs.values().filter(|run| is_visible(run.spec.role()));
        schedules.chain(runs.map(summary)).collect()
    }

    pub(crate) fn describe(&self, now: Millis, target: &Target, can_read: bool) -> JobStatus {
        let name = &target.spec.name;
        let Some(key) = target.run else {
            return describe_schedule(&self.schedules[name], can_read);
        };
        let run = &self.runs[&key];
        let mut status = JobStatus {
            schedule: self.schedules.get(name).map(times),
            ..describe_run(run, can_read)
        };
        let blocker = self
            .blocking_run(key)
            .map(|earlier| format!("the run {} has not finished", self.runs[&earlier].id()));
        for ((step, progress), spec) in status.steps.iter_mut().zip(&run.steps).zip(&run.spec.steps) {
            if step.state == StepState::Waiting {
                let is_delayed = progress.launchable(spec, now) == 0;
                step.reason = blocker
                    .clone()
                    .or_else(|| is_delayed.then(|| "the retry delay has not passed".to_owned()));
            }
        }
        status
    }

    /// The status that a job would have after its submission.
    pub(crate) fn preview(&self, now: Millis, spec: &Arc<JobSpec>, caller: Option<&str>) -> JobStatus {
        let submitted_by = caller.map(str::to_owned);
        let record = ScheduleRecord {
            submitted_by: submitted_by.clone(),
            submitted_ms: now,
            handled_ms: now,
            ..ScheduleRecord::default()
        };
        let can_read = true;
        if let Some(schedule) = Schedule::new(spec.clone(), record) {
            return describe_schedule(&schedule, can_read);
        }
        let record = RunRecord {
            number: self.next_number(&spec.name),
            submitted_by,
            submitted_ms: now,
            ..RunRecord::default()
        };
        describe_run(&Run::new(spec.clone(), record, |_| Vec::new()), can_read)
    }
}

fn describe_schedule(schedule: &Schedule, can_read: bool) -> JobStatus {
    let record = RunRecord {
        submitted_by: schedule.record.submitted_by.clone(),
        submitted_ms: schedule.record.submitted_ms,
        ..RunRecord::default()
    };
    JobStatus {
        id: schedule.spec.name.clone(),
        run: None,
        state: RunState::Scheduled,
        schedule: Some(times(schedule)),
        ..describe_run(&Run::new(schedule.spec.clone(), record, |_| Vec::new()), can_read)
    }
}

fn times(schedule: &Schedule) -> ScheduleStatus {
    let rules = schedule.rules();
    ScheduleStatus {
        cron: rules.cron.clone(),
        time_zone: rules.time_zone.clone(),
        next_ms: std::iter::successors(schedule.next_ms, |time| rules.times.after(*time))
            .take(NEXT_TIMES)
            .collect(),
        skipped_ms: schedule.record.skipped_ms,
    }
}

pub(super) fn summary(run: &Run) -> JobStatus {
    let steps = run.step_states().into_iter().enumerate();
    JobStatus {
        id: run.id(),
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
    *match state {
        _ if run.record.is_cancelled => &mut counts.cancelled,
        StepState::Skipped => &mut counts.skipped,
        _ => &mut counts.waiting,
    } += progress.waiting();
    for (cause, indices) in &progress.failed {
        *match cause {
            Cause::Cancelled => &mut counts.cancelled,
            Cause::Unknown => &mut counts.unknown,
            _ => &mut counts.failed,
        } += indices.len();
    }
    counts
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
        indices: indices.abridged(RANGES_MAX),
        example: example.filter(|_| can_read).map(|example| FailureExample {
            index: example.index,
            item: array.and_then(|array| array.item(example.index)).map(str::to_owned),
            message: example.message.clone(),
            output: example.output.clone(),
        }),
    }
}

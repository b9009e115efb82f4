//! `proffer job logs`: the output of the latest attempt of each selected task.

use proffer_jobs::status::{JobStatus, StepState, StepStatus};
use proffer_proto::v1::TaskState;
use proffer_sdk::operator::{TaskPage, TaskQuery, TaskRecord};

use super::{Target, attempts, path, require_run};
use crate::commands::logs::{LogOptions, Printer, Selected, Source, TASKS_MAX};
use crate::commands::session::stdio::warn;
use crate::commands::task_search;
use crate::exit::{Failure, FailureKind};

#[derive(Debug, clap::Args)]
pub(crate) struct LogsArgs {
    /// Only the tasks of this step.
    #[arg(long, value_name = "NAME")]
    step: Option<String>,
    /// Only the task with this index.
    #[arg(long, value_name = "NUMBER")]
    index: Option<u32>,
    #[command(flatten)]
    options: LogOptions,
}

/// Prints one task after another. With `--follow`, it prints all attempts as they run, until the run has finished.
pub(super) async fn run(target: &Target, args: &LogsArgs) -> Result<(), Failure> {
    let mut run = Run::find(target, args).await?;
    let (cluster, options) = (target.scheduler.args().cluster, &args.options);
    if options.since.is_some() && target.job == run.status.name && run.status.run > Some(1) {
        let JobStatus { id, name, .. } = &run.status;
        warn(format!(
            "only the latest run, {id}, is read; `proffer logs --workload {name}` with --since reads all"
        ));
    }
    let mut printer = Printer::new(&cluster, options);
    let query = run.query().await?;
    let mut page = task_search::search(&cluster, &query, TASKS_MAX).await?;
    let tasks = run.pick(&page);
    let mut is_empty = tasks.is_empty();
    if options.follow && run.status.finished_ms.is_none() {
        printer.follow(query.clone(), &page, tasks, &mut run).await;
        page = task_search::search(&cluster, &query, TASKS_MAX).await?;
        is_empty = run.pick(&page).is_empty();
    } else {
        printer.print(tasks).await;
    }
    printer.finish(if is_empty {
        Err(run.not_found(&page))
    } else {
        run.check_complete(&page)
    })
}

/// The selected tasks of a run.
struct Run<'a> {
    target: &'a Target,
    args: &'a LogsArgs,
    status: JobStatus,
}

impl<'a> Run<'a> {
    async fn find(target: &'a Target, args: &'a LogsArgs) -> Result<Self, Failure> {
        let status = target.status().await.map_err(|mut failure| {
            if matches!(failure.kind, FailureKind::NotFound | FailureKind::Unreachable) {
                let plain_id = target.job.rsplit('/').next().unwrap_or_default();
                let name = plain_id.split('.').next().unwrap_or_default();
                failure.message += &format!("; `proffer logs --workload {name}` needs no scheduler");
            }
            failure
        })?;
        let status = require_run(status)?;
        let run = Run { target, args, status };
        match &args.step {
            Some(name) if run.steps().next().is_none() => {
                Err(Failure::not_found(format!("{} has no step `{name}`", run.status.id)))
            }
            _ => Ok(run),
        }
    }

    fn steps(&self) -> impl Iterator<Item = &StepStatus> {
        let steps = self.status.steps.iter();
        steps.filter(|step| self.args.step.as_ref().is_none_or(|name| *name == step.name))
    }

    async fn query(&self) -> Result<TaskQuery, Failure> {
        let steps = Vec::from_iter(self.steps().map(|step| step.name.as_str()));
        let mut query = attempts::query(&self.target.scheduler, &self.status, &steps, self.args.index).await?;
        query.since = self.args.options.ended_since();
        Ok(query)
    }

    /// Returns the position of a selected attempt's step among the selected steps, and its index.
    fn position(&self, record: &TaskRecord) -> Option<(usize, u32)> {
        let id = attempts::id(&self.status, record)?;
        let step = self.steps().position(|step| step.name == id.step)?;
        self.args
            .index
            .is_none_or(|index| index == id.index)
            .then_some((step, id.index))
    }

    /// Returns the attempts to print, in order of step and index.
    fn pick(&self, page: &TaskPage) -> Vec<Selected> {
        let options = &self.args.options;
        let started = page.tasks.iter().filter(|record| options.has_output(record));
        let mut picked = Vec::new();
        for ((step, _), attempts) in task_search::group(started.cloned(), |record| self.position(record)) {
            // The attempts of such a step are from before a `job retry`, which has discarded them.
            let state = self.steps().nth(step).map(|step| step.state);
            let is_discarded = matches!(state, Some(StepState::Skipped | StepState::Blocked));
            if is_discarded && !options.previous && options.since.is_none() {
                continue;
            }
            let mut attempts = options.pick(attempts);
            let latest = attempts.pop().and_then(|record| self.select(record));
            let earlier = attempts.into_iter().map(|record| Selected {
                name: Some(record.task.task_id.value.clone()),
                record,
            });
            picked.extend(earlier.chain(latest));
        }
        picked
    }

    fn not_found(&self, page: &TaskPage) -> Failure {
        let (id, options) = (&self.status.id, &self.args.options);
        let message = match options.since {
            _ if options.previous => format!("no selected task of {id} has a previous attempt"),
            Some(_) => format!("no selected task of {id} has run since that time"),
            None => format!("no selected task of {id} has started, or the agents no longer have their records"),
        };
        task_search::not_found(page, message)
    }

    /// Fails if the page lacks an attempt that the scheduler has counted.
    fn check_complete(&self, page: &TaskPage) -> Result<(), Failure> {
        let tasks = task_search::group(page.tasks.iter().cloned(), |record| self.position(record));
        let is_final = |attempts: &&Vec<TaskRecord>| {
            attempts[0].ended_at.is_none() || attempts[0].task.state() == TaskState::TaskFinished
        };
        let count = |count: fn(&StepStatus) -> u64| self.steps().map(count).sum::<u64>();
        let finished = count(|step| step.tasks.succeeded + step.tasks.failed);
        let expected = match self.args.index {
            Some(index) => self.steps().filter(|step| step.tasks.total > u64::from(index)).count() as u64,
            None => finished + count(|step| step.tasks.running),
        };
        let options = &self.args.options;
        if options.previous || options.since.is_some() {
            return task_search::check_complete(page);
        }
        if self.args.index.is_none() && (tasks.len() as u64) < finished {
            let message = format!("only {} of {finished} finished tasks were found", tasks.len());
            return Err(task_search::not_found(page, message));
        }
        // An agent that has not answered may have a later attempt of a task that failed.
        match tasks.values().filter(is_final).count() as u64 >= expected.max(tasks.len() as u64) {
            true => Ok(()),
            false => task_search::check_complete(page).map_err(|mut failure| {
                failure.message += ". The printed output may be that of an earlier attempt";
                failure
            }),
        }
    }
}

impl Source for Run<'_> {
    fn select(&self, record: TaskRecord) -> Option<Selected> {
        let (step, index) = self.position(&record)?;
        let step = self.steps().nth(step)?;
        let is_single = self.steps().count() == 1 && (step.tasks.total == 1 || self.args.index.is_some());
        let name = (!is_single).then(|| format!("{}.{index}", step.name));
        Some(Selected { name, record })
    }

    fn is_finite(&self) -> bool {
        true
    }

    async fn has_finished(&mut self) -> Result<bool, Failure> {
        self.status = self
            .target
            .scheduler
            .request("GET", &path(self.status.stable_id()), None)
            .await?;
        Ok(self.status.finished_ms.is_some())
    }
}

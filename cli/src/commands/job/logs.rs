//! `proffer job logs`: the output of the latest attempt of each selected task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_jobs::status::JobStatus;
use proffer_jobs::task_id::AttemptId;
use proffer_proto::v1::{Task, TaskState};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Target, path};
use crate::commands::is_active;
use crate::commands::logs::{CopyError, LogOptions};
use crate::commands::session::stdio::warn;
use crate::commands::workload::instances::{framework_tasks, latest};
use crate::commands::workload::logs::copy_task;
use crate::exit::Failure;

/// Polling interval for new attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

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
    let mut status = target.run_status().await?;
    if let Some(name) = &args.step
        && status.steps.iter().all(|step| step.name != *name)
    {
        return Err(Failure::not_found(format!("{} has no step `{name}`", status.id)));
    }
    let scheduler = target.scheduler.args();
    let (active, _) = watch::channel(BTreeSet::new());
    let (mut seen, mut copies, mut result) = (BTreeSet::new(), JoinSet::new(), Ok(()));
    loop {
        let is_last_poll = !args.options.follow || status.finished_ms.is_some();
        let tasks = args.select(&status, framework_tasks(&scheduler).await?);
        let running = tasks.iter().filter(|(_, task)| !is_last_poll && is_active(task));
        active.send_replace(running.map(|(_, task)| task.task_id.value.clone()).collect());
        for (name, task) in tasks
            .into_iter()
            .filter(|(_, task)| seen.insert(task.task_id.value.clone()))
        {
            let is_followed = !is_last_poll && is_active(&task);
            let copy = copy_task(scheduler.clone(), task, args.options.clone(), name, active.subscribe());
            if is_followed {
                copies.spawn(copy);
            } else if !record_failure(&mut result, copy.await) {
                return result;
            }
        }
        while let Some(copied) = if is_last_poll {
            copies.join_next().await
        } else {
            copies.try_join_next()
        } {
            if !record_failure(&mut result, copied.map_err(anyhow::Error::from)?) {
                return result;
            }
        }
        if is_last_poll {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        status = target.scheduler.request("GET", &path(&status.id), None).await?;
    }
    result.and(args.check_complete(&status, seen.len() as u64))
}

/// Keeps the last failure, and prints earlier ones. Returns false if nothing more can be written.
fn record_failure(result: &mut Result<(), Failure>, copied: Result<(), CopyError>) -> bool {
    let can_write = !matches!(copied, Err(CopyError::Write(_)));
    if let Err(failure) = copied.or_else(CopyError::into_result)
        && let Err(earlier) = std::mem::replace(result, Err(failure))
    {
        warn(earlier);
    }
    can_write
}

impl LogsArgs {
    fn has_step(&self, name: &str) -> bool {
        self.step.as_ref().is_none_or(|step| step == name)
    }

    /// The latest started attempts in order of step and index. Each comes with the prefix for its output lines, unless
    /// only one task is selected.
    fn select(&self, status: &JobStatus, tasks: Vec<Task>) -> Vec<(Option<String>, Task)> {
        let mut by_step: BTreeMap<String, Vec<(u32, Task)>> = BTreeMap::new();
        for task in tasks.into_iter().filter(has_sandbox) {
            if let Some(id) = AttemptId::parse(&task.task_id.value)
                && (id.job, Some(id.run)) == (&status.name, status.run)
                && self.index.is_none_or(|index| index == id.index)
            {
                by_step.entry(id.step.to_owned()).or_default().push((id.index, task));
            }
        }
        let steps: Vec<_> = status.steps.iter().filter(|step| self.has_step(&step.name)).collect();
        let is_single = matches!(steps[..], [only] if only.tasks.total == 1 || self.index.is_some());
        let mut selected = Vec::new();
        for step in steps {
            let tasks = latest(by_step.remove(&step.name).unwrap_or_default()).into_iter();
            selected.extend(tasks.map(|(index, task)| ((!is_single).then(|| format!("{}.{index}", step.name)), task)));
        }
        selected
    }

    /// Fails if the masters have forgotten tasks that have run, or if none was found.
    fn check_complete(&self, status: &JobStatus, printed: u64) -> Result<(), Failure> {
        let steps = status.steps.iter().filter(|step| self.has_step(&step.name));
        let finished: u64 = steps.map(|step| step.tasks.succeeded + step.tasks.failed).sum();
        let limit = "the masters list only the last 1,000 finished tasks of a scheduler";
        match printed {
            0 => Err(Failure::not_found(format!(
                "no selected task of {} has started, or the run is too old: {limit}",
                status.id
            ))),
            _ if self.index.is_none() && printed < finished => Err(Failure::failed(format!(
                "only {printed} of {finished} finished tasks have output; {limit}"
            ))),
            _ => Ok(()),
        }
    }
}

fn has_sandbox(task: &Task) -> bool {
    use TaskState::{TaskDropped, TaskError, TaskStaging, TaskStarting};
    !matches!(task.state(), TaskStaging | TaskStarting | TaskDropped | TaskError)
}

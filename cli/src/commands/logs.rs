//! `proffer logs`, and the reader of task output that the `logs` commands of all workloads share.

mod cursor;
mod follow;
mod lines;
mod options;
mod printer;
mod reader;
mod time_index;

use std::path::PathBuf;

use proffer_sdk::operator::{TaskPage, TaskQuery, TaskRecord};

use self::cursor::Cursor;
pub(crate) use self::follow::Source;
pub(crate) use self::options::LogOptions;
pub(crate) use self::printer::{Printer, Selected};
pub(crate) use self::reader::check_loss;
use super::ClusterArgs;
use super::task_search::{self, TaskFilter, instance};
use crate::exit::Failure;

/// The number of tasks that one command searches.
pub(crate) const TASKS_MAX: usize = 100_000;

#[derive(Debug, clap::Args)]
pub(crate) struct LogsArgs {
    /// Task: its id or a unique prefix of it. Without it, all tasks that match the other flags are printed.
    #[arg(required_unless_present_any = ["all", "workload", "role", "framework", "agent"])]
    task: Option<String>,
    /// Print the output of all tasks.
    #[arg(long, conflicts_with = "task")]
    all: bool,
    #[command(flatten)]
    filter: TaskFilter,
    #[command(flatten)]
    options: LogOptions,
    /// Save the progress of --follow in this file, and resume from it. Lines may be repeated after a restart.
    #[arg(long, value_name = "FILE", requires = "follow", conflicts_with_all = ["task", "file", "tail"])]
    cursor_file: Option<PathBuf>,
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &LogsArgs) -> Result<(), Failure> {
    let query = args.filter.query(cluster).await?;
    match &args.task {
        Some(text) => print_one(cluster, &query, text, &args.options).await,
        None => print_matches(cluster, query, args).await,
    }
}

async fn print_one(cluster: &ClusterArgs, scope: &TaskQuery, text: &str, options: &LogOptions) -> Result<(), Failure> {
    let mut record = task_search::find(cluster, scope, text).await?;
    let mut completeness = Ok(());
    if options.previous {
        (record, completeness) = predecessor(cluster, &record).await?;
    }
    let mut query = task_search::in_framework(Some(record.task.framework_id.as_str()));
    (query.id, query.agent_id) = (
        Some(record.task.task_id.value.clone()),
        Some(record.task.agent_id.clone()),
    );
    let mut printer = Printer::new(cluster, options);
    if options.follow && record.ended_at.is_none() {
        let mut page = TaskPage::default();
        page.tasks.push(record.clone());
        let tasks = Vec::from_iter(options.has_output(&record).then(|| Selected::unnamed(record)));
        printer.follow(query, &page, tasks, &mut OneTask).await;
    } else {
        printer.print([Selected::unnamed(record)]).await;
    }
    printer.finish(completeness)
}

/// Returns the task that this one has replaced, and an error if a missing agent may have a later one.
async fn predecessor(cluster: &ClusterArgs, record: &TaskRecord) -> Result<(TaskRecord, Result<(), Failure>), Failure> {
    let own = instance(record);
    let mut query = task_search::in_framework(Some(record.task.framework_id.as_str()));
    query.id_prefix = Some(own.id_prefix.clone());
    let page = task_search::search(cluster, &query, TASKS_MAX).await?;
    let is_earlier = |other: &&TaskRecord| {
        let ended = other.ended_at;
        ended.is_some_and(|ended| record.ended_at.is_none_or(|own| ended < own)) && instance(other) == own
    };
    let id = &record.task.task_id;
    let previous = page.tasks.iter().find(is_earlier).cloned();
    let previous = previous.ok_or_else(|| task_search::not_found(&page, format!("task {id} has no previous task")))?;
    Ok((previous, task_search::check_complete(&page)))
}

async fn print_matches(cluster: &ClusterArgs, mut query: TaskQuery, args: &LogsArgs) -> Result<(), Failure> {
    let mut options = args.options.clone();
    let cursor = args.cursor_file.clone().map(Cursor::new);
    if let Some(cursor) = &cursor {
        options.since = cursor.load()?.or(options.since);
    }
    query.since = options.ended_since();
    let mut printer = Printer::new(cluster, &options).with_cursor(cursor);
    let page = task_search::search(cluster, &query, TASKS_MAX).await?;
    let mut tasks = Vec::from_iter(page.tasks.iter().filter(|record| options.has_output(record)).cloned());
    if options.previous {
        let instances = task_search::group(tasks, |record| Some(instance(record)));
        tasks = instances.into_values().flat_map(|tasks| options.pick(tasks)).collect();
    }
    tasks.sort_by_key(|record| record.started_at);
    let tasks = Vec::from_iter(tasks.into_iter().filter_map(|record| Matches.select(record)));
    if options.follow {
        printer.follow(query, &page, tasks, &mut Matches).await;
        return printer.finish(Ok(()));
    }
    if tasks.is_empty() {
        let message = "no task matches; `proffer tasks --all` lists them".to_owned();
        return Err(task_search::not_found(&page, message));
    }
    printer.print(tasks).await;
    printer.finish(task_search::check_complete(&page))
}

/// One task, which is followed until it has finished.
struct OneTask;

impl Source for OneTask {
    fn select(&self, record: TaskRecord) -> Option<Selected> {
        Some(Selected::unnamed(record))
    }

    fn ends_with_its_tasks(&self) -> bool {
        true
    }
}

/// All tasks that match the flags. Their lines start with the task's id.
struct Matches;

impl Source for Matches {
    fn select(&self, record: TaskRecord) -> Option<Selected> {
        let name = Some(record.task.task_id.value.clone());
        Some(Selected { name, record })
    }
}

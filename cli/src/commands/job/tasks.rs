//! `proffer job tasks`: every task of a run. The scheduler has their states and items, and the agents have the records
//! of their attempts.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use proffer_jobs::cause::Cause;
use proffer_jobs::status::{JobStatus, StepTasks, TaskGroup, TaskState};
use proffer_jobs::task_id::AttemptId;
use proffer_jobs::{Indices, Millis};
use proffer_proto::v1;
use proffer_sdk::operator::TaskRecord;
use proffer_units::{format_bytes, format_duration, format_timestamp, unix_time};
use serde::Serialize;

use super::{JobScheduler, SelectionArgs, Target, attempts};
use crate::commands::session::stdio::warn;
use crate::commands::task_search::{has_outage, warn_if_incomplete};
use crate::commands::{OrFail as _, OutputArgs};
use crate::exit::Failure;
use crate::output::{self, Format, RowPrinter, columns, or_dash};

/// The number of rows that are in memory at once.
const BATCH_ROWS: usize = 10_000;

const PAGE_SIZE: u32 = 1000;

#[derive(Debug, clap::Args)]
pub(crate) struct TasksArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Only the tasks in these states.
    #[arg(long, value_name = "STATE,...", value_delimiter = ',')]
    state: Vec<TaskState>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Serialize)]
struct TaskRow {
    step: String,
    index: u32,
    item: Option<String>,
    state: TaskState,
    cause: Option<Cause>,
    /// The cause as text.
    description: Option<String>,
    /// The launches of which agents have records.
    attempts: u32,
    #[serde(flatten)]
    last: Attempt,
}

/// The attempt that gave a task its state.
#[derive(Clone, Debug, Default, Serialize)]
struct Attempt {
    task_id: Option<String>,
    host: Option<String>,
    started_ms: Option<Millis>,
    finished_ms: Option<Millis>,
    elapsed_seconds: Option<f64>,
    cpu_seconds: Option<f64>,
    memory_peak_bytes: Option<u64>,
}

columns!(row: TaskRow {
    "STEP" => row.step,
    "INDEX" => row.index,
    "STATE" => row.state,
    "CAUSE" => or_dash(row.description.as_ref()),
    "HOST" => or_dash(row.last.host.as_ref()),
    "ATTEMPTS" => row.attempts,
    "STARTED" => or_dash(row.last.started_ms.map(|time| format_timestamp(time / 1000))),
    "ELAPSED" => duration(row.last.elapsed_seconds),
    "CPU" => duration(row.last.cpu_seconds),
    "PEAK MEMORY" => or_dash(row.last.memory_peak_bytes.map(format_bytes)),
    "ITEM" => or_dash(row.item.as_ref()),
} optional ["CPU", "STARTED", "PEAK MEMORY", "ATTEMPTS", "HOST", "CAUSE", "ITEM"]);

fn duration(seconds: Option<f64>) -> String {
    or_dash(seconds.map(|seconds| format_duration(Duration::from_secs_f64(seconds))))
}

/// By the position of the step and the index: the number of a task's attempts, and the one that explains its state.
type Attempts = HashMap<(usize, u32), (u32, Option<Attempt>)>;

pub(super) async fn run(target: &Target, args: &TasksArgs) -> Result<(), Failure> {
    let status = target.run_status().await?;
    let mut steps: Vec<StepTasks> = target.with_id(status.stable_id()).get("tasks").await?;
    args.select(&status.id, &mut steps)?;
    let attempts = search(&target.scheduler, &status, &steps).await?;
    let mut unrecorded = 0_u64;
    let rows = steps.iter().enumerate().flat_map(|(position, step)| {
        let tasks = step
            .groups
            .iter()
            .flat_map(|group| group.indices.iter().map(move |index| (index, group)));
        let mut tasks = Vec::from_iter(tasks);
        tasks.sort_by_key(|(index, _)| *index);
        let attempts = &attempts;
        tasks
            .into_iter()
            .map(move |(index, group)| row(step, index, group, attempts.get(&(position, index))))
    });
    let has_run = |row: &TaskRow| matches!(row.state, TaskState::Succeeded | TaskState::Failed);
    let rows = rows.inspect(|row| unrecorded += u64::from(has_run(row) && row.last.task_id.is_none()));
    print(args.output.output, rows)?;
    if unrecorded > 0 {
        warn(format!(
            "no agent has reported the host and the usage of {unrecorded} of the finished tasks"
        ));
    }
    Ok(())
}

impl TasksArgs {
    /// Removes the tasks that are not selected.
    fn select(&self, id: &str, steps: &mut Vec<StepTasks>) -> Result<(), Failure> {
        let SelectionArgs { step, index } = &self.selection;
        if let Some(name) = step {
            steps.retain(|step| step.name == *name);
            if steps.is_empty() {
                return Err(Failure::not_found(format!("{id} has no step `{name}`")));
            }
        }
        for step in steps {
            step.groups
                .retain(|group| self.state.is_empty() || self.state.contains(&group.state));
            for group in &mut step.groups {
                let selected = index.as_ref().map(|index: &Indices| group.indices.intersection(index));
                group.indices = selected.unwrap_or_else(|| std::mem::take(&mut group.indices));
            }
        }
        Ok(())
    }
}

/// Collects the attempts of the selected tasks, and reports the agents that did not answer.
async fn search(scheduler: &JobScheduler, run: &JobStatus, steps: &[StepTasks]) -> Result<Attempts, Failure> {
    let names = Vec::from_iter(steps.iter().map(|step| step.name.as_str()));
    let mut query = attempts::query(scheduler, run, &names, None).await?;
    query.labels = vec![("job".to_owned(), run.plain_id().to_owned())];
    query.limit = Some(PAGE_SIZE);
    let (mut operator, mut attempts) = (scheduler.cluster.operator(), Attempts::new());
    let (mut active, mut missing) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let mut page = operator.search_tasks(&query).await.or_fail(&scheduler.cluster)?;
        for record in &page.tasks {
            if attempts::id(run, record).is_some() {
                // An attempt that finishes during the search is in two pages.
                let is_new = !active.contains(&record.task.task_id);
                active.extend(record.ended_at.is_none().then(|| record.task.task_id.clone()));
                add(&mut attempts, steps, record, is_new);
            }
        }
        missing.extend(
            page.missing_agents
                .drain(..)
                .map(|agent| (agent.agent_id.clone(), agent)),
        );
        query.page_token = page.next_page_token.take();
        if query.page_token.is_none() {
            page.missing_agents.extend(missing.into_values());
            warn_if_incomplete(&page);
            if has_outage(&page) {
                warn("so a row may lack attempts, or describe an earlier one".to_owned());
            }
            return Ok(attempts);
        }
    }
}

/// Adds a record. The search returns later attempts first.
fn add(attempts: &mut Attempts, steps: &[StepTasks], record: &TaskRecord, is_new: bool) -> Option<()> {
    use v1::TaskState::{TaskDropped, TaskFinished, TaskUnreachable};
    let state = record.task.state();
    let id = AttemptId::parse(&record.task.task_id.value).filter(|_| state != TaskDropped)?;
    let step = steps.iter().position(|step| step.name == id.step)?;
    let group = steps[step]
        .groups
        .iter()
        .find(|group| group.indices.contains(id.index))?;
    // If the agent of the last attempt is down, an earlier attempt must not stand in for it.
    let explains_state = match group.state {
        TaskState::Waiting | TaskState::Skipped => false,
        TaskState::Running => record.ended_at.is_none() && state != TaskUnreachable,
        TaskState::Succeeded => state == TaskFinished,
        TaskState::Failed | TaskState::Unknown | TaskState::Cancelled => state != TaskFinished,
    };
    let (count, last) = attempts.entry((step, id.index)).or_default();
    *count += u32::from(is_new);
    if explains_state && last.is_none() {
        let millis = |time| unix_time::milliseconds(unix_time::from_system_time(time));
        let end = record
            .ended_at
            .or((group.state == TaskState::Running).then(SystemTime::now));
        let elapsed = record
            .started_at
            .zip(end)
            .map(|(start, end)| end.duration_since(start).unwrap_or_default());
        *last = Some(Attempt {
            task_id: Some(record.task.task_id.value.clone()),
            host: record.hostname.clone(),
            started_ms: record.started_at.map(millis),
            finished_ms: record.ended_at.map(millis),
            elapsed_seconds: elapsed.map(|elapsed| elapsed.as_secs_f64()),
            cpu_seconds: record.cpu_time().map(|time| time.as_secs_f64()),
            memory_peak_bytes: record.memory_peak_bytes(),
        });
    }
    Some(())
}

fn row(step: &StepTasks, index: u32, group: &TaskGroup, attempts: Option<&(u32, Option<Attempt>)>) -> TaskRow {
    let (attempts, last) = attempts.cloned().unwrap_or_default();
    let cause = group.cause.filter(|cause| *cause != Cause::Cancelled);
    TaskRow {
        step: step.name.clone(),
        index,
        item: step.items.get(index as usize).cloned(),
        state: group.state,
        cause,
        description: cause.map(|cause| cause.to_string()),
        attempts,
        last: last.unwrap_or_default(),
    }
}

/// Prints rows in batches, as one table or one list.
fn print(format: Format, rows: impl Iterator<Item = TaskRow>) -> Result<(), Failure> {
    let (mut rows, mut printer, mut is_first) = (rows.peekable(), RowPrinter::default(), true);
    loop {
        let batch = Vec::from_iter(rows.by_ref().take(BATCH_ROWS));
        let is_last = rows.peek().is_none();
        let is_open = match format {
            Format::Table => printer.print(format, &batch)?,
            Format::Json => output::bytes(join_json(&output::encode(format, &batch)?, is_first, is_last).as_bytes())?,
            Format::Jsonl | Format::Yaml => output::bytes(output::encode(format, &batch)?.as_bytes())?,
        };
        if is_last || !is_open {
            return Ok(());
        }
        is_first = false;
    }
}

/// Turns a JSON list into a part of a longer one.
fn join_json(list: &str, is_first: bool, is_last: bool) -> String {
    let list = if is_last {
        list
    } else {
        list.trim_end().trim_end_matches(']').trim_end()
    };
    if is_first {
        list.to_owned()
    } else {
        list.replacen('[', ",", 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_form_one_json_list() {
        let part = |list: &[[u32; 1]], is_first, is_last| {
            join_json(&output::encode(Format::Json, &list).unwrap(), is_first, is_last)
        };
        let joined = part(&[[1], [2]], true, false) + &part(&[[3]], false, false) + &part(&[[4]], false, true);
        assert_eq!(joined, part(&[[1], [2], [3], [4]], true, true));
    }

    #[test]
    fn a_failed_attempt_does_not_describe_a_task_that_has_succeeded() {
        let group = TaskGroup {
            state: TaskState::Succeeded,
            cause: None,
            indices: "1-2".parse().unwrap(),
        };
        let steps = [StepTasks {
            name: "main".to_owned(),
            items: Vec::new(),
            groups: vec![group],
        }];
        let mut attempts = Attempts::new();
        for (id, state) in [
            ("a.1.main.1.z", v1::TaskState::TaskFinished),
            ("a.1.main.1.y", v1::TaskState::TaskDropped),
            ("a.1.main.1.x", v1::TaskState::TaskFailed),
            ("a.1.main.2.x", v1::TaskState::TaskFailed),
        ] {
            let task = v1::Task {
                task_id: id.into(),
                state: state.into(),
                ..v1::Task::default()
            };
            add(&mut attempts, &steps, &task.into(), true);
        }
        let rows = [1, 2].map(|index| row(&steps[0], index, &steps[0].groups[0], attempts.get(&(0, index))));
        let rows = rows.map(|row| (row.attempts, row.last.task_id));
        assert_eq!(rows, [(2, Some("a.1.main.1.z".to_owned())), (1, None)]);
    }
}

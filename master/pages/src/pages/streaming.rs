//! The list of streaming jobs, and the page of one job: dataflow, lag, workers, snapshots and SQL.
//!
//! A job is a `Workload`: the status that the streaming scheduler publishes to the master, with named metrics such as
//! `behind` (the lag). A step is one operator of its dataflow.

use serde_json::Value;

use super::services::{instance_cells, instance_tasks};
use super::{PageContent, PageResult, View, events, finished, items, workloads};
use crate::actions::{Action, WorkloadAction};
use crate::chart::{Chart, Line, Unit};
use crate::components::{Body, Cell, Link, Section, Stat, Table};
use crate::dataflow::{Flow, Step};
use crate::model::{Instance, Millis, STREAMING_JOB, Workload};
use crate::output::Span;
use crate::pagination::Key;
use crate::text::{bytes, count, duration, name, plain};

/// A step that takes this percentage of the workers' time is a bottleneck.
const BOTTLENECK_PERCENT: u64 = 80;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let columns = vec![
        workloads::Col::number(
            "behind",
            "Lag",
            |job| Key::Number((job.metric("behind").unwrap_or_default() * 1000.0) as i64),
            |job| match (workloads::formatted_metric(job, "behind"), trend(job)) {
                (Some(lag), Some(trend)) => Cell::Text(format!("{lag}, {trend}")),
                (lag, _) => lag.map_or_else(Cell::none, Cell::Text),
            },
        ),
        workloads::metric("read", "Read"),
        workloads::metric("written", "Written"),
        workloads::metric("snapshot-age", "Snapshot"),
        workloads::metric("workers", "Workers"),
        workloads::metric("restarts", "Restarts"),
    ];
    let empty_text =
        "No streaming jobs. `proffer streaming` starts the scheduler, and `proffer stream run clicks.sql` a job.";
    workloads::list(view, STREAMING_JOB, columns, empty_text)
}

pub(super) fn detail(view: &View<'_>, framework: &str, id: &str) -> PageResult {
    let job = match workloads::find(view, STREAMING_JOB, framework, id) {
        Ok(job) => job,
        Err(result) => return *result,
    };
    let mut sections = vec![Section::new("figures", "", Body::Stats(stats(job)))];
    let steps = items(&job.details["steps"]);
    if !steps.is_empty() {
        let note = "line width shows the row rate";
        sections.push(Section::new("flow", "Dataflow", Body::Flow(flow(steps))).note(note));
        sections.push(Section::table("steps", "Steps", table(steps)));
    }
    sections.extend(history_charts(view, job));
    if let Some(failure) = job.details["last_failure"].as_str() {
        let body = Body::Paragraph(vec![Cell::Text(plain(failure))]);
        sections.push(Section::new("failure", "Last failure", body));
    }
    sections.push(Section::table("workers", "Workers", workers(view, job)));
    sections.extend(snapshots(view, job));
    let savepoints = items(&job.details["savepoints"]);
    if !savepoints.is_empty() {
        let pair = |savepoint: &Value| {
            let at = savepoint["at_ms"].as_i64();
            (format!("Epoch {}", savepoint["epoch"]), Cell::time(at, view.now))
        };
        let pairs = savepoints.iter().rev().map(pair).collect();
        sections.push(Section::new("savepoints", "Savepoints", Body::Pairs(pairs)));
    }
    sections.extend(finished::of_workload(view, job));
    sections.extend(events::of_workload(view));
    sections.extend(script(job));
    sections.push(workloads::details(view, job));
    let action = |text: &str, action| Link::new(text, Action::on_workload(action, job).page());
    let has_ended = job.metric("behind").is_none();
    let mut actions = Vec::new();
    if view.may(&Action::on_workload(WorkloadAction::RestartJob, job)) && !job.path.is_empty() {
        actions.push(action("Restart…", WorkloadAction::RestartJob));
        if !has_ended {
            actions.extend([
                action("Rescale…", WorkloadAction::Rescale),
                action("Stop…", WorkloadAction::StopJob),
                action("Cancel…", WorkloadAction::CancelJob),
            ]);
        }
    }
    let heading = workloads::heading(view, job, Link::new("Streaming", "/ui/streaming"), actions);
    PageContent::new(heading, sections).into()
}

fn stats(job: &Workload) -> Vec<Stat> {
    let formatted = |name| workloads::formatted_metric(job, name);
    let mut stats = Vec::new();
    let mut add = |title, metric: Option<String>, remark: String| {
        stats.extend(metric.map(|metric| Stat::new(title, metric, remark)));
    };
    add("Lag", formatted("behind"), trend(job).unwrap_or_default());
    add("Read", formatted("read"), String::new());
    add("Written", formatted("written"), String::new());
    let took = formatted("snapshot-took").map(|took| format!("ago, took {took}"));
    add("Snapshot", formatted("snapshot-age"), took.unwrap_or_default());
    let of_wanted = format!("of {}", count(job.number("wanted")));
    add("Workers", formatted("workers"), of_wanted);
    let attempt = job.details["attempt"].as_u64();
    let attempt = attempt.map(|attempt| format!("times, attempt {attempt}"));
    add("Restarted", formatted("restarts"), attempt.unwrap_or_default());
    stats
}

/// Builds the charts of the last 30 minutes from the scheduler's history.
fn history_charts(view: &View<'_>, job: &Workload) -> Vec<Section> {
    let charts = [
        ("lately-behind", "Lag", "behind_s", 1.0, Unit::Seconds),
        ("lately-read", "Rows read per second", "read", 1.0, Unit::Number),
        (
            "lately-snapshots",
            "Snapshot duration",
            "took_ms",
            1000.0,
            Unit::Seconds,
        ),
    ];
    let formatted = charts.into_iter().filter_map(|(id, title, metric, divisor, unit)| {
        let points = history(job, metric).map(|(at, value)| (at, value / divisor));
        let chart = Chart::of(vec![Line::new(title, points)], None, unit, view.now)?;
        Some(Section::new(id, title, Body::Chart(chart)).width("c4"))
    });
    formatted.collect()
}

/// Returns the time series of a metric.
fn history<'a>(job: &'a Workload, metric: &str) -> impl Iterator<Item = (Millis, f64)> + 'a {
    let list = |name: &str| items(&job.details["history"][name]);
    let times = list("at_s").iter().filter_map(Value::as_i64);
    times
        .map(|at| at.saturating_mul(1000))
        .zip(list(metric).iter().filter_map(Value::as_f64))
}

/// Formats the change of lag per minute, over the last five minutes.
fn trend(job: &Workload) -> Option<String> {
    let points: Vec<(Millis, f64)> = history(job, "behind_s").collect();
    let last = points.last()?;
    let first = points.iter().find(|(at, _)| last.0 - at <= 5 * 60_000)?;
    let minutes = (last.0 - first.0) as f64 / 60_000.0;
    let seconds = ((last.1 - first.1) / minutes.max(0.5)).round() as i64;
    match seconds {
        -1..=1 => None,
        2.. => Some(format!("+{} a minute", duration(seconds.saturating_mul(1000)))),
        _ => Some(format!("−{} a minute", duration(seconds.saturating_mul(-1000)))),
    }
}

/// Returns the indices of a step's inputs.
fn inputs(steps: &[Value], step: &Value) -> Vec<usize> {
    let names = step["inputs"].as_array().into_iter().flatten();
    let index_of = |wanted: &Value| steps.iter().position(|step| step["name"] == *wanted);
    names.filter_map(index_of).collect()
}

fn flow(steps: &[Value]) -> Flow {
    let number = |step: &Value, key: &str| step[key].as_f64().unwrap_or_default().max(0.0) as u64;
    let busy_max = steps.iter().map(|step| number(step, "busy")).max().unwrap_or_default();
    let step = |step: &Value| {
        let (busy, backpressure) = (number(step, "busy"), number(step, "held_back"));
        Step {
            name: step["name"].as_str().map(name).unwrap_or_default(),
            inputs: inputs(steps, step),
            rows_out: number(step, "out"),
            lines: [
                format!("{} rows/s", count(number(step, "in"))),
                match backpressure {
                    0 => format!("{busy} % busy"),
                    backpressure => format!("{busy} % busy, {backpressure} % blocked"),
                },
            ],
            busy,
            backpressure,
            is_bottleneck: busy >= BOTTLENECK_PERCENT && busy == busy_max,
        }
    };
    Flow::of(steps.iter().map(step).collect())
}

fn table(steps: &[Value]) -> Table {
    let number = |step: &Value, key: &str| count(step[key].as_f64().unwrap_or_default().max(0.0) as u64);
    let row = |step: &Value| {
        let input_steps = inputs(steps, step);
        let input_steps = input_steps
            .iter()
            .filter_map(|at| steps[*at]["name"].as_str())
            .map(name);
        let cells = [
            Cell::Text(step["name"].as_str().map(name).unwrap_or_default()),
            Cell::Muted(input_steps.collect::<Vec<_>>().join(", ")),
            Cell::Text(number(step, "in")),
            Cell::Text(number(step, "out")),
            Cell::Text(format!("{} %", number(step, "busy"))),
            Cell::Text(format!("{} %", number(step, "held_back"))),
            lag(step),
            Cell::Text(bytes(step["state_bytes"].as_u64().unwrap_or_default())),
            Cell::Text(number(step, "late")),
            Cell::Text(number(step, "rejected")),
        ];
        (step["name"].as_str().map(plain).unwrap_or_default(), cells)
    };
    let headers = [
        ("Step", ""),
        ("Inputs", ""),
        ("In/s", "num"),
        ("Out/s", "num"),
        ("Busy", "num"),
        ("Blocked", "num"),
        ("Lag", "num"),
        ("State", "num"),
        ("Late", "num"),
        ("Rejected", "num"),
    ];
    Table::new(headers, steps.iter().map(row), "")
}

/// Formats the lag of a step or a worker.
fn lag(metrics: &Value) -> Cell {
    let lag = metrics["behind_s"].as_f64();
    lag.map_or_else(Cell::none, |lag| Cell::Text(workloads::seconds(lag)))
}

/// Formats a published number, or a dash.
fn number_cell(value: &Value, format: fn(u64) -> String) -> Cell {
    let number = value.as_f64().map(|number| Cell::Text(format(number as u64)));
    number.unwrap_or_else(Cell::none)
}

fn workers(view: &View<'_>, job: &Workload) -> Table {
    let tasks = instance_tasks(view, job);
    let row = |worker: &Instance| {
        let task = tasks.get(worker.task.as_str()).copied();
        let metrics = &job.details["workers"][worker.name.parse().unwrap_or(usize::MAX)];
        let [index, state, task_link, agent] = instance_cells(view, job, worker, task);
        let cells = [
            index,
            state,
            task_link,
            agent,
            number_cell(&metrics["read"], count),
            number_cell(&metrics["written"], count),
            number_cell(&metrics["busy"], |busy| format!("{busy} %")),
            lag(metrics),
            number_cell(&metrics["state_bytes"], bytes),
            number_cell(&metrics["memory_bytes"], bytes),
            Cell::Text(plain(&worker.text)),
        ];
        (worker.name.clone(), cells)
    };
    let headers = [
        ("Worker", "num"),
        ("State", ""),
        ("Task", ""),
        ("Agent", ""),
        ("Read/s", "num"),
        ("Written/s", "num"),
        ("Busy", "num"),
        ("Lag", "num"),
        ("State size", "num"),
        ("Memory", "num"),
        ("Message", "message"),
    ];
    Table::new(headers, job.instances.iter().map(row), "The job has no workers.")
}

/// Builds the table of recent snapshots, newest first.
fn snapshots(view: &View<'_>, job: &Workload) -> Option<Section> {
    let snapshots = job.details["snapshots"].as_array().filter(|list| !list.is_empty())?;
    let row = |snapshot: &Value| {
        let epoch = match snapshot["epoch"].as_u64().unwrap_or_default() {
            u64::MAX => "final".to_owned(),
            epoch => count(epoch),
        };
        let cells = [
            Cell::Text(epoch.clone()),
            Cell::time(snapshot["at_ms"].as_i64(), view.now),
            number_cell(&snapshot["took_ms"], |took| duration(took.cast_signed())),
            number_cell(&snapshot["bytes"], bytes),
            number_cell(&snapshot["new_bytes"], bytes),
        ];
        (epoch, cells)
    };
    let headers = [
        ("Epoch", ""),
        ("Committed", "num"),
        ("Duration", "num"),
        ("Size", "num"),
        ("New data", "num"),
    ];
    let table = Table::new(headers, snapshots.iter().rev().map(row), "");
    Some(Section::table("snapshots", "Recent snapshots", table))
}

/// Builds the section with the job's SQL, from which the scheduler has removed the credentials.
fn script(job: &Workload) -> Option<Section> {
    let script = job.details["sql"].as_str()?.replace("\r\n", "\n");
    let note = match job.details["sql_truncated"] == true {
        true => format!(
            "the beginning; `proffer stream show {} -o json` has all of it",
            job.arguments()
        ),
        false => "without credentials".to_owned(),
    };
    Some(Section::new("sql", "SQL", Body::Code(vec![Span::new("", &script)])).note(note))
}

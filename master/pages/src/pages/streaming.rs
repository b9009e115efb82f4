//! The list of streaming jobs, and the page of one job: dataflow, lag, snapshots and workers.

use serde_json::Value;

use super::services::{first_cells, head, place, tasks_of};
use super::{PageContent, PageResult, View, with_empty_text, workloads};
use crate::actions::{Action, WorkloadAction};
use crate::chart::{Chart, Line, Unit};
use crate::components::{Body, Cell, Fact, Link, Row, Section, Table};
use crate::dataflow::{Flow, Step};
use crate::model::{JOB, Millis, Workload};
use crate::text::{bytes, count, name, plain, span};

/// A step that takes this percentage of the workers' time is a bottleneck.
const BUSY: u64 = 80;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let all: Vec<&Workload> = view.model.of_kind(JOB).collect();
    let mut columns = workloads::first_columns("Job");
    columns.extend([
        workloads::Of::number(
            "behind",
            "Lag",
            |job| job.number("behind").into(),
            |job| {
                let behind = job.figures.iter().find(|figure| figure.name == "behind");
                let told = behind.map(|behind| [Some(workloads::shown(behind)), trend(job)]);
                told.map_or_else(Cell::none, |told| {
                    Cell::Text(told.into_iter().flatten().collect::<Vec<_>>().join(", "))
                })
            },
        ),
        workloads::figure("read", "Read"),
        workloads::figure("written", "Written"),
        workloads::figure("snapshot-age", "Snapshot"),
        workloads::figure("workers", "Workers"),
        workloads::figure("restarts", "Restarts"),
    ]);
    columns.extend(workloads::last_columns(view));
    let answer = workloads::headline(&all, "job");
    let number = all.len() as u64;
    let table = workloads::table(columns, all, view.query);
    let nothing =
        "No streaming jobs. `proffer streaming` starts the scheduler, and `proffer stream run clicks.sql` a job.";
    let table = with_empty_text(table, number, "jobs", nothing, view.query);
    PageContent {
        answer,
        sections: vec![Section::new("list", "", Body::Table(table))],
        ..PageContent::default()
    }
}

pub(super) fn one(view: &View<'_>, framework: &str, id: &str) -> PageResult {
    let job = match workloads::find(view, JOB, framework, id) {
        Ok(job) => job,
        Err(found) => return *found,
    };
    let mut sections = vec![Section::new("figures", "", Body::Facts(facts(job)))];
    let steps = job.details["steps"].as_array().map_or(&[][..], Vec::as_slice);
    if !steps.is_empty() {
        let note = "line width shows the row rate";
        sections.push(Section::new("flow", "Dataflow", Body::Flow(flow(steps))).note(note));
        sections.push(Section::new("steps", "Steps", Body::Table(table(steps))));
    }
    sections.extend(history_charts(view, job));
    let failure = job.details["last_failure"].as_str();
    if let Some(failure) = failure {
        let words = Body::Words(vec![Cell::Text(plain(failure))]);
        sections.push(Section::new("failure", "Last failure", words));
    }
    sections.push(Section::new("workers", "Workers", Body::Table(workers(view, job))));
    let savepoints = job.details["savepoints"].as_array().map_or(&[][..], Vec::as_slice);
    if !savepoints.is_empty() {
        let pair = |savepoint: &Value| {
            let at = savepoint["at_ms"].as_i64();
            (format!("Epoch {}", savepoint["epoch"]), Cell::time(at, view.now))
        };
        let pairs = savepoints.iter().rev().map(pair).collect();
        sections.push(Section::new("savepoints", "Savepoints", Body::Pairs(pairs)));
    }
    sections.push(workloads::about(view, job));
    let act = |text: &str, act| Link::new(text, Action::act(act, job).page());
    let has_ended = job.figure("behind").is_none();
    let mut actions = Vec::new();
    if view.may(&Action::act(WorkloadAction::RestartJob, job)) && !job.path.is_empty() {
        actions.push(act("Restart…", WorkloadAction::RestartJob));
        if !has_ended {
            actions.extend([
                act("Rescale…", WorkloadAction::Rescale),
                act("Stop…", WorkloadAction::StopJob),
                act("Cancel…", WorkloadAction::CancelJob),
            ]);
        }
    }
    PageContent {
        answer: workloads::answer(view, job, Link::new("Streaming", "/ui/streaming"), actions),
        sections,
        ..PageContent::default()
    }
    .into()
}

fn facts(job: &Workload) -> Vec<Fact> {
    let shown = |name: &str| {
        let figure = job.figures.iter().find(|figure| figure.name == name);
        figure.map(workloads::shown)
    };
    let mut facts = Vec::new();
    let mut add = |title, figure: Option<String>, more: String| {
        facts.extend(figure.map(|figure| Fact::new(title, figure, more)));
    };
    add("Lag", shown("behind"), trend(job).unwrap_or_default());
    add("Read", shown("read"), String::new());
    add("Written", shown("written"), String::new());
    let took = shown("snapshot-took").map(|took| format!("ago, took {took}"));
    add("Snapshot", shown("snapshot-age"), took.unwrap_or_default());
    add(
        "Workers",
        shown("workers"),
        format!("of {}", count(job.number("wanted"))),
    );
    let attempt = job.details["attempt"].as_u64();
    add(
        "Restarted",
        shown("restarts"),
        attempt.map_or_else(String::new, |attempt| format!("times, attempt {attempt}")),
    );
    facts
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
    let shown = charts.into_iter().filter_map(|(id, title, figure, parts, unit)| {
        let points = history(job, figure).map(|(at, value)| (at, value / parts));
        let chart = Chart::of(vec![Line::new(title, points)], None, unit, view.now)?;
        Some(Section::new(id, title, Body::Chart(chart)).wide("c4"))
    });
    shown.collect()
}

/// Returns the time series of a metric.
fn history<'a>(job: &'a Workload, figure: &str) -> impl Iterator<Item = (Millis, f64)> + 'a {
    let list = |name: &str| job.details["history"][name].as_array().map_or(&[][..], Vec::as_slice);
    let times = list("at_s").iter().filter_map(Value::as_i64);
    times
        .map(|at| at.saturating_mul(1000))
        .zip(list(figure).iter().filter_map(Value::as_f64))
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
        2.. => Some(format!("+{} a minute", span(seconds.saturating_mul(1000)))),
        _ => Some(format!("−{} a minute", span(seconds.saturating_mul(-1000)))),
    }
}

/// Returns the indices of a step's inputs.
fn inputs(steps: &[Value], step: &Value) -> Vec<usize> {
    let names = step["inputs"].as_array().into_iter().flatten();
    let place = |wanted: &Value| steps.iter().position(|step| step["name"] == *wanted);
    names.filter_map(place).collect()
}

fn flow(steps: &[Value]) -> Flow {
    let number = |step: &Value, key: &str| step[key].as_f64().unwrap_or_default().max(0.0) as u64;
    let slowest = steps.iter().map(|step| number(step, "busy")).max().unwrap_or_default();
    let step = |step: &Value| {
        let (busy, held) = (number(step, "busy"), number(step, "held_back"));
        Step {
            name: step["name"].as_str().map(name).unwrap_or_default(),
            inputs: inputs(steps, step),
            rows_out: number(step, "out"),
            lines: [
                format!("{} rows/s", count(number(step, "in"))),
                match held {
                    0 => format!("{busy} % busy"),
                    held => format!("{busy} % busy, {held} % blocked"),
                },
            ],
            busy,
            held,
            is_slowest: busy >= BUSY && busy == slowest,
        }
    };
    Flow::of(steps.iter().map(step).collect())
}

fn table(steps: &[Value]) -> Table {
    let number = |step: &Value, key: &str| count(step[key].as_f64().unwrap_or_default().max(0.0) as u64);
    let row = |step: &Value| {
        let read = inputs(steps, step);
        let read = read.iter().filter_map(|at| steps[*at]["name"].as_str()).map(name);
        let behind = step["behind_s"].as_i64();
        Row {
            key: step["name"].as_str().map(plain).unwrap_or_default(),
            cells: vec![
                place("", Cell::Text(step["name"].as_str().map(name).unwrap_or_default())),
                place("", Cell::Quiet(read.collect::<Vec<_>>().join(", "))),
                place("num", Cell::Text(number(step, "in"))),
                place("num", Cell::Text(number(step, "out"))),
                place("num", Cell::Text(format!("{} %", number(step, "busy")))),
                place("num", Cell::Text(format!("{} %", number(step, "held_back")))),
                place(
                    "num",
                    behind.map_or_else(Cell::none, |behind| {
                        Cell::Text(span(behind.max(0).saturating_mul(1000)))
                    }),
                ),
                place(
                    "num",
                    Cell::Text(bytes(step["state_bytes"].as_u64().unwrap_or_default())),
                ),
                place("num", Cell::Text(number(step, "late"))),
                place("num", Cell::Text(number(step, "rejected"))),
            ],
        }
    };
    Table {
        heads: vec![
            head("Step", ""),
            head("Inputs", ""),
            head("In/s", "num"),
            head("Out/s", "num"),
            head("Busy", "num"),
            head("Blocked", "num"),
            head("Lag", "num"),
            head("State", "num"),
            head("Late", "num"),
            head("Rejected", "num"),
        ],
        rows: steps.iter().map(row).collect(),
        ..Table::default()
    }
}

fn workers(view: &View<'_>, job: &Workload) -> Table {
    let tasks = tasks_of(view, job);
    let row = |part: &crate::model::Part| {
        let task = tasks.get(part.task.as_str()).copied();
        let mut cells = first_cells(view, job, part, task);
        cells.push(place("long", Cell::Text(plain(&part.text))));
        Row {
            key: part.name.clone(),
            cells,
        }
    };
    Table {
        heads: vec![
            head("Worker", "num"),
            head("State", ""),
            head("Task", ""),
            head("Agent", ""),
            head("Message", ""),
        ],
        rows: job.parts.iter().map(row).collect(),
        empty: vec![Cell::Quiet("It has no workers.".to_owned())],
        ..Table::default()
    }
}

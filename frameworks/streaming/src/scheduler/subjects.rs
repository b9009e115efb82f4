//! What the masters are told of jobs, for the web pages and `proffer status`.

mod past;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use proffer_sdk::Publisher;
use proffer_sdk::proto::v1::scheduler::Subject;
use proffer_sdk::proto::v1::scheduler::subject::{Condition, Figure, Part};
use proffer_units::format_duration;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;

use self::past::{Past, Present};
use super::catalogue::{Catalogue, JobStatus};
use super::job::JobPhase;
use super::record::Outcome;
use crate::report::{Status, Vertex};
use crate::scheduler::redact;

/// The kind of all of them.
const KIND: &str = "job";

/// The shortest time between two looks at what has changed.
const INTERVAL: Duration = Duration::from_millis(500);

/// A job that is less far behind keeps up.
const BEHIND_MS: i64 = 60_000;
/// So many epochs without a snapshot that counts are too many.
const EPOCHS: u64 = 10;
/// Snapshots of short epochs may take so long.
const COMMITTED_MS: u64 = 10_000;
/// So many restarts lately are too many.
const RESTARTS: u64 = 3;
/// A step that takes so much of the workers' time holds up those before it.
const BUSY: f64 = 0.8;
/// Why a job is behind that has no such step.
const NOT_BUSY: &str =
    "No step is busy: a source brings too little, or a part of it has no rows and holds back event time.";

/// Tells the masters of jobs until nobody makes catalogues any more.
pub(super) async fn follow(mut catalogue: watch::Receiver<Arc<Catalogue>>, publisher: Publisher, role: String) {
    let mut known: BTreeMap<String, Past> = BTreeMap::new();
    loop {
        let present = Arc::clone(&catalogue.borrow_and_update());
        known.retain(|name, _| present.jobs.contains_key(name));
        let (now, at_s) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        let jobs = present.jobs.iter().map(|(name, job)| {
            let past = known.entry(name.clone()).or_insert_with(|| Past::new(now));
            past.look(now, &now_of(at_s, job));
            subject(job, past, &role)
        });
        publisher.publish_all(KIND, jobs);
        tokio::time::sleep(INTERVAL).await;
        if catalogue.changed().await.is_err() {
            return;
        }
    }
}

fn now_of(at_s: u64, job: &JobStatus) -> Present {
    let report = job.report.as_ref().filter(|_| job.phase != JobPhase::Ended);
    let snapshot = report.and_then(|report| report.snapshot.as_ref());
    Present {
        at_s,
        restarts: job.restarts,
        lag_ms: lag_ms(report),
        read: report.map(|report| rows_read(&report.vertices)),
        took_ms: snapshot.map_or(0, |snapshot| snapshot.took_ms),
    }
}

fn lag_ms(report: Option<&Status>) -> i64 {
    let vertices = report.iter().flat_map(|report| &report.vertices);
    vertices.filter_map(|vertex| vertex.lag_ms).max().unwrap_or_default()
}

/// How many rows all sources bring in a second.
fn rows_read(vertices: &[Vertex]) -> f64 {
    let sources = vertices.iter().filter(|vertex| vertex.inputs.is_empty());
    sources.map(|source| source.rows_in_per_s.round()).sum()
}

/// How a job does.
#[derive(Debug, Default)]
struct Told {
    condition: Condition,
    state: &'static str,
    text: String,
    finding: Option<&'static str>,
    reason: Option<String>,
}

fn subject(job: &JobStatus, past: &Past, role: &str) -> Subject {
    // The masters show `details` only to callers with `read`, and the rest with `list`.
    let (last_failure, job) = (&job.last_failure, &redact::job(job));
    let (spec, report) = (&job.versions.spec, job.report.as_ref());
    let told = told(job, past);
    let vertices: &[Vertex] = report.map_or(&[], |report| &report.vertices);
    let read: BTreeSet<&String> = vertices.iter().flat_map(|vertex| &vertex.inputs).collect();
    let sinks = vertices.iter().filter(|vertex| !read.contains(&vertex.name));
    let rate = |rate: f64| rate.round();
    let is_over = job.phase == JobPhase::Ended;
    let figure = |name: &str, value: f64, unit: &str| Figure {
        name: name.to_owned(),
        value,
        unit: (!unit.is_empty()).then(|| unit.to_owned()),
    };
    let mut figures = vec![
        figure("workers", job.workers() as f64, ""),
        figure("wanted", job.workers_wanted as f64, ""),
        figure("restarts", job.restarts as f64, ""),
    ];
    if let Some(report) = report.filter(|_| !is_over) {
        figures.extend([
            figure("behind", (lag_ms(Some(report)).max(0) / 1_000) as f64, "s"),
            figure("read", rows_read(vertices), "rows/s"),
            figure("written", sinks.map(|sink| rate(sink.rows_in_per_s)).sum(), "rows/s"),
            figure("snapshot-age", (report.committed_age_ms / 1_000) as f64, "s"),
            figure("memory", (report.memory_bytes >> 20 << 20) as f64, "bytes"),
        ]);
        if let Some(snapshot) = &report.snapshot {
            figures.push(figure("snapshot-took", snapshot.took_ms as f64, "ms"));
            figures.push(figure("snapshot-size", snapshot.bytes as f64, "bytes"));
        }
    }
    let share = |share: f64| (share * 100.0).round();
    let steps = vertices.iter().map(|vertex| {
        json!({
            "name": vertex.name,
            "inputs": vertex.inputs,
            "in": rate(vertex.rows_in_per_s),
            "out": rate(vertex.rows_out_per_s),
            "rows": vertex.rows_in,
            "busy": share(vertex.busy),
            "held_back": share(vertex.held_back),
            "behind_s": vertex.lag_ms.map(|lag| lag / 1_000),
            "state_bytes": vertex.state_bytes >> 16 << 16,
            "late": vertex.late,
            "rejected": vertex.rejected,
        })
    });
    let savepoints = job.savepoints.iter();
    let details = json!({
        "version": job.versions.version,
        "attempt": job.attempt.as_ref().map(|attempt| attempt.number),
        "steps": steps.collect::<Vec<_>>(),
        "savepoints": savepoints.map(|savepoint| json!({ "epoch": savepoint.epoch, "at_ms": savepoint.at_ms })).collect::<Vec<_>>(),
        "last_failure": last_failure,
        "history": past.history(),
    });
    let workers = job.attempt.iter().filter(|attempt| !attempt.over);
    let workers = workers.flat_map(|attempt| attempt.workers.iter().enumerate());
    let runs = matches!(job.phase, JobPhase::Running | JobPhase::Draining | JobPhase::Stopping);
    let parts = workers.map(|(index, worker)| Part {
        name: index.to_string(),
        task_id: Some(worker.task_id.as_str().into()),
        condition: Some(if runs { Condition::Good } else { Condition::Changing }.into()),
        state: Some(if runs { "running" } else { "starting" }.to_owned()),
        text: trouble_of(report, index),
    });
    Subject {
        kind: KIND.to_owned(),
        name: spec.name.clone(),
        role: Some(spec.role_or(role).to_owned()),
        condition: Some(told.condition.into()),
        state: Some(told.state.to_owned()),
        text: Some(told.text),
        since: None,
        figures,
        parts: parts.collect(),
        path: Some(format!("/v1/jobs/{}", spec.name)),
        details: Some(details.to_string()),
        finding: told.finding.map(str::to_owned),
        reason: told.reason,
    }
}

fn trouble_of(report: Option<&Status>, worker: usize) -> Option<String> {
    let mut troubles = report?.troubles.iter();
    let own = troubles.find(|trouble| trouble.worker == worker)?;
    Some(format!("{}: {}", own.place, own.text))
}

fn told(job: &JobStatus, past: &Past) -> Told {
    let name = job.name();
    let says = |condition, state, text: String| Told {
        condition,
        state,
        text,
        ..Told::default()
    };
    match (&job.outcome, job.phase) {
        (Some(Outcome::Finished), _) => says(Condition::Away, "finished", format!("{name} has read all its input.")),
        (Some(Outcome::Stopped), _) => says(Condition::Away, "stopped", format!("{name} was stopped.")),
        (Some(Outcome::Cancelled), _) => says(Condition::Away, "cancelled", format!("{name} was cancelled.")),
        (Some(Outcome::Failed(why)), _) => Told {
            finding: Some("job-failed"),
            reason: Some(why.clone()),
            ..says(Condition::Bad, "failed", format!("{name} has failed."))
        },
        (None, JobPhase::Waiting) => {
            let waits_for = job.waits_for.as_deref().unwrap_or("its next try");
            let why = job.shortfall.as_ref().or(job.last_failure.as_ref());
            Told {
                finding: Some("job-behind"),
                reason: why.cloned(),
                ..says(
                    Condition::Troubled,
                    "waits",
                    format!("{name} does not run: it waits for {waits_for}."),
                )
            }
        }
        (None, JobPhase::Starting) => match job.report.as_ref().and_then(|report| report.troubles.first()) {
            None => says(Condition::Changing, "starting", format!("{name} starts.")),
            Some(trouble) => Told {
                finding: Some("job-behind"),
                reason: Some(trouble.text.clone()),
                ..says(
                    Condition::Troubled,
                    "starting",
                    format!("{name} does not run: its start is delayed."),
                )
            },
        },
        (None, JobPhase::Draining) => says(
            Condition::Changing,
            "draining",
            format!("{name} reads the rest of its input, and ends."),
        ),
        (None, JobPhase::Stopping) => says(Condition::Changing, "stopping", format!("{name} writes a savepoint.")),
        (None, JobPhase::Running | JobPhase::Ended) => running(job, past),
    }
}

/// What is the matter with a job that runs: the first that holds.
fn running(job: &JobStatus, past: &Past) -> Told {
    let name = job.name();
    let Some(report) = &job.report else {
        return Told {
            condition: Condition::Good,
            state: "running",
            text: format!("{name} runs."),
            ..Told::default()
        };
    };
    let troubled = |text: String, reason: Option<String>| Told {
        condition: Condition::Troubled,
        state: "in trouble",
        text,
        finding: Some("job-restarts"),
        reason,
    };
    let restarts = past.restarts();
    if restarts >= RESTARTS {
        let text = format!("{name} was started again {restarts} times within 10 min.");
        return troubled(text, job.last_failure.clone());
    }
    let behind = |text: String, reason: Option<String>| Told {
        condition: Condition::Bad,
        state: "behind",
        text,
        finding: Some("job-behind"),
        reason,
    };
    let trouble = report.troubles.first();
    let trouble = trouble.map(|trouble| format!("{}: {}", trouble.place, trouble.text));
    let trouble = job.trouble.clone().or(trouble);
    if report.committed_age_ms > COMMITTED_MS.max(job.versions.spec.epoch_ms.saturating_mul(EPOCHS)) {
        let text = format!(
            "No snapshot of {name} has counted for {}.",
            format_duration(Duration::from_secs(report.committed_age_ms / 1_000))
        );
        return behind(text, trouble);
    }
    if let Some(trouble) = trouble {
        return troubled(format!("{name} has trouble."), Some(trouble));
    }
    if let Some((waits_for, shortfall)) = job.waits_for.as_ref().zip(job.shortfall.as_ref()) {
        let text = format!("{name} runs, and waits for {waits_for}.");
        return troubled(text, Some(shortfall.clone()));
    }
    let lag = lag_ms(Some(report));
    let far = format_duration(Duration::from_secs(u64::try_from(lag / 1_000).unwrap_or_default()));
    if lag > BEHIND_MS && past.falls_back() {
        let text = format!("{name} is {far} behind, and falls further back.");
        return behind(text, Some(slowest(report).unwrap_or_else(|| NOT_BUSY.to_owned())));
    }
    Told {
        condition: Condition::Good,
        state: "running",
        text: match lag {
            ..=BEHIND_MS => format!("{name} keeps up."),
            _ => format!("{name} is {far} behind, and catches up."),
        },
        reason: slowest(report),
        ..Told::default()
    }
}

/// What holds up the others, if anything does.
fn slowest(report: &Status) -> Option<String> {
    let busiest = report
        .vertices
        .iter()
        .max_by(|one, other| one.busy.total_cmp(&other.busy));
    let vertex = busiest.filter(|vertex| vertex.busy >= BUSY)?;
    let (name, percent) = (&vertex.name, vertex.busy * 100.0);
    Some(match vertex.inputs.is_empty() {
        true => format!("The source {name} takes {percent:.0} % of the workers' time: more workers help."),
        false => format!(
            "The step {name} takes {percent:.0} % of the workers' time, and the steps before it wait: more workers help."
        ),
    })
}

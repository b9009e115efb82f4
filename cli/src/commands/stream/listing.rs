//! Output of `proffer stream ls`, `show` and `savepoints`.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_control_api::changes::{ChangeState, Verdicts};
use proffer_stream_engine::sql::PlanVersion;
use proffer_streaming::scheduler::{JobPhase, JobResponse, JobStatus, Outcome};
use proffer_units::{format_duration, unix_time};
use serde::Serialize;
use serde_json::Value;

use super::follow;
use super::summary::describe_dropped;
use crate::commands::OutputArgs;
use crate::commands::workload::flags::RoleFilter;
use crate::commands::workload::{decode, unexpected};
use crate::exit::Failure;
use crate::output::{self, Format, Formatted, columns};

/// Prints untrusted text with control characters escaped.
pub(super) fn print(text: &str) -> Result<(), Failure> {
    Ok(output::text(&output::printable(text))?)
}

pub(super) fn read(value: &Value) -> Result<JobResponse, Failure> {
    JobResponse::from_value(value).map_err(unexpected)
}

#[derive(Serialize)]
struct JobRow {
    name: String,
    phase: String,
    /// The number of workers. Tables and JSON show a string such as `1 of 3` while some are missing.
    workers: Formatted<usize>,
    workers_wanted: usize,
    version: u64,
    attempt: u64,
    restarts: u64,
    epoch: u64,
    lag_ms: Option<i64>,
    /// The job's most important problem.
    trouble: Option<String>,
    role: Option<String>,
}

columns!(row: JobRow {
    "NAME" => row.name,
    "PHASE" => row.phase,
    "WORKERS" => row.workers,
    "VERSION" => row.version,
    "ATTEMPT" => row.attempt,
    "RESTARTS" => row.restarts,
    "EPOCH" => row.epoch,
    "LAG" => row.lag_ms.map(format_millis).unwrap_or_default(),
    "ROLE" => row.role.as_deref().unwrap_or_default(),
    "TROUBLE" => row.trouble.as_deref().unwrap_or_default(),
} terminal {
    "NAME" => row.name,
    "PHASE" => row.phase,
    "WORKERS" => format!("{}/{}", row.workers.value(), row.workers_wanted),
    "VERSION" => row.version,
    "RESTARTS" => row.restarts,
    "LAG" => row.lag_ms.map(format_millis).unwrap_or_default(),
    "ROLE" => row.role.as_deref().unwrap_or_default(),
    "TROUBLE" => row.trouble.as_deref().unwrap_or_default(),
} optional ["VERSION", "RESTARTS", "ROLE", "LAG"]);

pub(super) fn jobs(output: &OutputArgs, all: Value, role: &RoleFilter) -> Result<(), Failure> {
    let mut job_rows = Vec::new();
    for value in decode::<BTreeMap<String, Value>>(all)?.values() {
        let response = read(value)?;
        let job = &response.status;
        if !role.accepts(job.versions.spec.role.as_deref().unwrap_or_default()) {
            continue;
        }
        let phase = match &job.outcome {
            None => follow::phase(job.phase).to_owned(),
            Some(outcome) => outcome_name(outcome).to_owned(),
        };
        let workers = match (job.workers(), job.workers_wanted) {
            (running, wanted) if running == wanted || job.outcome.is_some() => running.to_string(),
            (running, wanted) => format!("{running} of {wanted}"),
        };
        let lags = job.report.iter().flat_map(|report| &report.vertices);
        job_rows.push(JobRow {
            name: job.name().to_owned(),
            phase,
            workers: Formatted::new(job.workers(), workers),
            workers_wanted: job.workers_wanted,
            version: job.versions.version,
            attempt: job.attempt.as_ref().map_or(0, |attempt| attempt.number),
            restarts: job.restarts,
            epoch: epoch(job),
            lag_ms: lags.filter_map(|vertex| vertex.lag_ms).max(),
            trouble: problems(job).chain(response.warnings().cloned()).next(),
            role: job.versions.spec.role.clone(),
        });
    }
    Ok(output::print(output.output, &job_rows)?)
}

/// Returns a job's problems, most important first.
fn problems(job: &JobStatus) -> impl Iterator<Item = String> {
    let shortfall = job.shortfall.as_ref().map(|shortfall| format!("missing {shortfall}"));
    let failure = match &job.outcome {
        None if job.phase != JobPhase::Running => job.last_failure.clone(),
        Some(Outcome::Failed(reason)) => Some(reason.clone()),
        _ => None,
    };
    shortfall
        .into_iter()
        .chain(follow::current_problems(job))
        .chain(failure)
}

/// Returns the last committed epoch, which is the sequence number of the job's last completed snapshot. A job that has
/// read all its input reports `u64::MAX`, for which this function returns 0.
fn epoch(job: &JobStatus) -> u64 {
    if job.committed == u64::MAX { 0 } else { job.committed }
}

fn outcome_name(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Finished => "finished",
        Outcome::Stopped => "stopped",
        Outcome::Cancelled => "cancelled",
        Outcome::Failed(_) => "failed",
    }
}

#[derive(Serialize)]
struct WorkerRow {
    index: usize,
    host: String,
    port: u16,
    agent: String,
    task: String,
}

columns!(row: WorkerRow {
    "INDEX" => row.index,
    "HOST" => row.host,
    "PORT" => row.port,
    "AGENT" => row.agent,
    "TASK" => row.task,
} terminal {
    "INDEX" => row.index,
    "HOST" => row.host,
    "PORT" => row.port,
    "TASK" => row.task,
});

/// Shows a job with its workers.
pub(super) fn job(output: &OutputArgs, value: &Value) -> Result<(), Failure> {
    if output.output != Format::Table {
        return Ok(output::document(output.output, value)?);
    }
    let response = read(value)?;
    let job = &response.status;
    let mut text = format!(
        "{}: version {}, {}",
        job.name(),
        job.versions.version,
        follow::phase(job.phase)
    );
    match &job.outcome {
        Some(Outcome::Failed(reason)) => text.push_str(&format!(", failed: {reason}")),
        Some(outcome) => text.push_str(&format!(", {}", outcome_name(outcome))),
        None => {}
    }
    let mut lines = vec![text];
    let mut line = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            lines.push(format!("{name:<14}{value}"));
        }
    };
    line("role", job.versions.spec.role.clone());
    line("user", job.versions.spec.user.clone());
    let planner = job.versions.planner_version;
    let is_outdated = job.versions.spec.sql.is_some() && planner < PlanVersion::CURRENT.number();
    let outdated = format!(
        "version {planner}, to match the job's state; `run` without state uses the newest planner and its fixes"
    );
    line("planner", is_outdated.then_some(outdated));
    let Verdicts { changes, .. } = decode(value.clone())?;
    let unproven = changes
        .iter()
        .next_back()
        .filter(|change| change.verdict.state != ChangeState::Done);
    line(
        "last change",
        unproven.map(|change| {
            let subject = if change.automatic {
                "autoscaling of version"
            } else {
                "version"
            };
            format!(
                "{subject} {}, {}: {}",
                change.version, change.verdict.state, change.verdict.reason
            )
        }),
    );
    line("waits for", job.waits_for.clone());
    line("missing", job.shortfall.clone());
    line("restarts", (job.restarts > 0).then(|| job.restarts.to_string()));
    line("last failure", job.last_failure.clone());
    line("last gap", job.last_gap_ms.map(|gap| format!("{gap} ms")));
    if let Some(report) = &job.report {
        let snapshot = report.snapshot.map(|snapshot| {
            let (took, bytes) = (snapshot.took_ms, snapshot.bytes);
            format!("epoch {}, {bytes} bytes, took {took} ms", snapshot.epoch)
        });
        line("snapshot", snapshot);
        line("memory", Some(format!("{} MiB", report.memory_bytes >> 20)));
        for vertex in report.vertices.iter().filter(|vertex| vertex.rejected > 0) {
            let (count, step) = (vertex.rejected, &vertex.name);
            line("rejected", Some(format!("{count} by {step} since the workers started")));
        }
    }
    response
        .dropped_rows()
        .for_each(|dropped| line("dropped", Some(describe_dropped(&dropped))));
    for (source, text) in response.paused_sources() {
        line("paused", Some(format!("{source}: {text}")));
    }
    response
        .warnings()
        .for_each(|warning| line("warning", Some(warning.clone())));
    for progress in follow::migration(&response).into_iter().flatten() {
        line("progress", Some(progress));
    }
    follow::current_problems(job).for_each(|problem| line("trouble", Some(problem)));
    output::sentences(lines)?;
    let attempt = job.attempt.iter().filter(|attempt| !attempt.over);
    let workers = attempt.flat_map(|attempt| attempt.workers.iter().enumerate());
    let workers = workers.map(|(index, worker)| WorkerRow {
        index,
        host: worker.host.clone(),
        port: worker.port,
        agent: worker.agent_id.clone(),
        task: worker.task_id.clone(),
    });
    Ok(output::print(output.output, &workers.collect::<Vec<_>>())?)
}

#[derive(Serialize)]
struct ReasonRow {
    job: String,
    why: String,
}

columns!(row: ReasonRow {
    "JOB" => row.job,
    "WHY" => row.why,
});

/// Lists what a job waits for, and what else is wrong with it.
pub(super) fn why(output: &OutputArgs, response: &JobResponse) -> Result<(), Failure> {
    let job = &response.status;
    let waits = job.waits_for.iter().map(|what| format!("waits for {what}"));
    let reason = |why| ReasonRow {
        job: job.name().to_owned(),
        why,
    };
    let reasons: Vec<ReasonRow> = waits
        .chain(problems(job))
        .chain(response.warnings().cloned())
        .map(reason)
        .collect();
    if reasons.is_empty() && output.output == Format::Table {
        let (name, workers, wanted) = (job.name(), job.workers(), job.workers_wanted);
        return print(&match &job.outcome {
            Some(outcome) => format!("{name}: {}\n", outcome_name(outcome)),
            None => format!(
                "{name}: {} with {workers} of {wanted} workers\n",
                follow::phase(job.phase)
            ),
        });
    }
    Ok(output::print(output.output, &reasons)?)
}

#[derive(Serialize)]
struct SavepointRow {
    epoch: u64,
    at_ms: u64,
    manifest: String,
}

columns!(row: SavepointRow {
    "EPOCH" => row.epoch,
    "AGE" => format_duration(unix_time::now().saturating_sub(Duration::from_millis(row.at_ms))),
    "MANIFEST" => row.manifest,
});

/// Lists the savepoints of a job.
pub(super) fn savepoints(output: &OutputArgs, value: &Value) -> Result<(), Failure> {
    let savepoints = read(value)?
        .status
        .savepoints
        .into_iter()
        .map(|savepoint| SavepointRow {
            epoch: savepoint.epoch,
            at_ms: savepoint.at_ms,
            manifest: savepoint.manifest,
        });
    Ok(output::print(output.output, &savepoints.collect::<Vec<_>>())?)
}

/// Formats a duration in milliseconds. A lag is negative if event time is ahead of the clock.
pub(super) fn format_millis(millis: i64) -> String {
    let sign = if millis < 0 { "-" } else { "" };
    format!(
        "{sign}{}",
        format_duration(Duration::from_millis(millis.unsigned_abs()))
    )
}

//! Waits for what becomes of a job, and tells it.

use std::time::Duration;

use proffer_streaming::scheduler::{JobPhase, JobStatus, Outcome};
use serde_json::Value;
use tokio::time::Instant;

use super::listing::print;
use crate::commands::workload::client::Client;
use crate::exit::{Failure, FailureKind};
use crate::output::printable;

/// How often a job is looked at.
const INTERVAL: Duration = Duration::from_millis(200);
/// For how long a scheduler may be away while a job is followed.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a savepoint may take.
pub(super) const SAVEPOINT: Duration = Duration::from_secs(65);

/// Tells that a change was accepted.
pub(super) fn accepted(name: &str, accepted: &Value) -> Result<(), Failure> {
    print(&format!("{name}: version {}\n", accepted["version"]))
}

/// Shows how a job does until it has ended, and fails where it did. An interrupt ends the show, not the job.
pub(super) async fn until_ended(client: &Client, name: &str) -> Result<(), Failure> {
    tokio::select! {
        ended = show(client, name) => ended,
        interrupted = tokio::signal::ctrl_c() => {
            interrupted?;
            eprintln!("{name} keeps running; `proffer stream cancel {name}` ends it");
            Ok(())
        }
    }
}

async fn show(client: &Client, name: &str) -> Result<(), Failure> {
    let (mut shown, mut heard) = (String::new(), Instant::now());
    loop {
        let status = match status(client, name).await {
            Ok(status) => status,
            // Another scheduler takes over meanwhile.
            Err(failure) if failure.kind != FailureKind::NotFound && heard.elapsed() < PATIENCE => {
                tokio::time::sleep(INTERVAL).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        heard = Instant::now();
        let line = line(&status);
        if line != shown {
            eprintln!("{}", printable(&line));
            shown = line;
        }
        if let Some(outcome) = &status.outcome {
            return ended(name, outcome);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Waits until a change is done: until the job computes as it should, or has ended.
pub(super) async fn until_done(
    client: &Client,
    name: &str,
    answer: &Value,
    patience: Option<u64>,
) -> Result<(), Failure> {
    accepted(name, answer)?;
    let Some(patience) = patience else { return Ok(()) };
    let deadline = Instant::now() + Duration::from_secs(patience);
    loop {
        let status = status(client, name).await;
        if let Ok(status) = &status {
            if let Some(outcome) = &status.outcome {
                return ended(name, outcome);
            }
            if is_settled(status) {
                let gap = status.last_gap_ms.map(|gap| format!(", after a gap of {gap} ms"));
                return print(&format!(
                    "{name}: {} workers{}\n",
                    status.workers(),
                    gap.unwrap_or_default()
                ));
            }
        }
        if Instant::now() >= deadline {
            let text = match status {
                Ok(status) => format!("{name}: not done after {patience} s: {}", line(&status)),
                Err(failure) => failure.message,
            };
            return Err(Failure::new(FailureKind::Failed, text));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Whether a job computes with the workers that it should have, and is not going to end.
fn is_settled(status: &JobStatus) -> bool {
    let attempt = status.attempt.as_ref();
    let present = attempt.is_some_and(|attempt| attempt.program_version == status.versions.program_version);
    status.phase == JobPhase::Running && present && !status.ends && status.workers() == status.workers_wanted
}

fn ended(name: &str, outcome: &Outcome) -> Result<(), Failure> {
    let failed = |text: String| Err(Failure::new(FailureKind::Failed, text));
    match outcome {
        Outcome::Finished => print(&format!("{name}: finished\n")),
        Outcome::Stopped => print(&format!(
            "{name}: stopped; `proffer stream restart {name}` continues it\n"
        )),
        Outcome::Cancelled => failed(format!("{name} was cancelled")),
        Outcome::Failed(reason) => failed(format!("{name} failed: {reason}")),
    }
}

async fn status(client: &Client, name: &str) -> Result<JobStatus, Failure> {
    let value = client.ask("GET", &super::job_path(name), None).await?;
    serde_json::from_value(value).map_err(|error| anyhow::Error::from(error).into())
}

/// How a job does, on one line.
fn line(status: &JobStatus) -> String {
    let mut line = format!("{} {}", status.name(), phase(status.phase));
    if let Some(attempt) = &status.attempt {
        line.push_str(&format!(", attempt {}", attempt.number));
    }
    if let Some(report) = &status.report {
        let read: u64 = report.vertices.iter().take(1).map(|vertex| vertex.rows_in).sum();
        line.push_str(&format!(", {} workers, {read} rows read", status.workers()));
    }
    if let Some(waits_for) = &status.waits_for {
        line.push_str(&format!(", waits for {waits_for}"));
    }
    if let Some(shortfall) = &status.shortfall {
        line.push_str(&format!("; missing {shortfall}"));
    }
    for trouble in troubles(status) {
        line.push_str(&format!("; trouble: {trouble}"));
    }
    if let Some(failure) = status
        .last_failure
        .as_ref()
        .filter(|_| status.phase != JobPhase::Running)
    {
        line.push_str(&format!("; last failure: {failure}"));
    }
    line
}

/// What is wrong with a job at present, and may mend itself: what its scheduler finds, and what its workers tell.
pub(super) fn troubles(status: &JobStatus) -> impl Iterator<Item = String> {
    // Of one that has ended nothing of that is left.
    let is_open = status.outcome.is_none();
    let told = status.report.iter().flat_map(|report| &report.troubles);
    let told = told.map(|trouble| format!("{} of worker {}: {}", trouble.place, trouble.worker, trouble.text));
    status.trouble.iter().cloned().chain(told).filter(move |_| is_open)
}

/// A phase as people read it.
pub(super) fn phase(phase: JobPhase) -> &'static str {
    match phase {
        JobPhase::Waiting => "waiting",
        JobPhase::Starting => "starting",
        JobPhase::Running => "running",
        JobPhase::Draining => "draining",
        JobPhase::Stopping => "stopping",
        JobPhase::Ended => "ended",
    }
}

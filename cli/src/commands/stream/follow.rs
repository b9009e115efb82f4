//! Progress reports while the CLI waits for a streaming job to end, or for a change to the job to take effect.

use std::time::Duration;

use proffer_stream_engine::update::{Action, Update};
use proffer_streaming::report::WorkerProblem;
use proffer_streaming::scheduler::{JobPhase, JobResponse, JobStatus, Outcome};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::listing::print;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::{Failure, FailureKind};
use crate::output::printable;

/// Polling interval for a job's status.
const INTERVAL: Duration = Duration::from_millis(200);
/// How long the scheduler may be unreachable before the command gives up on following the job.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after a rebuild within which the job's sources have opened, and reported their problems.
const SOURCE_START: Duration = Duration::from_secs(2);
/// A job with long epochs counts as recovered from a failure once an attempt has run for this long.
const RECOVERY: Duration = Duration::from_secs(10);
/// Timeout of a savepoint request.
pub(super) const SAVEPOINT_TIMEOUT: Duration = Duration::from_secs(65);

/// The response to a change. Only some changes have a review, and none of an older scheduler.
#[derive(Debug, Deserialize)]
pub(super) struct Accepted {
    version: u64,
    #[serde(default)]
    pub(super) unchanged: bool,
    #[serde(flatten)]
    pub(super) review: Option<Review>,
}

/// The scheduler's review of a change.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Review {
    #[serde(flatten)]
    pub(super) update: Update,
    pub(super) warnings: Vec<String>,
    pub(super) refusal: Option<String>,
}

/// Prints progress until the job ends, and fails if the job failed. An interrupt stops only the display, not the job.
pub(super) async fn wait_for_end(client: &SchedulerClient, name: &str) -> Result<(), Failure> {
    tokio::select! {
        result = show_progress(client, name) => result,
        interrupted = tokio::signal::ctrl_c() => {
            interrupted?;
            eprintln!("{name} keeps running; `proffer stream cancel {name}` ends it");
            Ok(())
        }
    }
}

async fn show_progress(client: &SchedulerClient, name: &str) -> Result<(), Failure> {
    let (mut last_line, mut last_response) = (String::new(), Instant::now());
    loop {
        let (status, migration) = match status(client, name).await {
            Ok(status) => status,
            Err(failure) if client.is_denied(&failure).await => return Err(failure),
            // Retry for a while, because a standby scheduler may be taking over.
            Err(failure) if failure.kind != FailureKind::NotFound && last_response.elapsed() < SCHEDULER_TIMEOUT => {
                tokio::time::sleep(INTERVAL).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        last_response = Instant::now();
        let line = line(&status, migration.as_deref());
        if line != last_line {
            eprintln!("{}", printable(&line));
            last_line = line;
        }
        if let Some(outcome) = &status.outcome {
            return report_outcome(name, outcome);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Prints the version of an accepted change, and with a timeout waits for it.
pub(super) async fn wait_for_change(
    client: &SchedulerClient,
    name: &str,
    accepted: &Accepted,
    timeout: Option<u64>,
) -> Result<(), Failure> {
    let note = if accepted.unchanged { ", unchanged" } else { "" };
    print(&format!(
        "{name}: version {}{note}
",
        accepted.version
    ))?;
    let Some(timeout) = timeout else { return Ok(()) };
    wait_until_settled(client, name, Some(accepted), timeout).await
}

/// Waits until the latest change has taken effect, including its rebuilds and reloads, or the job has ended.
pub(super) async fn wait_until_settled(
    client: &SchedulerClient,
    name: &str,
    accepted: Option<&Accepted>,
    timeout: u64,
) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(timeout);
    // Rebuilt sinks are up to date only if the sources work.
    let steps = accepted.and_then(|accepted| Some(&accepted.review.as_ref()?.update.steps));
    let is_rebuild = steps.into_iter().flatten().any(|step| step.action == Action::Rebuild);
    let mut settled: Option<Settled> = None;
    loop {
        let status = match status(client, name).await {
            Err(failure) if failure.kind == FailureKind::NotFound || client.is_denied(&failure).await => {
                return Err(failure);
            }
            status => status,
        };
        if let Ok((status, migration)) = &status {
            if steps.is_some() && accepted.is_some_and(|accepted| is_replaced(status, accepted.version)) {
                let text = format!("a later update of {name} has replaced this one, which may not have taken effect");
                return Err(Failure::failed(text));
            }
            if let Some(outcome) = &status.outcome {
                let is_abandoned = migration.is_some() && *outcome == Outcome::Stopped && steps.is_some();
                return match is_abandoned {
                    true => Err(Failure::failed(format!(
                        "{name} was stopped before the change was done; `proffer stream restart {name}` repeats it"
                    ))),
                    false => report_outcome(name, outcome),
                };
            }
            let is_done = is_settled(status) && migration.is_none();
            settled = is_done.then(|| Settled::since(settled, status));
            let has_started = settled.is_some_and(|settled| Instant::now() >= deadline.min(settled.at + SOURCE_START));
            let has_recovered = settled.is_some_and(|settled| steps.is_none() || settled.has_recovered(status));
            if has_recovered && (!is_rebuild || has_started && current_problems(status).next().is_none()) {
                current_problems(status).for_each(|problem| eprintln!("warning: {}", printable(&problem)));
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
                Ok((status, migration)) => format!(
                    "{name}: not done after {timeout} s: {}",
                    line(&status, migration.as_deref())
                ),
                Err(failure) => failure.message,
            };
            return Err(Failure::failed(text));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The moment since which one attempt has been running with the latest change.
#[derive(Debug, Clone, Copy)]
struct Settled {
    at: Instant,
    attempt: Option<u64>,
    committed: u64,
}

impl Settled {
    fn since(earlier: Option<Settled>, status: &JobStatus) -> Settled {
        let attempt = status.attempt.as_ref().map(|attempt| attempt.number);
        earlier
            .filter(|earlier| earlier.attempt == attempt)
            .unwrap_or_else(|| Settled {
                at: Instant::now(),
                attempt,
                committed: status.committed,
            })
    }

    /// A job whose cause of failure persists also runs for a moment, but commits nothing.
    fn has_recovered(self, status: &JobStatus) -> bool {
        status.last_failure.is_none() || status.committed > self.committed || self.at.elapsed() >= RECOVERY
    }
}

/// Returns true if the job has another script than at `version`.
fn is_replaced(status: &JobStatus, version: u64) -> bool {
    let mut history = status.versions.history.iter();
    history.any(|past| past.version == version && past.spec.sql != status.versions.spec.sql)
}

/// Returns true if the job runs its newest program version with all wanted workers, and is not being stopped.
fn is_settled(status: &JobStatus) -> bool {
    let attempt = status.attempt.as_ref();
    let is_current_version = attempt.is_some_and(|attempt| attempt.program_version == status.versions.program_version);
    status.phase == JobPhase::Running && is_current_version && !status.ends && status.workers() == status.workers_wanted
}

fn report_outcome(name: &str, outcome: &Outcome) -> Result<(), Failure> {
    let failed = |text: String| Err(Failure::failed(text));
    match outcome {
        Outcome::Finished => print(&format!("{name}: finished\n")),
        Outcome::Stopped => print(&format!(
            "{name}: stopped; `proffer stream restart {name}` continues it\n"
        )),
        Outcome::Cancelled => failed(format!("{name} was cancelled")),
        Outcome::Failed(reason) => failed(format!("{name} failed: {reason}")),
    }
}

/// Fetches a job's status, and the description of its [`migration`].
async fn status(client: &SchedulerClient, name: &str) -> Result<(JobStatus, Option<String>), Failure> {
    let response = super::status(client, name).await?;
    let migration = migration(&response).map(|lines| lines.join("; "));
    Ok((response.status, migration))
}

/// Describes the unfinished rebuild or reload in a job's status, with a line for each worker's progress.
pub(super) fn migration(response: &JobResponse) -> Option<Vec<String>> {
    let (reloads, progress) = response.migration()?;
    let describe = |step: &WorkerProblem| format!("{} on worker {}: {}", step.place, step.worker, step.text);
    Some(match (progress.is_empty(), reloads.is_empty()) {
        (false, _) => progress.iter().map(describe).collect(),
        (true, false) => vec![format!("the reload of {} has not finished", reloads.join(", "))],
        (true, true) => vec!["the update has not finished".to_owned()],
    })
}

/// Formats a job's status on one line.
fn line(status: &JobStatus, migration: Option<&str>) -> String {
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
    if let Some(migration) = migration {
        line.push_str(&format!("; {migration}"));
    }
    for problem in current_problems(status) {
        line.push_str(&format!("; trouble: {problem}"));
    }
    if let Some(failure) = &status.last_failure
        && status.phase != JobPhase::Running
    {
        line.push_str(&format!("; last failure: {failure}"));
    }
    line
}

/// Returns a job's current, possibly transient, problems, as reported by the scheduler and the workers.
pub(super) fn current_problems(status: &JobStatus) -> impl Iterator<Item = String> {
    // A job that has ended has no current problems.
    let is_active = status.outcome.is_none();
    let reported = status.report.iter().flat_map(|report| &report.troubles);
    let reported = reported.map(|trouble| format!("{} of worker {}: {}", trouble.place, trouble.worker, trouble.text));
    status
        .trouble
        .iter()
        .cloned()
        .chain(reported)
        .filter(move |_| is_active)
}

/// Returns the display name of a phase.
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

//! Progress reports while the CLI waits for a streaming job to end, or for a change to the job to take effect.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_stream_engine::update::Update;
use proffer_streaming::report::WorkerProblem;
use proffer_streaming::scheduler::{JobPhase, JobResponse, JobStatus, Outcome};
use serde::{Deserialize, Serialize};

use super::job_path;
use super::listing::{print, read};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::wait::{Awaited, Progress, Wait};
use crate::exit::Failure;
use crate::output::printable;

/// Timeout of a savepoint request.
pub(super) const SAVEPOINT_TIMEOUT: Duration = Duration::from_secs(65);

/// The response to a change.
#[derive(Debug, Deserialize)]
pub(super) struct Accepted {
    version: u64,
    pub(super) change: Option<String>,
    #[serde(default)]
    pub(super) unchanged: bool,
    #[serde(default)]
    pub(super) created: bool,
    #[serde(flatten)]
    pub(super) review: Review,
}

/// The scheduler's review of a change. It is empty for some changes, and for all of an older scheduler.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Review {
    #[serde(flatten)]
    pub(super) update: Option<Update>,
    warnings: Vec<String>,
    pub(super) refusal: Option<String>,
    /// The reasons for a refusal that no consent overrides.
    pub(super) problems: Vec<String>,
    pub(super) lacks_room: bool,
}

impl Review {
    pub(super) fn print_warnings(&self) {
        self.warnings
            .iter()
            .for_each(|warning| eprintln!("warning: {}", printable(warning)));
    }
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
    let mut last_line = String::new();
    let check = |status| {
        let job = read(&status)?;
        let line = line(&job);
        if line != last_line {
            eprintln!("{}", printable(&line));
            last_line.clone_from(&line);
        }
        Ok(job.status.outcome.map_or(Progress::Pending(line), Progress::Done))
    };
    report_outcome(
        name,
        &Wait::new(client, u64::MAX).until(name, &job_path(name), check).await?,
    )
}

/// Prints the version of an accepted change, and with a timeout waits for its verdict.
pub(super) async fn wait_for_change(
    client: &SchedulerClient,
    name: &str,
    accepted: &Accepted,
    timeout: Option<u64>,
) -> Result<(), Failure> {
    accepted.review.print_warnings();
    let note = if accepted.unchanged { ", unchanged" } else { "" };
    print(&format!("{name}: version {}{note}\n", accepted.version))?;
    let Some(timeout) = timeout else { return Ok(()) };
    wait_for_verdict(client, name, Some(accepted), timeout).await
}

/// Waits for the verdict on a change, or else on the job's latest one.
pub(super) async fn wait_for_verdict(
    client: &SchedulerClient,
    name: &str,
    accepted: Option<&Accepted>,
    timeout: u64,
) -> Result<(), Failure> {
    let awaited = accepted.map_or(Awaited::Latest, |accepted| Awaited::of(accepted.change.clone()));
    let mut reported = BTreeSet::new();
    let check = |status| {
        let job = read(&status)?;
        for problem in current_problems(&job.status) {
            // The counters and durations in a problem keep changing.
            if reported.insert(problem.replace(|character: char| character.is_ascii_digit(), "")) {
                eprintln!("warning: {}", printable(&problem));
            }
        }
        let progress = match awaited.progress(name, &status)? {
            Some(progress) => progress,
            None => progress_without_verdict(&job, accepted)?,
        };
        Ok(match progress {
            Progress::Pending(reason) => Progress::Pending(reason),
            Progress::Done(_) => Progress::Done(job.status),
        })
    };

    let job = Wait::new(client, timeout).until(name, &job_path(name), check).await?;
    if let Some(outcome) = &job.outcome {
        return report_outcome(name, outcome);
    }
    let gap = job.last_gap_ms.map(|gap| format!(", after a gap of {gap} ms"));
    print(&format!(
        "{name}: {} workers{}\n",
        job.workers(),
        gap.unwrap_or_default()
    ))
}

/// The fallback for a scheduler before 0.1.4: a change is done when its workers have committed a snapshot.
fn progress_without_verdict(response: &JobResponse, accepted: Option<&Accepted>) -> Result<Progress<String>, Failure> {
    let job = &response.status;
    let versions = &job.versions;
    let is_migrating = response.migration().is_some();
    if let Some(accepted) = accepted.filter(|accepted| accepted.review.update.is_some()) {
        let mut history = versions.history.iter();
        let is_replaced = history.any(|past| past.version == accepted.version && past.spec.sql != versions.spec.sql);
        if is_replaced || is_migrating && job.outcome == Some(Outcome::Stopped) {
            return Err(Failure::failed(format!(
                "{}: version {} was superseded",
                job.name(),
                accepted.version
            )));
        }
    }

    let is_current = job
        .attempt
        .as_ref()
        .is_some_and(|attempt| attempt.program_version == versions.program_version);
    let is_running = job.phase == JobPhase::Running && !job.ends && job.workers() == job.workers_wanted;
    let has_committed = job.report.as_ref().is_none_or(|report| report.snapshot.is_some());
    let is_done = job.outcome.is_some() || is_current && is_running && has_committed && !is_migrating;
    Ok(if is_done {
        Progress::Done(line(response))
    } else {
        Progress::Pending(line(response))
    })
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
fn line(response: &JobResponse) -> String {
    let status = &response.status;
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
    for migration in migration(response).into_iter().flatten() {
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

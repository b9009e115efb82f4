//! Waiting for a run of a batch job to finish, with a progress report on standard error.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use proffer_jobs::status::{JobStatus, RunState, TaskCounts};
use proffer_pages::text::plain;
use proffer_units::format_duration;
use tokio::time::Instant;

use super::{JobScheduler, Target, decode, listing, path, require_run};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::wait::{Progress, Wait};
use crate::exit::{Failure, FailureKind};
use crate::output;

const CONNECT_INTERVAL: Duration = Duration::from_millis(250);

/// The minimum interval between progress lines if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// After this long without progress, the command prints why a step is waiting.
const REASON_DELAY: Duration = Duration::from_secs(2);

/// The command fails if it finds no scheduler for this long.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

const BAR_WIDTH: u64 = 20;

pub(super) async fn run(target: &Target, seconds: u64) -> Result<(), Failure> {
    until_finished(&target.scheduler, &run_status(target).await?, seconds).await
}

/// Gets the status of a run, even if an outage has begun.
async fn run_status(target: &Target) -> Result<JobStatus, Failure> {
    let client = connect(&target.scheduler).await?;
    let route = path(&target.job);
    let status = match client.request("GET", &route, None).await {
        // A rejection, as of an ambiguous name, is final.
        Err(failure) if matches!(failure.kind, FailureKind::Unreachable | FailureKind::Failed) => {
            let wait = Wait::new(&client, OUTAGE_MAX.as_secs());
            wait.until(&target.job, &route, |status| Ok(Progress::Done(status)))
                .await
        }
        response => response,
    };
    require_run(decode(status?)?)
}

/// Reads the scheduler's verdict on a run. For an older scheduler, it is derived from the state.
pub(super) fn progress_of(status: JobStatus) -> Progress<JobStatus> {
    let verdict = status.verdicts.verdict.clone().unwrap_or_else(|| status.verdict());
    if verdict.is_pending() {
        return Progress::Pending(format!("it goes on: {}", verdict.reason));
    }
    Progress::Done(status)
}

/// Waits for a run. Fails unless all its tasks succeeded.
pub(super) async fn until_finished(scheduler: &JobScheduler, start: &JobStatus, seconds: u64) -> Result<(), Failure> {
    let client = connect(scheduler).await?;
    let mut bar = ProgressBar::new(start.tasks);
    let check = |status| {
        let status: JobStatus = decode(status)?;
        if status.finished_ms.is_none() {
            bar.report(&status);
        }
        Ok(progress_of(status))
    };
    let wait = Wait::new(&client, seconds);
    let finished = wait.until(&start.id, &path(start.stable_id()), check).await;
    bar.clear();

    let status = finished?;
    for step in status.steps.iter().filter(|step| !step.failures.is_empty()) {
        eprintln!("step {}:", step.name);
        for line in listing::failure_lines(&status.id, step) {
            eprintln!("{}", plain(&line));
        }
    }
    let duration = listing::duration(&status).unwrap_or_default();
    let result = format!("{} {} after {duration}: {}", status.id, status.state, status.tasks);
    if status.state != RunState::Succeeded {
        return Err(Failure::failed(result));
    }
    eprintln!("{result}");
    Ok(())
}

/// Prints one of the three words that Snakemake expects of a status command.
pub(super) async fn print_status(target: &Target) -> Result<(), Failure> {
    let word = match run_status(target).await?.state {
        RunState::Scheduled | RunState::Waiting | RunState::Running | RunState::Cancelling => "running",
        RunState::Succeeded => "success",
        RunState::Failed | RunState::Cancelled => "failed",
    };
    Ok(output::lines([word.to_owned()]).map(drop)?)
}

/// Finds the scheduler, and retries during an outage. A workflow engine would take a failure for that of its job.
async fn connect(scheduler: &JobScheduler) -> Result<SchedulerClient, Failure> {
    let started = Instant::now();
    let mut is_reported = false;
    loop {
        let failure = match SchedulerClient::find(&scheduler.args()).await {
            Err(failure) if failure.kind != FailureKind::Rejected => failure,
            result => return result,
        };
        if started.elapsed() > OUTAGE_MAX {
            return Err(Failure::unreachable(format!("{failure}; the job's state is unknown")));
        }
        if !std::mem::replace(&mut is_reported, true) {
            eprintln!("{failure}; retrying");
        }
        tokio::time::sleep(CONNECT_INTERVAL).await;
    }
}

struct ProgressBar {
    is_terminal: bool,
    started: Instant,
    /// The number of tasks that were done at the start.
    done_before: u64,
    /// The latest counts, and when they changed.
    counts: (TaskCounts, Instant),
    /// The counts of the latest line, and its time.
    printed: Option<(TaskCounts, Instant)>,
    reason: Option<String>,
}

impl ProgressBar {
    fn new(tasks: TaskCounts) -> Self {
        Self {
            is_terminal: io::stderr().is_terminal(),
            started: Instant::now(),
            done_before: tasks.done(),
            counts: (tasks, Instant::now()),
            printed: None,
            reason: None,
        }
    }

    fn report(&mut self, status: &JobStatus) {
        let tasks = status.tasks;
        if self.counts.0 != tasks {
            self.counts = (tasks, Instant::now());
        }
        let reason = status
            .steps
            .iter()
            .find_map(|step| Some(format!("step {} waits: {}", step.name, step.reason.as_ref()?)));
        if let Some(reason) =
            reason.filter(|reason| self.counts.1.elapsed() >= REASON_DELAY && self.reason.as_ref() != Some(reason))
        {
            self.clear();
            eprintln!("{reason}");
            self.reason = Some(reason);
        }
        let line = line(tasks, self.done_before, self.started.elapsed());
        if self.is_terminal {
            // Wrapping is turned off for the line, so that the next one overwrites all of it.
            let _ = write!(io::stderr(), "\r\x1b[?7l{line}\x1b[K\x1b[?7h");
        } else if self
            .printed
            .is_none_or(|(printed, at)| printed != tasks && at.elapsed() >= LINE_INTERVAL)
        {
            eprintln!("{line}");
            self.printed = Some((tasks, Instant::now()));
        }
    }

    fn clear(&self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// A bar, the counts, and the remaining time at the rate since the wait began.
fn line(tasks: TaskCounts, done_before: u64, elapsed: Duration) -> String {
    let (done, total) = (tasks.done(), tasks.total.max(1));
    let bar = "#".repeat((done * BAR_WIDTH / total) as usize);
    let mut line = format!("[{bar:.<width$}] {done}/{total}: {tasks}", width = BAR_WIDTH as usize);
    if done > done_before {
        let seconds = elapsed.as_secs_f64() * (total - done) as f64 / (done - done_before) as f64;
        line += &format!(
            "; about {} left",
            format_duration(Duration::from_secs(seconds.ceil() as u64))
        );
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_time_counts_only_the_tasks_seen_to_finish() {
        let tasks = TaskCounts {
            total: 100,
            succeeded: 48,
            failed: 2,
            running: 10,
            waiting: 40,
            ..TaskCounts::default()
        };
        let counts = "[##########..........] 50/100: 48 succeeded, 2 failed, 10 running, 40 waiting";
        assert_eq!(line(tasks, 50, Duration::from_secs(5)), counts);
        assert_eq!(
            line(tasks, 40, Duration::from_secs(5)),
            format!("{counts}; about 25 s left")
        );
    }
}

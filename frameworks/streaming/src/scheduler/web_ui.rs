//! Publishes the status of jobs to the masters, for the web UI and `proffer status`.

mod credentials;
mod history;

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_control_api::streaming::{Details, Savepoint, Step, Worker};
use proffer_sdk::Publisher;
use proffer_sdk::proto::internal::workload_secrets;
use proffer_sdk::proto::v1::TimeInfo;
use proffer_sdk::proto::v1::scheduler::Subject;
use proffer_sdk::proto::v1::scheduler::subject::{Condition, Figure, Part};
use proffer_units::{format_duration, unix_time};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;

use self::history::{JobHistory, Sample};
use super::catalogue::{
    IGNORED_OPTIONS_WARNING, JobDetails, JobStatus, LATE_ROWS_FINDING, LOCAL_STATE_FINDING, MEMORY_FINDING, Published,
    PublishedJob,
};
use super::job::{JobPhase, MigrationStatus};
use super::record::Outcome;
use crate::report::Status;
use crate::scheduler::redact;
use crate::worker_summary::WorkerSummary;

/// The workload kind of jobs.
const KIND: &str = "job";

/// The minimum interval between publications.
const INTERVAL: Duration = Duration::from_millis(500);

/// Longer scripts are truncated, because a published workload is limited to 64 KiB.
const SQL_BYTES_MAX: usize = 16 << 10;

/// The watermark lag below which a job counts as keeping up with its input.
const LAG_MAX_MS: i64 = 60_000;
/// A job is unhealthy after this many snapshot intervals without a committed snapshot.
const UNCOMMITTED_EPOCHS_MAX: u64 = 10;
/// A job is never unhealthy within this time after a commit, however short its snapshot interval is.
const COMMIT_AGE_MIN_MS: u64 = 10_000;
/// The number of recent restarts that counts as frequent.
const FREQUENT_RESTARTS: u64 = 3;
/// The number of consecutive failures that counts as a crash loop.
const CRASH_LOOP_FAILURES: u32 = 2;
/// A vertex (source, operator or sink) that uses this fraction of the workers' time is a bottleneck.
const BOTTLENECK_SHARE: f64 = 0.8;
/// The explanation that is shown when a job lags and no vertex is a bottleneck.
const NO_BOTTLENECK_REASON: &str =
    "No step is busy: a source is slow, or an idle partition is holding back the watermark.";

/// Publishes each change of `catalogue`, the status of all jobs, until its sender is dropped.
pub(super) async fn follow(mut catalogue: watch::Receiver<Published>, publisher: Publisher, role: String) {
    let mut histories: BTreeMap<String, JobHistory> = BTreeMap::new();
    loop {
        let current = catalogue.borrow_and_update().clone();
        histories.retain(|name, _| current.jobs.contains_key(name));
        let (now, at_s) = (Instant::now(), unix_time::now().as_secs());
        let jobs = current
            .jobs
            .iter()
            .map(|(name, PublishedJob { status: job, details })| {
                let history = histories.entry(name.clone()).or_insert_with(|| JobHistory::new(now));
                let sample = sample(at_s, job, details);
                history.record(now, &sample);
                // The lag that a rebuild or a restart leaves behind is no growth.
                if details.migration.is_some() || sample.lag_ms == 0 {
                    history.reset_trend(now);
                }
                let secrets = job.versions.spec.secrets().filter(|_| job.outcome.is_none());
                workload_secrets::declare(to_workload(job, history, details, &role), secrets)
            });
        publisher.publish_all(KIND, jobs);
        tokio::time::sleep(INTERVAL).await;
        let needs_polling = histories.values().any(|history| history.downtime().needs_polling());
        tokio::select! {
            changed = catalogue.changed() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(INTERVAL), if needs_polling => {}
        }
    }
}

fn sample(at_s: u64, job: &JobStatus, details: &JobDetails) -> Sample {
    let report = job.report.as_ref().filter(|_| job.phase != JobPhase::Ended);
    Sample {
        at_s,
        restarts: job.restarts,
        is_down: matches!(job.phase, JobPhase::Waiting | JobPhase::Starting),
        is_waiting: job.phase == JobPhase::Waiting,
        is_stalled: job.phase == JobPhase::Running && details.migration.is_none() && is_commit_overdue(job),
        version: job.versions.version,
        lag_ms: lag_ms(report),
        read: report.map(|report| WorkerSummary::of(&report.vertices, 0).rows_read_per_s),
        snapshot: report.and_then(|report| report.snapshot),
        snapshot_age_ms: report.map_or(0, |report| report.committed_age_ms),
    }
}

fn is_commit_overdue(job: &JobStatus) -> bool {
    let age_max_ms = COMMIT_AGE_MIN_MS.max(job.versions.spec.epoch_ms.saturating_mul(UNCOMMITTED_EPOCHS_MAX));
    job.report
        .as_ref()
        .is_some_and(|report| report.committed_age_ms > age_max_ms)
}

fn lag_ms(report: Option<&Status>) -> i64 {
    let vertices = report.iter().flat_map(|report| &report.vertices);
    vertices.filter_map(|vertex| vertex.lag_ms).max().unwrap_or_default()
}

fn seconds(millis: i64) -> f64 {
    millis.max(0) as f64 / 1_000.0
}

fn percent(share: f64) -> f64 {
    (share * 100.0).round()
}

/// Returns the health fields of a workload.
fn summary(condition: Condition, state: &str, text: String) -> Subject {
    Subject {
        condition: Some(condition.into()),
        state: Some(state.to_owned()),
        text: Some(text),
        ..Subject::default()
    }
}

/// Adds the id under which the masters list a problem, and its reason.
fn with_finding(mut health: Subject, finding: &str, reason: Option<String>) -> Subject {
    health.finding = Some(finding.to_owned());
    health.reason = reason;
    health
}

fn to_workload(job: &JobStatus, history: &JobHistory, job_details: &JobDetails, role: &str) -> Subject {
    // The masters show the field `details` only to callers with the `read` permission. The other fields need only the
    // `list` permission, so they are built from the redacted status.
    let details = details(job, history, &job_details.per_worker);
    let job = &redact::job(job);
    let (spec, report) = (&job.versions.spec, job.report.as_ref());
    let has_ended = job.phase == JobPhase::Ended;
    let metric = |name: &str, value: f64, unit: &str| Figure {
        name: name.to_owned(),
        value,
        unit: (!unit.is_empty()).then(|| unit.to_owned()),
    };
    let mut figures = vec![
        metric("workers", job.workers() as f64, ""),
        metric("wanted", job.workers_wanted as f64, ""),
        metric("restarts", job.restarts as f64, ""),
    ];
    if let Some(report) = report.filter(|_| !has_ended) {
        let total = WorkerSummary::of(&report.vertices, report.memory_bytes);
        figures.extend([
            metric("behind", seconds(total.lag_ms.unwrap_or_default()), "s"),
            metric("read", total.rows_read_per_s, "rows/s"),
            metric("written", total.rows_written_per_s, "rows/s"),
            metric("snapshot-age", (report.committed_age_ms / 1_000) as f64, "s"),
            metric("memory", (report.memory_bytes >> 20 << 20) as f64, "bytes"),
        ]);
        if let Some(snapshot) = &report.snapshot {
            figures.push(metric("snapshot-took", snapshot.took_ms as f64, "ms"));
            figures.push(metric("snapshot-size", snapshot.bytes as f64, "bytes"));
        }
    }
    let workers = job.attempt.iter().filter(|attempt| !attempt.over);
    let workers = workers.flat_map(|attempt| attempt.workers.iter().enumerate());
    let (condition, state) = match job.phase {
        JobPhase::Running | JobPhase::Draining | JobPhase::Stopping => (Condition::Good, "running"),
        _ => (Condition::Changing, "starting"),
    };
    let parts = workers.map(|(index, worker)| Part {
        name: index.to_string(),
        task_id: Some(worker.task_id.as_str().into()),
        condition: Some(condition.into()),
        state: Some(state.to_owned()),
        text: problem_of(report, index),
    });
    let health = summarize(job, history, job_details.migration.as_ref());
    Subject {
        kind: KIND.to_owned(),
        name: spec.name.clone(),
        role: Some(spec.role_or(role).to_owned()),
        figures,
        parts: parts.collect(),
        path: Some(format!("/v1/jobs/{}", spec.name)),
        details: Some(json!(details).to_string()),
        ..with_warning(
            with_crash_loop(with_flapping(health, job, history), job, job_details),
            job,
            job_details,
        )
    }
}

/// Replaces the health of an unfinished job that is down most of the time.
fn with_flapping(health: Subject, job: &JobStatus, history: &JobHistory) -> Subject {
    let Some(flapping) = history.downtime().flapping().filter(|_| job.outcome.is_none()) else {
        return health;
    };
    let text = format!(
        "{} is flapping: it was down or stalled {} times, for {} % of the last {}.",
        job.name(),
        flapping.outages,
        flapping.percent,
        format_duration(flapping.period)
    );
    let reason = health.reason.or_else(|| job.last_failure.clone());
    with_finding(summary(Condition::Bad, "flapping", text), "job-behind", reason)
}

/// Replaces the health of a job whose attempts keep failing, however long each one runs.
fn with_crash_loop(health: Subject, job: &JobStatus, details: &JobDetails) -> Subject {
    let count = details.unresolved_failures;
    if count < CRASH_LOOP_FAILURES || job.outcome.is_some() {
        return health;
    }
    let text = format!(
        "{} has failed {count} times in a row, and has not recovered.",
        job.name()
    );
    // The masters report this state without a grace period.
    with_finding(
        summary(Condition::Bad, "flapping", text),
        "job-behind",
        job.last_failure.clone(),
    )
}

/// Replaces the health of a running job by a warning, unless it has a more serious finding. A healthy job names a
/// paused source.
fn with_warning(mut health: Subject, job: &JobStatus, details: &JobDetails) -> Subject {
    if job.phase != JobPhase::Running || health.condition() == Condition::Bad {
        return health;
    }
    let (name, is_healthy) = (job.name(), health.finding.is_none());
    let (text, finding, reason) = match details
        .warnings
        .iter()
        .filter(|(name, _)| *name != IGNORED_OPTIONS_WARNING)
        .min_by_key(|(finding, _)| *finding == LOCAL_STATE_FINDING)
        .map(|(finding, reason)| (finding.as_str(), reason))
    {
        Some((LATE_ROWS_FINDING, reason)) => (format!("{name} drops most rows as late."), LATE_ROWS_FINDING, reason),
        Some((MEMORY_FINDING, reason)) => (format!("{name} is close to its memory limit."), MEMORY_FINDING, reason),
        Some((LOCAL_STATE_FINDING, reason)) if is_healthy => {
            return with_finding(health, LOCAL_STATE_FINDING, Some(format!("But {reason}.")));
        }
        Some((finding, reason)) if is_healthy => (format!("{name} has a step that never emits."), finding, reason),
        _ => {
            let paused = details.diagnostics.paused_sources.first_key_value();
            let paused = paused.map(|(source, text)| format!("The source {source} is paused: {text}."));
            health.reason = health.reason.or(paused);
            return health;
        }
    };
    with_finding(
        summary(Condition::Troubled, "degraded", text),
        finding,
        Some(reason.clone()),
    )
}

/// Returns the content of a job's page that needs the `read` permission.
fn details(job: &JobStatus, history: &JobHistory, workers: &[WorkerSummary]) -> Details {
    let steps = job
        .report
        .iter()
        .flat_map(|report| &report.vertices)
        .map(|vertex| Step {
            name: vertex.name.clone(),
            inputs: vertex.inputs.clone(),
            rows_in_per_s: vertex.rows_in_per_s.round(),
            rows_out_per_s: vertex.rows_out_per_s.round(),
            rows: vertex.rows_in,
            busy_percent: percent(vertex.busy),
            backpressure_percent: percent(vertex.held_back),
            lag_s: vertex.lag_ms.map(seconds),
            state_bytes: vertex.state_bytes,
            late: vertex.late,
            rejected: vertex.rejected,
        });
    let workers = workers.iter().map(|worker| Worker {
        rows_read_per_s: worker.rows_read_per_s,
        rows_written_per_s: worker.rows_written_per_s,
        busy_percent: percent(worker.busy),
        lag_s: worker.lag_ms.map(seconds),
        state_bytes: worker.state_bytes,
        memory_bytes: worker.memory_bytes >> 20 << 20,
    });
    let savepoints = job.savepoints.iter().map(|savepoint| Savepoint {
        epoch: savepoint.epoch,
        at_ms: savepoint.at_ms,
    });
    let sql = job.versions.spec.sql.as_deref();
    Details {
        version: job.versions.version,
        attempt: job.attempt.as_ref().map(|attempt| attempt.number),
        steps: steps.collect(),
        workers: workers.collect(),
        snapshots: history.snapshots().clone().into(),
        savepoints: savepoints.collect(),
        last_failure: job.last_failure.clone(),
        history: history.history().clone(),
        sql: sql.map(|sql| credentials::hide(&sql[..sql.floor_char_boundary(SQL_BYTES_MAX)])),
        sql_truncated: sql.is_some_and(|sql| sql.len() > SQL_BYTES_MAX),
    }
}

fn problem_of(report: Option<&Status>, worker: usize) -> Option<String> {
    let mut problems = report?.troubles.iter();
    let problem = problems.find(|problem| problem.worker == worker)?;
    Some(format!("{}: {}", problem.place, problem.text))
}

fn summarize(job: &JobStatus, history: &JobHistory, migration: Option<&MigrationStatus>) -> Subject {
    let name = job.name();
    match (&job.outcome, job.phase) {
        (Some(Outcome::Finished), _) => summary(Condition::Away, "finished", format!("{name} has read all its input.")),
        (Some(Outcome::Stopped), _) => summary(Condition::Away, "stopped", format!("{name} was stopped.")),
        (Some(Outcome::Cancelled), _) => summary(Condition::Away, "cancelled", format!("{name} was cancelled.")),
        (Some(Outcome::Failed(reason)), _) => {
            let failed = summary(Condition::Bad, "failed", format!("{name} has failed."));
            with_finding(failed, "job-failed", Some(reason.clone()))
        }
        (None, JobPhase::Waiting) => {
            let waits_for = job.waits_for.as_deref().unwrap_or("its restart backoff");
            let reason = job.shortfall.as_ref().or(job.last_failure.as_ref());
            let text = format!("{name} is not running: it is waiting for {waits_for}.");
            not_running(text, reason)
        }
        (None, JobPhase::Starting) if history.has_not_recovered() => {
            let problem = job.report.as_ref().and_then(|report| report.troubles.first());
            let reason = problem.map(|problem| &problem.text).or(job.last_failure.as_ref());
            not_running(
                format!("{name} is not running: it has not recovered from a failure."),
                reason,
            )
        }
        (None, JobPhase::Starting) => match job.report.as_ref().and_then(|report| report.troubles.first()) {
            None => summary(Condition::Changing, "starting", format!("{name} is starting.")),
            Some(problem) => {
                let text = format!("{name} is not running: its start is delayed.");
                let delayed = summary(Condition::Troubled, "starting", text);
                with_finding(delayed, "job-behind", Some(problem.text.clone()))
            }
        },
        (None, JobPhase::Draining) => summary(
            Condition::Changing,
            "draining",
            format!("{name} is draining: it finishes after the rest of its input."),
        ),
        (None, JobPhase::Stopping) => summary(
            Condition::Changing,
            "stopping",
            format!("{name} is taking a savepoint."),
        ),
        (None, JobPhase::Running | JobPhase::Ended) => summarize_running(job, history, migration),
    }
}

/// The masters report a job whose state has been `waits` for 10 s. So the text must not change, and a job that keeps
/// failing must keep this state across its attempts.
fn not_running(text: String, reason: Option<&String>) -> Subject {
    with_finding(
        summary(Condition::Troubled, "waits", text),
        "job-behind",
        reason.cloned(),
    )
}

/// Summarizes a running job by its most serious problem.
fn summarize_running(job: &JobStatus, history: &JobHistory, migration: Option<&MigrationStatus>) -> Subject {
    let name = job.name();
    let Some(report) = &job.report else {
        return summary(Condition::Good, "running", format!("{name} is running."));
    };
    let degraded = |text, reason| with_finding(summary(Condition::Troubled, "degraded", text), "job-restarts", reason);
    let restarts = history.restarts();
    if restarts >= FREQUENT_RESTARTS {
        let text = format!("{name} restarted {restarts} times within 10 min.");
        // Each restart interrupts this finding, and must not begin its grace period again.
        let since = history
            .first_restart()
            .map(|at| unix_time::now().saturating_sub(at.elapsed()));
        return Subject {
            since: since.map(|since| TimeInfo {
                nanoseconds: since.as_secs().cast_signed() * 1_000_000_000,
            }),
            ..degraded(text, job.last_failure.clone())
        };
    }
    let behind = |text, reason| with_finding(summary(Condition::Bad, "behind", text), "job-behind", reason);
    let problem = report.troubles.first();
    let problem = problem.map(|problem| format!("{}: {}", problem.place, problem.text));
    let problem = job.trouble.clone().or(problem);
    if let Some(migration) = migration.filter(|_| problem.is_none()) {
        let progress = migration.progress.first();
        let text = format!("{name} is rebuilding its state after a change.");
        return Subject {
            reason: progress.map(|progress| format!("{}: {}", progress.place, progress.text)),
            ..summary(Condition::Changing, "rebuilding", text)
        };
    }
    if is_commit_overdue(job) {
        let text = format!(
            "{name} has not committed a snapshot for {}.",
            format_duration(Duration::from_secs(report.committed_age_ms / 1_000))
        );
        return behind(text, problem);
    }
    if let Some(problem) = problem {
        return degraded(format!("{name} has a problem."), Some(problem));
    }
    if let Some((waits_for, shortfall)) = job.waits_for.as_ref().zip(job.shortfall.as_ref()) {
        let text = format!("{name} is running, and waiting for {waits_for}.");
        return degraded(text, Some(shortfall.clone()));
    }
    let lag = lag_ms(Some(report));
    let lag_text = format_duration(Duration::from_secs(u64::try_from(lag / 1_000).unwrap_or_default()));
    if lag > LAG_MAX_MS && history.lag_is_growing() {
        let text = format!("{name} is {lag_text} behind, and the lag is growing.");
        return behind(
            text,
            Some(bottleneck(report).unwrap_or_else(|| NO_BOTTLENECK_REASON.to_owned())),
        );
    }
    let text = match lag {
        ..=LAG_MAX_MS => format!("{name} is keeping up."),
        _ => format!("{name} is processing events that are {lag_text} old."),
    };
    Subject {
        reason: bottleneck(report),
        ..summary(Condition::Good, "running", text)
    }
}

/// Describes the bottleneck, if there is one.
fn bottleneck(report: &Status) -> Option<String> {
    let busiest = report
        .vertices
        .iter()
        .max_by(|first, other| first.busy.total_cmp(&other.busy));
    let vertex = busiest.filter(|vertex| vertex.busy >= BOTTLENECK_SHARE)?;
    let (name, percent) = (&vertex.name, vertex.busy * 100.0);
    Some(match vertex.inputs.is_empty() {
        true => format!("The source {name} takes {percent:.0} % of the workers' time; add workers."),
        false => format!(
            "The step {name} takes {percent:.0} % of the workers' time and backpressures the steps before it; \
             add workers."
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::JobSpec;
    use crate::scheduler::job::Job;
    use crate::scheduler::record::Record;

    #[test]
    fn a_long_migration_is_no_finding_unless_it_has_a_problem() {
        let mut job = JobStatus::of(&Job::new(Record::new(JobSpec::sql("a", "x"), 1, 0), 0), 0);
        let report = json!({
            "job": "a", "attempt": 1, "index": 0, "phase": "running", "workers": 1, "alive": 1, "epoch": 1, "committed": 0,
            "committed_age_ms": 600_000, "savepoints": [], "vertices": [], "memory_bytes": 0, "troubles": [],
        });
        (job.phase, job.report) = (JobPhase::Running, serde_json::from_value(report).unwrap());
        let (history, migration) = (JobHistory::new(Instant::now()), MigrationStatus::default());
        let summary = summarize(&job, &history, Some(&migration));
        assert_eq!((summary.state(), summary.finding.is_some()), ("rebuilding", false));
        job.trouble = Some("the database is down".to_owned());
        assert!(summarize(&job, &history, Some(&migration)).finding.is_some());
    }

    #[test]
    fn a_warning_is_a_finding_and_a_pause_is_none() {
        let mut job = JobStatus::of(&Job::new(Record::new(JobSpec::sql("a", "x"), 1, 0), 0), 0);
        job.phase = JobPhase::Running;
        let health = |details: &JobDetails, condition| {
            let health = with_warning(summary(condition, "running", String::new()), &job, details);
            (health.finding.unwrap_or_default(), health.reason.unwrap_or_default())
        };
        let mut details = JobDetails::default();
        details.diagnostics.paused_sources = [("s".to_owned(), "waits".to_owned())].into();
        let paused = (String::new(), "The source s is paused: waits.".to_owned());
        assert_eq!(health(&details, Condition::Good), paused);
        for finding in ["job-no-output", "job-memory"] {
            details.warnings.insert(finding.to_owned(), "why".to_owned());
            assert_eq!(
                health(&details, Condition::Good),
                (finding.to_owned(), "why".to_owned())
            );
        }
        assert_eq!(health(&details, Condition::Bad).0, "");
    }

    #[test]
    fn a_job_that_keeps_failing_to_start_keeps_one_state_until_it_runs() {
        let mut job = JobStatus::of(&Job::new(Record::new(JobSpec::sql("a", "x"), 1, 0), 0), 0);
        let mut history = JobHistory::new(Instant::now());
        for (phase, restarts, state) in [
            (JobPhase::Starting, 0, "starting"),
            (JobPhase::Waiting, 1, "waits"),
            (JobPhase::Starting, 1, "waits"),
            (JobPhase::Starting, 2, "waits"),
            (JobPhase::Running, 2, "running"),
            (JobPhase::Starting, 2, "starting"),
            (JobPhase::Starting, 3, "waits"),
        ] {
            (job.phase, job.restarts) = (phase, restarts);
            history.record(Instant::now(), &sample(0, &job, &JobDetails::default()));
            let summary = summarize(&job, &history, None);
            assert_eq!((summary.state(), summary.finding.is_some()), (state, state == "waits"));
        }
    }
}

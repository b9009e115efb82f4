//! Prometheus metrics of the batch scheduler.

use std::collections::BTreeMap;

use proffer_http::metrics::{Page, process};

use crate::Millis;
use crate::queue::Overview;

/// The maximum number of jobs that have metrics, to bound cardinality.
const JOBS_MAX: usize = 1000;

/// Name, help text and value.
type JobGauge = (&'static str, &'static str, fn(&Overview<'_>) -> Option<f64>);

const GAUGES: [JobGauge; 6] = [
    (
        "proffer_jobs_failed",
        "Whether the job has the finding `batch-failed`",
        |job| Some(u8::from(job.failure.is_some()).into()),
    ),
    (
        "proffer_jobs_waiting",
        "Whether the current run is unfinished and has no running task",
        |job| Some(u8::from(job.is_waiting()).into()),
    ),
    (
        "proffer_jobs_schedule_stopped",
        "Whether the owner of the schedule may no longer run it; absent without a schedule",
        |job| job.has_schedule.then(|| u8::from(job.stop_reason.is_some()).into()),
    ),
    ("proffer_jobs_unfinished_runs", "Number of unfinished runs", |job| {
        Some(job.unfinished_runs as f64)
    }),
    (
        "proffer_jobs_last_success_timestamp_seconds",
        "Unix time at which a run last succeeded; absent if the history has none",
        |job| job.last_success_ms.map(seconds),
    ),
    (
        "proffer_jobs_next_run_timestamp_seconds",
        "Unix time of the next scheduled run; absent without a schedule",
        |job| job.next_ms.map(seconds),
    ),
];

fn seconds(time: Millis) -> f64 {
    time as f64 / 1000.0
}

/// Renders all metrics.
pub(crate) fn page<'a>(is_connected: bool, jobs: impl Iterator<Item = Overview<'a>>) -> Page {
    let mut jobs: Vec<_> = jobs.filter(|job| job.is_current).collect();
    // Sort failed, scheduled and unfinished jobs first, so that the limit keeps the jobs that matter for alerts.
    let is_healthy = |job: &Overview<'_>| job.failure.is_none() && job.stop_reason.is_none();
    jobs.sort_by_key(|job| (is_healthy(job), !job.has_schedule, job.unfinished_runs == 0));
    // The teams take turns, so that the limit omits only jobs of the largest.
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let with_turn = |job: Overview<'a>| {
        let count = counts.entry(&job.id.team).or_default();
        *count += 1;
        (*count, job)
    };
    let mut turns = Vec::from_iter(jobs.into_iter().map(with_turn));
    turns.sort_by_key(|(turn, _)| *turn);
    let mut jobs = Vec::from_iter(turns.into_iter().map(|(_, job)| job));
    let mut page = Page::default();
    page.gauge(
        "proffer_jobs_connected",
        "Whether the scheduler is subscribed to a master",
    )
    .is(u8::from(is_connected));
    page.gauge(
        "proffer_jobs_omitted",
        "Number of jobs without metrics, because of the limit",
    )
    .is(jobs.len().saturating_sub(JOBS_MAX));
    jobs.truncate(JOBS_MAX);
    for (name, help, value) in GAUGES {
        let mut metric = page.gauge(name, help);
        for (job, value) in jobs.iter().filter_map(|job| Some((job, value(job)?))) {
            match job.is_name_shared {
                true => metric.by([("name", job.id.name.as_str()), ("team", &job.id.team)], value),
                false => metric.by([("name", job.id.name.as_str())], value),
            };
        }
    }
    let mut metric = page.gauge("proffer_jobs_tasks", "Number of tasks of the current run, by state");
    for job in &jobs {
        let name = ("name", job.id.name.as_str());
        for (count, state) in job.run.iter().flat_map(|run| run.tasks.by_state()) {
            match job.is_name_shared {
                true => metric.by([name, ("team", &job.id.team), ("state", state)], count),
                false => metric.by([name, ("state", state)], count),
            };
        }
    }
    process::write(&mut page);
    page
}

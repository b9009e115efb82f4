//! Prometheus metrics of the streaming scheduler.

use proffer_http::metrics::Page;

use super::catalogue::{JobDetails, LATE_ROWS_FINDING, NO_OUTPUT_FINDING, PublishedJob};
use super::{JobPhase, JobStatus, Outcome};
use crate::metrics::{render_reports, write_metric};
use crate::report::Status;

/// Renders the scheduler's metrics of all jobs, followed by those from their workers.
pub(super) fn render_jobs(jobs: &[PublishedJob]) -> String {
    let mut page = Page::default();
    for (name, help, value) in JOB_METRICS {
        let samples = jobs
            .iter()
            .filter_map(|job| Some(([("job", job.status.name())], value(&job.status)?)));
        write_metric(&mut page, name, help, samples);
    }
    let detailed = || jobs.iter().map(|job| (job.status.name(), &*job.details));
    for (name, help, value) in DETAIL_METRICS {
        let samples = detailed().filter_map(|(job, details)| Some(([("job", job)], value(details)?)));
        write_metric(&mut page, name, help, samples);
    }
    let paused = detailed().flat_map(|(job, details)| {
        let sources = details.diagnostics.paused_sources.keys();
        sources.map(move |source| ([("job", job), ("vertex", source.as_str())], 1.0))
    });
    let help = "1 for each source that is paused, because it is far ahead in event time";
    write_metric(&mut page, "source_paused", help, paused);
    let reports: Vec<&Status> = jobs.iter().filter_map(|job| job.status.report.as_ref()).collect();
    String::from(page) + &render_reports(&reports)
}

type JobMetric = (&'static str, &'static str, fn(&JobStatus) -> Option<f64>);

const JOB_METRICS: [JobMetric; 5] = [
    ("job_up", "Whether the job is running", |job| {
        let up = matches!(job.phase, JobPhase::Running | JobPhase::Draining);
        Some(f64::from(u8::from(up)))
    }),
    ("job_failed", "Whether the job has failed permanently", |job| {
        Some(f64::from(u8::from(matches!(job.outcome, Some(Outcome::Failed(_))))))
    }),
    ("job_workers_wanted", "Desired number of workers", |job| {
        Some(job.workers_wanted as f64)
    }),
    ("job_restarts_total", "Number of attempts that failed", |job| {
        Some(job.restarts as f64)
    }),
    (
        "job_last_gap_seconds",
        "Downtime of the job's last interruption",
        |job| Some(job.last_gap_ms? as f64 / 1e3),
    ),
];

type DetailMetric = (&'static str, &'static str, fn(&JobDetails) -> Option<f64>);

const DETAIL_METRICS: [DetailMetric; 4] = [
    (
        "job_rebuilding",
        "Whether the job is rebuilding steps or reloading tables",
        |details| Some(f64::from(u8::from(details.migration.is_some()))),
    ),
    (
        "job_memory_ratio",
        "Highest memory need of a worker, as a fraction of its limit",
        |details| details.memory_ratio,
    ),
    (
        "job_mostly_late",
        "Whether a step drops most of its recent rows as late",
        |details| Some(f64::from(u8::from(details.warnings.contains_key(LATE_ROWS_FINDING)))),
    ),
    (
        "job_no_output",
        "Whether a step emits nothing until the job is drained",
        |details| Some(f64::from(u8::from(details.warnings.contains_key(NO_OUTPUT_FINDING)))),
    ),
];

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn file(path: &str) -> String {
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).unwrap()
    }

    #[test]
    fn all_metrics_are_documented() {
        let page = render_jobs(&[]);
        let rows = proffer_http::metrics::table(&page);
        proffer_skip::manual::assert_metrics_are_current("streaming", "--lib all_metrics", "streaming jobs", &rows);
        for path in ["packaging/monitoring/alerts.yml", "packaging/monitoring/dashboard.json"] {
            let text = file(path);
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            for name in words.filter(|word| word.starts_with("proffer_stream_")) {
                assert!(page.contains(&format!("# TYPE {name} ")), "{path} names {name}");
            }
        }
    }
}

//! Jobs as Prometheus reads them: how they are, and what each step of them does.

use std::fmt::Write as _;

use crate::report::{Phase, Status, Vertex};

/// What workers tell of their jobs.
pub(crate) fn of_reports(reports: &[&Status]) -> String {
    let mut text = String::new();
    for (name, kind, help, value) in REPORT {
        head(&mut text, name, kind, help);
        for report in reports {
            let job = escaped(&report.job);
            let _ = writeln!(text, "proffer_stream_{name}{{job=\"{job}\"}} {}", value(report));
        }
    }
    for (name, kind, help, value) in VERTEX {
        head(&mut text, name, kind, help);
        for (report, vertex) in reports
            .iter()
            .flat_map(|report| report.vertices.iter().map(move |one| (report, one)))
        {
            if let Some(value) = value(vertex) {
                let (job, vertex) = (escaped(&report.job), escaped(&vertex.name));
                let _ = writeln!(
                    text,
                    "proffer_stream_{name}{{job=\"{job}\",vertex=\"{vertex}\"}} {value}"
                );
            }
        }
    }
    text
}

/// Its name, its type, what it says, and its value.
type OfReport = (&'static str, &'static str, &'static str, fn(&Status) -> f64);

const REPORT: [OfReport; 10] = [
    ("attempt", "gauge", "Number of the present attempt", |report| {
        report.attempt as f64
    }),
    ("running", "gauge", "Whether the attempt runs", |report| {
        f64::from(u8::from(report.phase == Phase::Running))
    }),
    ("workers", "gauge", "Number of workers of the job", |report| {
        report.workers as f64
    }),
    (
        "workers_alive",
        "gauge",
        "Number of workers that are connected and answer",
        |report| report.alive as f64,
    ),
    (
        "committed_age_seconds",
        "gauge",
        "Age of the newest snapshot that counts",
        |report| report.committed_age_ms as f64 / 1e3,
    ),
    (
        "snapshot_seconds",
        "gauge",
        "Duration of the newest snapshot",
        |report| report.snapshot.unwrap_or_default().took_ms as f64 / 1e3,
    ),
    ("snapshot_bytes", "gauge", "Size of the newest snapshot", |report| {
        report.snapshot.unwrap_or_default().bytes as f64
    }),
    (
        "snapshot_new_bytes",
        "gauge",
        "Size of the part of it that earlier snapshots did not have",
        |report| report.snapshot.unwrap_or_default().new_bytes as f64,
    ),
    ("troubles", "gauge", "Number of present problems", |report| {
        report.troubles.len() as f64
    }),
    (
        "memory_bytes",
        "gauge",
        "Memory that the processes of the job use",
        |report| report.memory_bytes as f64,
    ),
];

type Metric = (&'static str, &'static str, &'static str, fn(&Vertex) -> Option<f64>);

const VERTEX: [Metric; 10] = [
    ("rows_in_total", "counter", "Number of rows that came in", |vertex| {
        Some(vertex.rows_in as f64)
    }),
    ("rows_out_total", "counter", "Number of rows that went out", |vertex| {
        Some(vertex.rows_out as f64)
    }),
    (
        "bytes_in_total",
        "counter",
        "Number of bytes that were read from outside",
        |vertex| Some(vertex.bytes_in as f64),
    ),
    (
        "rejected_total",
        "counter",
        "Number of records that could not be read as rows",
        |vertex| Some(vertex.rejected as f64),
    ),
    ("late_total", "counter", "Number of rows that came too late", |vertex| {
        Some(vertex.late as f64)
    }),
    (
        "busy_ratio",
        "gauge",
        "Share of the workers' time that the step uses",
        |vertex| Some(vertex.busy),
    ),
    (
        "held_back_ratio",
        "gauge",
        "Share of the time in which the step may not read",
        |vertex| Some(vertex.held_back),
    ),
    (
        "state_bytes",
        "gauge",
        "Memory that the state of the step uses",
        |vertex| Some(vertex.state_bytes as f64),
    ),
    (
        "watermark_seconds",
        "gauge",
        "Watermark of the step, in seconds since 1970",
        |vertex| Some(vertex.watermark_ms? as f64 / 1e3),
    ),
    (
        "lag_seconds",
        "gauge",
        "Time by which the watermark is behind the clock",
        |vertex| Some(vertex.lag_ms? as f64 / 1e3),
    ),
];

pub(crate) fn head(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(
        text,
        "# HELP proffer_stream_{name} {help}\n# TYPE proffer_stream_{name} {kind}"
    );
}

pub(crate) fn escaped(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

//! Prometheus metrics from the status reports of workers.

use std::fmt::Write as _;

use crate::report::{Phase, Status, Vertex};

/// Renders the metrics of jobs and their vertices.
pub(crate) fn render_reports(reports: &[&Status]) -> String {
    let mut text = String::new();
    for (name, kind, help, value) in JOB_METRICS {
        write_header(&mut text, name, kind, help);
        for report in reports {
            let job = escape_label(&report.job);
            let _ = writeln!(text, "proffer_stream_{name}{{job=\"{job}\"}} {}", value(report));
        }
    }
    for (name, kind, help, value) in VERTEX_METRICS {
        write_header(&mut text, name, kind, help);
        for (report, vertex) in reports
            .iter()
            .flat_map(|report| report.vertices.iter().map(move |vertex| (report, vertex)))
        {
            if let Some(value) = value(vertex) {
                let (job, vertex) = (escape_label(&report.job), escape_label(&vertex.name));
                let _ = writeln!(
                    text,
                    "proffer_stream_{name}{{job=\"{job}\",vertex=\"{vertex}\"}} {value}"
                );
            }
        }
    }
    text
}

/// Name, type, help text and value.
type JobMetric = (&'static str, &'static str, &'static str, fn(&Status) -> f64);

const JOB_METRICS: [JobMetric; 10] = [
    ("attempt", "gauge", "Number of the current attempt", |report| {
        report.attempt as f64
    }),
    ("running", "gauge", "Whether the attempt is running", |report| {
        f64::from(u8::from(report.phase == Phase::Running))
    }),
    ("workers", "gauge", "Number of workers of the job", |report| {
        report.workers as f64
    }),
    (
        "workers_alive",
        "gauge",
        "Number of connected, responsive workers",
        |report| report.alive as f64,
    ),
    (
        "committed_age_seconds",
        "gauge",
        "Age of the latest committed snapshot",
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
        "Incremental size of the newest snapshot",
        |report| report.snapshot.unwrap_or_default().new_bytes as f64,
    ),
    ("troubles", "gauge", "Number of current problems", |report| {
        report.troubles.len() as f64
    }),
    (
        "memory_bytes",
        "gauge",
        "Memory that the processes of the job use",
        |report| report.memory_bytes as f64,
    ),
];

type VertexMetric = (&'static str, &'static str, &'static str, fn(&Vertex) -> Option<f64>);

const VERTEX_METRICS: [VertexMetric; 10] = [
    ("rows_in_total", "counter", "Number of input rows", |vertex| {
        Some(vertex.rows_in as f64)
    }),
    ("rows_out_total", "counter", "Number of output rows", |vertex| {
        Some(vertex.rows_out as f64)
    }),
    (
        "bytes_in_total",
        "counter",
        "Number of bytes read from external systems",
        |vertex| Some(vertex.bytes_in as f64),
    ),
    (
        "rejected_total",
        "counter",
        "Number of records that failed to decode",
        |vertex| Some(vertex.rejected as f64),
    ),
    ("late_total", "counter", "Number of late rows", |vertex| {
        Some(vertex.late as f64)
    }),
    (
        "busy_ratio",
        "gauge",
        "Fraction of the workers' time that the vertex uses",
        |vertex| Some(vertex.busy),
    ),
    (
        "held_back_ratio",
        "gauge",
        "Fraction of time that the vertex is under backpressure",
        |vertex| Some(vertex.held_back),
    ),
    ("state_bytes", "gauge", "Memory usage of the vertex's state", |vertex| {
        Some(vertex.state_bytes as f64)
    }),
    (
        "watermark_seconds",
        "gauge",
        "Watermark of the vertex, as Unix time",
        |vertex| Some(vertex.watermark_ms? as f64 / 1e3),
    ),
    (
        "lag_seconds",
        "gauge",
        "Time by which the watermark is behind the clock",
        |vertex| Some(vertex.lag_ms? as f64 / 1e3),
    ),
];

pub(crate) fn write_header(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(
        text,
        "# HELP proffer_stream_{name} {help}\n# TYPE proffer_stream_{name} {kind}"
    );
}

pub(crate) fn escape_label(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

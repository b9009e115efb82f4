//! Prometheus metrics from the status reports of workers. A *vertex* is a source, operator or sink of a job.

use proffer_http::metrics::Page;

use crate::report::{Phase, Status, Vertex};

/// Renders the metrics of jobs and their vertices.
pub(crate) fn render_reports(reports: &[&Status]) -> String {
    let mut page = Page::default();
    for (name, help, value) in JOB_METRICS {
        let samples = reports.iter().map(|report| ([("job", &*report.job)], value(report)));
        write_metric(&mut page, name, help, samples);
    }
    for (name, help, value) in VERTEX_METRICS {
        let samples = reports.iter().flat_map(|report| {
            let vertices = report.vertices.iter();
            vertices
                .filter_map(move |vertex| Some(([("job", &*report.job), ("vertex", &*vertex.name)], value(vertex)?)))
        });
        write_metric(&mut page, name, help, samples);
    }
    page.into()
}

type JobMetric = (&'static str, &'static str, fn(&Status) -> f64);

const JOB_METRICS: [JobMetric; 10] = [
    ("attempt", "Number of the current attempt", |report| {
        report.attempt as f64
    }),
    ("running", "Whether the attempt is running", |report| {
        f64::from(u8::from(report.phase == Phase::Running))
    }),
    ("workers", "Number of workers of the job", |report| {
        report.workers as f64
    }),
    ("workers_alive", "Number of connected, responsive workers", |report| {
        report.alive as f64
    }),
    (
        "committed_age_seconds",
        "Age of the latest committed snapshot",
        |report| report.committed_age_ms as f64 / 1e3,
    ),
    ("snapshot_seconds", "Duration of the newest snapshot", |report| {
        report.snapshot.unwrap_or_default().took_ms as f64 / 1e3
    }),
    ("snapshot_bytes", "Size of the newest snapshot", |report| {
        report.snapshot.unwrap_or_default().bytes as f64
    }),
    (
        "snapshot_new_bytes",
        "Incremental size of the newest snapshot",
        |report| report.snapshot.unwrap_or_default().new_bytes as f64,
    ),
    ("troubles", "Number of current problems", |report| {
        report.troubles.len() as f64
    }),
    ("memory_bytes", "Memory that the processes of the job use", |report| {
        report.memory_bytes as f64
    }),
];

type VertexMetric = (&'static str, &'static str, fn(&Vertex) -> Option<f64>);

const VERTEX_METRICS: [VertexMetric; 10] = [
    ("rows_in_total", "Number of input rows", |vertex| {
        Some(vertex.rows_in as f64)
    }),
    ("rows_out_total", "Number of output rows", |vertex| {
        Some(vertex.rows_out as f64)
    }),
    (
        "bytes_in_total",
        "Number of bytes read from external systems",
        |vertex| Some(vertex.bytes_in as f64),
    ),
    ("rejected_total", "Number of rejected records and rows", |vertex| {
        Some(vertex.rejected as f64)
    }),
    ("late_total", "Number of late rows", |vertex| Some(vertex.late as f64)),
    (
        "busy_ratio",
        "Fraction of the workers' time that the vertex uses",
        |vertex| Some(vertex.busy),
    ),
    (
        "held_back_ratio",
        "Fraction of time that the vertex is under backpressure",
        |vertex| Some(vertex.held_back),
    ),
    ("state_bytes", "Memory usage of the vertex's state", |vertex| {
        Some(vertex.state_bytes as f64)
    }),
    ("watermark_seconds", "Watermark of the vertex, as Unix time", |vertex| {
        Some(vertex.watermark_ms? as f64 / 1e3)
    }),
    (
        "lag_seconds",
        "Time by which the watermark is behind the clock",
        |vertex| Some(vertex.lag_ms? as f64 / 1e3),
    ),
];

/// Writes the samples of `proffer_stream_{name}`. A name that ends in `_total` is a counter, and any other a gauge.
pub(crate) fn write_metric<'a, const N: usize>(
    page: &mut Page,
    name: &str,
    help: &str,
    samples: impl Iterator<Item = ([(&'a str, &'a str); N], f64)>,
) {
    let name = format!("proffer_stream_{name}");
    let mut metric = match name.ends_with("_total") {
        true => page.counter(&name, help),
        false => page.gauge(&name, help),
    };
    for (labels, value) in samples {
        metric.by(labels, value);
    }
}

//! The metrics of single workers, which worker 0 adds to its status report.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::diagnostics::Diagnostics;
use crate::report::{Status, Vertex, WorkerProblem};

/// The response to `GET /v1/status`.
#[derive(Debug, Serialize, Deserialize)]
pub struct DetailedStatus {
    #[serde(flatten)]
    pub(crate) status: Status,
    /// By worker index. Only worker 0 reports this field. Workers of older releases omit it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) per_worker: Vec<WorkerSummary>,
    /// The progress of a rebuild or reload.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) progress: Vec<WorkerProblem>,
    #[serde(flatten)]
    pub(crate) diagnostics: Diagnostics,
}

/// The metrics of one worker, over all its vertices (sources, operators and sinks).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WorkerSummary {
    /// The input rate of its sources.
    pub(crate) rows_read_per_s: f64,
    /// The input rate of its sinks.
    pub(crate) rows_written_per_s: f64,
    /// The fraction of its time that the vertices use, 0 to 1.
    pub(crate) busy: f64,
    /// The lag of its lowest watermark behind the clock.
    pub(crate) lag_ms: Option<i64>,
    pub(crate) state_bytes: u64,
    pub(crate) memory_bytes: u64,
}

impl WorkerSummary {
    /// Sums the metrics of a worker's or a job's vertices. Each vertex must have its `inputs` and `lag_ms` filled in.
    pub(crate) fn of(vertices: &[Vertex], memory_bytes: u64) -> Self {
        let inputs: BTreeSet<&String> = vertices.iter().flat_map(|vertex| &vertex.inputs).collect();
        let sources = vertices.iter().filter(|vertex| vertex.inputs.is_empty());
        let sinks = vertices.iter().filter(|vertex| !inputs.contains(&vertex.name));
        Self {
            rows_read_per_s: sources.map(|source| source.rows_in_per_s.round()).sum(),
            rows_written_per_s: sinks.map(|sink| sink.rows_in_per_s.round()).sum(),
            busy: vertices.iter().map(|vertex| vertex.busy).sum::<f64>().min(1.0),
            lag_ms: vertices.iter().filter_map(|vertex| vertex.lag_ms).max(),
            state_bytes: vertices.iter().map(|vertex| vertex.state_bytes).sum(),
            memory_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_reads_at_its_sources_and_writes_at_its_sinks() {
        let vertex = |name: &str, inputs: &[&str], rows_in_per_s, lag_ms| Vertex {
            name: name.to_owned(),
            inputs: inputs.iter().map(|&input| input.to_owned()).collect(),
            rows_in_per_s,
            lag_ms,
            busy: 0.25,
            state_bytes: 10,
            ..Vertex::default()
        };
        let vertices = [
            vertex("clicks", &[], 100.0, Some(40)),
            vertex("window", &["clicks"], 90.0, Some(250)),
            vertex("out", &["window"], 3.0, None),
        ];
        let expected = WorkerSummary {
            rows_read_per_s: 100.0,
            rows_written_per_s: 3.0,
            busy: 0.75,
            lag_ms: Some(250),
            state_bytes: 30,
            memory_bytes: 7,
        };
        assert_eq!(WorkerSummary::of(&vertices, 7), expected);
    }
}
